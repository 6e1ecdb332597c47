#!/usr/bin/env bash
# Boots three machines from copies of one disk image, in QEMU with a BIOS, with Secure Boot, and with plain UEFI. They get
# their addresses by DHCP, find each other, and keep their identities across a power cut. One is upgraded to an image
# that panics, and rolls back after three boot attempts. It is then upgraded to a good image with k3s, which one command
# also installs on the other machines. Unsigned, modified and old upgrades must be refused. A machine with a damaged ESP
# must still boot, and one with a corrupt data partition must not create a new identity.
#
#   tests/machine/disk.sh              LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# APPLIANCE_FIRMWARE='secure uefi bios' moves the rollback to another firmware.
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
old=$(version_of 0) bad=$(version_of 1) good=$(version_of 2)
export APPLIANCE_FIRMWARE=${APPLIANCE_FIRMWARE:-bios secure uefi}

# Builds the two images to which the machines are upgraded later.
build_upgrades() {
    local -x APPLIANCE_OFFLINE=yes
    # The bad image panics: its init does not exist, and it names no root device.
    build bad 1 'rdinit=/none panic=1' || return
    build good 2 '' --k3s "$run/k3s"
}

identities() {
    local k
    for k in 1 2 3; do
        appliance exec "$k" node-agent info || return
    done
}
same_nodes() {
    identities >"$run/after" 2>&1
    cmp "$run/before" "$run/after" || because "other nodes: $(<"$run/after")"
}
cluster() {
    appliance 3 || because "the nodes do not find each other" || return
    identities >"$run/before" 2>&1 || because "the nodes have no identity: $(<"$run/before")" || return
    [ "$(sort -u "$run/before" | grep -c '^node id')" = 3 ] ||
        because "some have one identity: $(<"$run/before")" || return
    # The warning about the missing time server is expected: the test network has none.
    ! grep -ahE ' (warning|error): ' "$run"/node?/console.log | grep -v 'no time server' >"$run/complaints" ||
        because "an ordinary start complains: $(<"$run/complaints")"
}
# Checks that each machine has the firmware that was asked for. Under Secure Boot the kernel is in lockdown.
firmware() {
    local k found=()
    for k in 1 2 3; do
        found+=("$(appliance exec "$k" sh -c 'if [ ! -e /sys/firmware/efi ]; then echo bios
            elif dmesg | grep -q "locked down from EFI Secure Boot"; then echo secure; else echo uefi; fi')")
    done
    [ "${found[*]}" = "$APPLIANCE_FIRMWARE" ] || because "the machines have: ${found[*]}"
}

install() { inside node-agent upgrade "$url" || because "the node does not take the upgrade"; }
# Cuts the power while all machines write, just after node1 has installed the image that panics. At the next boot, node1
# has a second disk with the same partition labels (a copy of node2's), and the DHCP server answers late.
power_cut() {
    local k router
    wait "$builds" || return
    offer bad || return
    install || return
    for k in 1 2 3; do
        appliance exec "$k" sh -c 'while :; do date >>/var/log/dates; done & sync' || return
    done
    appliance stop || return
    rm "$run/node0/pid" || return
    cp --sparse=always "$run/disks/node2.img" "$run/disks/node1.second" || return
    # Set-up for the later check `stays`: this unit replaces k3s, and records the state of the upgrade when it starts.
    mcopy -i "$run/disks/node1.img@@513M" - ::units.d/k3s.toml <<'TOML' || return
[unit.k3s]
exec = ["sh", "-c", "cp /run/appliance/status.json /run/k3s-saw; exec sleep 1d"]
when = { program = "k3s" }
ready = "exec"

[unit.k3s-pods]
exec = ["true"]
stop = ["true"]
when = { program = "k3s" }
TOML
    late_router >"$run/late" &
    router=$!
    appliance 3 || because "no cluster after a power cut" || return
    wait "$router" || because "$(<"$run/late")" || return
    rm "$run/disks/node1.second"
    same_nodes
}
# Suspends the DHCP server until the screen of node2 reports that it has no address.
late_router() {
    local pid ended=0
    within "$generous" test -s "$run/node0/pid" || return
    read -r pid _ <"$run/node0/pid" || return
    kill -STOP "$pid" || return
    within "$generous" lacks_address || ended=1
    kill -CONT "$pid"
    [ "$ended" = 0 ] || echo "the screen does not ask for a DHCP server, but says: $(screen_of_node2)"
    return "$ended"
}
screen_of_node2() { appliance exec 2 cat /dev/vcs1; }
lacks_address() { [[ $(screen_of_node2) == *'no address yet'* ]]; }
panics() {
    status_has "system     $old again, because $bad did not become good" &&
        status_has panic ||
        because "the status does not say why: $(inside node-agent status)" || return
    [ "$(grep -c 'Kernel panic' "$run/node1/console.log")" = 3 ] || because "it was not tried three times"
}
stays() {
    offer good || return
    install || return
    inside initctl reboot || return
    within "$generous" status_has "system     $good"$'\n' ||
        because "it does not keep the new system: $(inside node-agent status)" || return
    # The end of the trial must start k3s at once.
    within 30 inside test -s /run/k3s-saw &&
        [ "$(inside cat /run/k3s-saw | jq -r .upgrade)" = good ] ||
        because "k3s does not start after the trial, but in: $(inside cat /run/k3s-saw)" || return
    same_nodes
}

# `refuses_file FILE CAUSE` checks that the node refuses the upgrade FILE with a message that contains CAUSE.
refuses_file() {
    local said
    ! said=$(inside node-agent upgrade "$1") || because "it takes $1: $said" || return
    [[ $said == *"$2"* ]] || because "it does not say \"$2\", but: $said"
}
refusals() {
    refuses_file "$url" 'the same as' || return
    inside wget -q -O /var/good "$url" || return
    # Three bad upgrade files are made: one with changed bytes in the image, one without a header, and one with a
    # changed header.
    inside sh -c 'cp /var/good /var/changed &&
        printf modified | dd of=/var/changed bs=1 seek=9000000 conv=notrunc &&
        tail -n +7 /var/good >/var/unsigned &&
        sed "s/^version .*/version 9.9.9/" /var/good | head -c 9999 >/var/newer' || return
    refuses_file /var/changed 'not what was signed' || return
    refuses_file /var/unsigned 'without a signature' || return
    refuses_file /var/newer 'signature is not of' || return
    refuses_file /var/none 'no such file' || return
    inside rm /var/good /var/changed /var/unsigned /var/newer
    status_has "system     $good"$'\n' || because "the status has another image: $(inside node-agent status)"
}
# Checks `upgrade --all` from node2. That node upgrades last, because its reboot ends the command.
all() {
    local said
    appliance exec 2 wget -q -O /var/good "$url" || return
    # The password is added on purpose: node2 does not pass such a URL on, and serves its own download to the others.
    # The web server ignores the password.
    said=$(appliance exec 2 node-agent upgrade "${url/10./me:secret@10.}" --all) || true
    [[ $said == *"node1: has $good already"*"node3: it runs $good, and is healthy"*"node2: $good is installed; this machine restarts now"* ]] ||
        because "the command does not upgrade the others: $said" || return
    within "$generous" finds_nothing_to_do || because "node2 does not keep the new system: $said" || return
    same_nodes
}
# Also sets $said of the caller, which prints it after a timeout.
finds_nothing_to_do() {
    said=$(appliance exec 2 node-agent upgrade /var/good --all) &&
        [[ $said == *'done: 3 machines have '* ]]
}
# Checks that the machine meets the requirements of a real k3s, although the k3s in the image is a stand-in.
fits_k3s() {
    local said
    said=$(inside node-agent k3s --check) || because "k3s would not start: $said" || return
    # A pod needs pivot_root, which fails in an initramfs.
    inside unshare -m sh -c 'mkdir /run/pod &&
        mount -t tmpfs pod /run/pod &&
        mkdir /run/pod/old &&
        pivot_root /run/pod /run/pod/old' ||
        because "no pod can start there"
}

has_identity_failed() { [[ $(inside initctl status identity) == *failed* ]]; }
damaged() {
    local esp=$run/disks/node1.img@@1M
    appliance stop || return
    # The newest image does not load, and the entry of the other one is torn.
    mdel -i "$esp" "::EFI/clusteros/$good.initrd" || return
    echo torn | mcopy -D o -i "$esp" - "::loader/entries/clusteros-$old.env" || return
    # This overwrites the first block group of ext4, with its descriptors and inode table.
    dd if=/dev/urandom of="$run/disks/node1.img" bs=512 seek=$(($(data_offset) / 512)) count=65536 conv=notrunc status=none
    ! APPLIANCE_WAIT=1 appliance 1 || because "it counts as a cluster" || return
    within "$generous" has_identity_failed ||
        because "the unit identity does not fail: $(inside initctl status identity)" || return
    inside grep -q "VERSION_ID=$old" /etc/os-release || because "it has not booted the image that loads" || return
    status_has 'the data on /dev/vda3 is damaged' ||
        because "it does not say why: $(inside node-agent status)" || return
    inside test ! -e /var/lib/cluster-os/identity.json || because "it has made a new identity"
}
# The build is offline, because Debian may have published a package since the first build.
reproducible() { APPLIANCE_OFFLINE=yes build again 0 && cmp "$run/image" "$run/again"; }

check disk first
check a-bad-layout-is-refused "$repo/tests/machine/layout.sh" "$run/image"
check packages-are-current-and-listed "$repo/tests/machine/packages.sh" "$run/image"
if [ "$failed" = 0 ]; then
    build_upgrades >"$run/builds" 2>&1 &
    builds=$!
    check cluster-by-dhcp-and-key cluster
    check each-has-its-firmware firmware
    check power-cut power_cut
    check a-system-that-panics-is-given-up panics
    check a-good-system-stays stays
    printf 'took %d s until here\n' "$SECONDS"
    check a-bad-file-is-refused refusals
    check all-machines all
    check a-disk-for-k3s fits_k3s
    check damaged-data-makes-no-identity damaged
    check disk-is-reproducible reproducible
fi
summary
