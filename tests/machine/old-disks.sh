#!/usr/bin/env bash
# Gives a disk of each RELEASE two images of this checkout. The first runs on the machine's data, and fails its trial. The
# second is marked good. After each, the identity, the logins, the settings and /root must be the same.
#
#   tests/machine/old-disks.sh RELEASE...     0.1.0b or later; 0.1.0a cannot install an upgrade
#
# LAB_BIN and RELEASES name prebuilt programs of this checkout and of the releases; without them, cargo builds release ones.
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

: "${1:?name a release, such as 0.4.1}"
# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
broken=$(version_of 1) good=$(version_of 2)
# DHCP would give the machine another address.
address=10.99.0.21

# In the broken image node-agent works on the node's data, but PID 1 never hears that it is ready. The trial expects that
# unit after every release.
build_broken() {
    local table=$repo/rootfs/etc/cluster-os/units.toml
    sed '/^exec = \["node-agent", "start"\]$/s/\[/["env", "-u", "NOTIFY_SOCKET", /' "$table" >"$run/units.toml" || return
    ! cmp -s "$table" "$run/units.toml" || because "$table has another command" || return

    # shellcheck disable=SC2016 # the inner shell expands them
    repo=$repo run=$run unshare --mount bash -c "$(declare -f build)"'; mount --bind "$run/units.toml" "$1" && build broken 1' - "$table"
}

images() {
    openssl genpkey -algorithm ed25519 -out "$APPLIANCE_KEY" || return
    ssh-keygen -q -t ed25519 -N '' -f "$run/login" || return
    build_broken || return
    build good 2
}

# `by_ssh COMMAND` runs COMMAND on the machine. A changed host key fails the login.
by_ssh() {
    (as_router timeout 300 ssh -F none -i "$run/login" -o IdentitiesOnly=yes -o IdentityAgent=none -o BatchMode=yes \
        -o "UserKnownHostsFile=$run/known_hosts" -o StrictHostKeyChecking=accept-new -o LogLevel=error \
        -o ConnectTimeout=60 "root@$address" "$1" </dev/null)
}

# Prints what the machine must keep.
lasting_state() {
    by_ssh "set -e
        sha256sum /var/lib/cluster-os/identity.json /var/lib/cluster-os/keyring
        node-agent info | grep '^node id'
        grep ^root: /etc/shadow | cut -d : -f 2
        hostname
        grep ^nameserver /etc/resolv.conf
        ip route | grep -o '^default via [0-9.]*'
        cat $home/notes"
}

# Prints node.yaml as it is on the disk, which `sync` has brought up to date.
stored_settings() { inside sync && mtype -i "$run/disks/node1.img@@513M" ::node.yaml; }

# `keeps_everything TEXT` waits until the status has TEXT as its system, and compares the machine with the first boot.
keeps_everything() {
    await_status "system     $1" || return
    within "$generous" lasting_state >/dev/null || because "no login prints the state: $(lasting_state 2>&1)" || return
    diff "$run/state" <(lasting_state) || because "the machine has changed" || return
    diff "$run/node.yaml" <(stored_settings) || because "node.yaml has changed"
}

# `reboots NUMBER` waits until the units start for that time. It only reads the console, because the boot loader would
# take a shell command for key presses.
reboots() {
    inside sh -c 'initctl reboot &' || true
    within "$very_generous" has_started "$1" || because "boot $1 does not come: $(tail "$run/node1/console.log")"
}

first_boot() {
    local password
    password=$(openssl passwd -6 secret) || return
    APPLIANCE_CONFIG="# A comment of the owner.
network: {address: $address/24, gateway: 10.99.0.254, dns: 10.99.0.53}
login: {ssh_authorized_keys: [$(<"$run/login.pub")], password_hash: '$password'}" appliance 1 || return

    within "$generous" by_ssh "echo 'a file of the owner' >$home/notes" || because "root cannot log in" || return
    lasting_state >"$run/state" || return
    has "$(<"$run/state")" "$password" node1 10.99.0.53 'via 10.99.0.254' 'a file of the owner' || return
    stored_settings >"$run/node.yaml"
}

# A reboot ends a trial boot as its timeout of ten minutes would.
fails_a_trial() {
    offer broken || return
    inside node-agent upgrade "$url" || return
    reboots 2 || return
    await_status "system     $broken" || return
    within "$generous" inside node-agent peers || because "node-agent does not run: $(inside initctl status)" || return
    says "$broken is not good yet" inside initctl logs upgrade || return

    reboots 3 || return
    within "$generous" inside true || return
    reboots 4 || return
    within "$generous" inside true || return
    reboots 5 || return
    keeps_everything "$old again, because $broken did not become good in three tries"
}

passes_a_trial() {
    offer good || return
    inside node-agent upgrade "$url" || return
    reboots 6 || return
    keeps_everything "$good"$'\n' || return

    # Stored files are migrated once the image is good, so only the next boot reads the results.
    reboots 7 || return
    keeps_everything "$good"$'\n'
}

# `in_units COMMAND` changes units.d of the partition config.
in_units() {
    inside sh -c "mount -t vfat /dev/config /media &&
        (cd /media/units.d && $1) &&
        umount /media &&
        initctl reload"
}

# No image of 0.1.0 has the unit ssd-trim, or knows the key kernel_arguments.
refuses_a_harmful_rollback() {
    in_units "printf '[unit.ssd-trim]\\ndescription = \"mine\"\\n' >trim.toml" || return
    has "$(inside node-agent rollback)" "$old would leave out all your units" trim.toml || return
    in_units 'rm trim.toml' || return

    inside sh -c '{ cat /etc/cluster-os/node.yaml; echo kernel_arguments: nomodeset; } | node-agent config apply -' || return
    has "$(inside node-agent rollback)" "$old refuses node.yaml" kernel_arguments
}

upgrades_directly() {
    local old home=/root
    local -x APPLIANCE_FIRMWARE=${APPLIANCE_FIRMWARE:-bios}
    old=$(version_of 0 "$1") || return
    # 0.1.0 has /root in memory, and 0.1.0b has systemd-boot.
    [[ $1 != 0.1.0* ]] || home=/var
    [[ $1 != 0.1.0b ]] || APPLIANCE_FIRMWARE=uefi

    power_off || return
    rm -rf "$run"/{disks,known_hosts,released} || return
    build_released "$1" || return

    first_boot || return
    fails_a_trial || return
    passes_a_trial || return
    [[ $1 != 0.1.0* ]] || refuses_a_harmful_rollback
}

CHECKS='*' check images images
if [ "$failed" = 0 ]; then
    for release; do check "$release" upgrades_directly "$release"; done
fi
summary
