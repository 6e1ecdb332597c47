#!/usr/bin/env bash
# Types the manual's procedures for settings, addresses, disks and a reset, for two machines in QEMU. The
# owner reaches them by SSH. A command that copies a file stands for the editor.
#
#   tests/machine/owner-tasks.sh       LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
# shellcheck source=tests/machine/owner.sh
. "$repo/tests/machine/owner.sh"
export APPLIANCE_FIRMWARE=bios
editor='EDITOR="cp /tmp/edited"'

# `output_of K COMMAND...` runs COMMAND by SSH at the address 10.99.0.K.
output_of() { on_pc "$@" 2>&1; }
# `prints_by_ssh K TEXT COMMAND` succeeds if COMMAND on machine K prints TEXT.
prints_by_ssh() { [[ $(output_of "$1" "$3" </dev/null) == *"$2"* ]]; }

awaits_by_ssh() {
    within "$generous" slowly prints_by_ssh "$@" ||
        because "'$3' does not print \"$2\", but: $(output_of "$1" "$3" </dev/null)"
}

# `will_save K` takes the file that the editor on machine K will save from standard input.
will_save() { output_of "$1" 'cat >/tmp/edited'; }
node_yaml_of() { output_of "$1" applianced config read node.yaml </dev/null; }
# `edits K [OPTION...]` runs `config edit` on the serial port, since a change may cut SSH off.
edits() { appliance exec "$1" sh -c "$editor node-agent config edit ${*:2}"; }
are_two_healthy() { [ "$(inside node-agent nodes | grep -c ' healthy ')" = 2 ]; }
have_met() { within "$generous" slowly are_two_healthy || because "$(inside node-agent nodes)"; }

images() { set_up_home && first; }

# Each machine writes to a temporary copy of the empty disk.
start() {
    login="login: {ssh_authorized_keys: [$(<"$home/.ssh/id_ed25519.pub")]}"
    truncate -s 200M "$run/empty" || return
    APPLIANCE_QEMU="-drive if=none,id=data,format=raw,snapshot=on,file=$run/empty -device virtio-blk-pci,drive=data,serial=S4EVNX0R,addr=10" \
        APPLIANCE_CONFIG=$login appliance 2 || return
    awaits_by_ssh 1 node1 hostname || return
    awaits_by_ssh 2 node2 hostname
}

# --- one machine -----------------------------------------------------------------------------------------------------

runs_an_own_unit() {
    printf '#!/bin/sh\nexec sleep 1d\n' >"$home/web" || return
    chmod +x "$home/web" || return
    read_guide machine 'Your own units' || return
    type_own scp in_lan || return
    type_on_machine 'initctl reload'
}

sends_a_copy() {
    node_yaml_of 1 | sed 's/node_name: node1/node_name: pc1/' >"$home/node.yaml" || return
    read_guide settings 'Change one machine' || return
    type_own 'apply - <node.yaml' in_lan || return
    awaits_by_ssh 1 pc1 hostname || return
    have_met
}

has_data_disk() { [ "$(disk_below /data)" = vdb ]; }

finds_the_serial_number() {
    read_guide network-and-disks 'Add a data disk' || return
    node_yaml_of 1 >"$run/former" || return
    { cat "$run/former" && yaml_of '/data:' | sed s/S4EVNX0R/unknown/; } | will_save 1 || return
    edits 1 || return
    awaits_by_ssh 1 S4EVNX0R 'node-agent status' || return

    { cat "$run/former" && yaml_of '/data:'; } | will_save 1 || return
    has "$(edits 1)" 'these units restart: data-disks' 'stored, and applied' || return
    take 'df -h' || return
    within "$generous" slowly has_data_disk || because "/data is not on the disk: $(inside df -h)" || return
    has "$(output_of 1 "$typed" </dev/null)" /dev/dm-1 || return
    within "$generous" inside node-agent status --check
}

edits_the_partition() {
    output_of 1 'mount -t vfat /dev/config /media &&
        echo "firewall: {allow: [22, 8080]}" >>/media/node.yaml &&
        umount /media' </dev/null || return
    has "$(inside env EDITOR=true node-agent config edit --timeout 10)" 8080 'on trial' || return
    awaits_by_ssh 1 'was rolled back' 'node-agent status' || return
    [[ $(node_yaml_of 1) != *8080* ]] || because "the next boot has the edit that was not confirmed" || return
    has "$(inside applianced config read before-trial.yaml)" 8080
}

# `tries_network PART` edits the section of the page into the former file, with the test's router as the gateway.
tries_network() {
    {
        cat "$run/former" &&
            yaml_of "$1" | sed 's/192\.168\.1\.1\b/10.99.0.254/g; s/192\.168\.1\./10.99.0./g'
    } >"$run/edited" || return
    inside sh -c "echo $(base64 -w 0 "$run/edited") | base64 -d >/tmp/edited" || return
    has "$(edits 1 --timeout 900)" 'on trial'
}

routes() { within "$generous" node1_has_route "$1" || because "there is no route \"$1\": $(inside ip route)"; }

# These changes stay on trial, so each replaces the one before.
other_networks() {
    node_yaml_of 1 >"$run/former" || return
    read_guide network-and-disks 'Other networks' || return
    tries_network '/32' || return
    routes 'default via 172.31.1.1' || return
    read_guide reference/network-and-disks || return
    tries_network 'mtu:' || return
    routes '10.7.0.0/16 via 10.99.0.2' || return
    has "$(inside ip link show eth0)" 'mtu 9000'
}

sets_a_static_address() {
    read_guide network-and-disks 'Set a static address' || return
    tries_network 'address:' || return
    awaits_by_ssh 10 pc1 hostname || return
    take 'config confirm' || return
    typed=${typed/192.168.1./10.99.0.} || return
    attempt in_lan || return
    have_met || return

    will_save 10 <"$run/former" || return
    edits 1 || return
    awaits_by_ssh 1 'confirmed, and stored' 'node-agent config confirm' || return
    have_met
}

# --- all machines ----------------------------------------------------------------------------------------------------

has_no_firewall() {
    ! inside grep -q ^firewall: /etc/cluster-os/node.yaml &&
        prints_by_ssh 1 'node id' 'node-agent status'
}

# The owner misses the confirmation, and passes the saved edit to `apply --all`.
changes_all_machines() {
    read_guide settings 'Change all machines' || return
    yaml_of 'firewall:' | sed "s|ssh-ed25519 AAAA.*|$(<"$home/.ssh/id_ed25519.pub")|" | will_save 1 || return
    take_own 'edit --all' || return
    typed=${typed/node-agent config edit --all/"'$editor' node-agent config edit --all"} shown=''
    attempt in_lan || return
    has "$printed" 'is applied on this machine, on trial' || return
    awaits_by_ssh 1 'open ports: 22, 80, 443' 'node-agent status' || return
    within "$generous" slowly has_no_firewall || because "the version stays without a confirmation" || return

    has "$(in_lan ssh -A root@10.99.0.1 node-agent config apply --all /run/appliance/config/last-edit.yaml 2>&1 </dev/null)" 'on trial' || return
    type_own 'config confirm' in_lan || return
    awaits_by_ssh 2 'open ports: 22, 80, 443' 'node-agent status'
}

signs_settings_at_home() {
    output_of 1 node-agent config export </dev/null | sed 's/443/8443/' >"$home/cluster.yaml" || return
    read_guide reference/settings 'Who can sign' || return
    type_own 'config statement' in_lan || return
    awaits_by_ssh 2 'open ports: 22, 80, 8443' 'node-agent status'
}

# Runs the reset, and stores its output in $said. This fails only if the machine refuses because a change is on trial.
attempts_reset() { said=$(output_of 2 node-agent reset --yes "$@" </dev/null) || [[ $said != *'is on trial'* ]]; }

# `resets OPTION...` resets machine 2, and logs in again. The machine refuses while it still tries the last cluster.yaml.
resets() {
    local boots
    boots=$(grep -ac 'screen is up' "$run/node2/console.log")
    within "$generous" slowly attempts_reset "$@" || because "$said" || return
    within "$generous" has_boot_count 2 $((boots + 1)) || because "it does not reboot: $said" || return
    ssh-keygen -R 10.99.0.2 -f "$home/.ssh/known_hosts" || return
    awaits_by_ssh 2 Linux uname
}
has_boot_count() { [ "$(grep -ac 'screen is up' "$run/node$1/console.log")" = "$2" ]; }

starts_afresh() {
    local command
    resets --rejoin || return
    command=$(grep -o 'node-agent remove [0-9A-Za-z]\+' <<<"$said") || because "it names no command: $said" || return
    awaits_by_ssh 2 pc1 'node-agent status' || return
    output_of 1 "$command --yes" </dev/null || return
    have_met
}

# `without_sections_of FILE` prints the YAML of standard input without the sections that FILE has too.
without_sections_of() {
    # `has` gets the keys of FILE. Each top-level key of the input then decides for all lines of its section.
    awk -F : 'NR == FNR { has[$1]; next } /^[a-z]/ { is_left_out = $1 in has } !is_left_out' "$1" -
}

is_alone() { [ "$(inside node-agent nodes --json | jq '.nodes | length')" = 1 ]; }

leaves_the_cluster() {
    read_guide reset 'Take a machine out of its cluster' || return
    take 'remove NAME' || return
    has "$(output_of 1 "${typed/NAME/node2} --yes" </dev/null)" 'node2 is removed' || return
    within "$generous" is_alone || because "$(inside node-agent nodes)" || return

    # The login within `resets` shows that the SSH keys stay.
    resets || return
    awaits_by_ssh 2 'no auth_key' 'node-agent status' || return
    has "$(node_yaml_of 2)" 8443
}

is_invited_again() {
    read_guide nodes 'Add a node' || return
    take 'node-agent invite' || return
    output_of 1 "$typed" </dev/null >"$run/invitation" || return
    { node_yaml_of 2 | without_sections_of "$run/invitation" && cat "$run/invitation"; } | will_save 2 || return

    has "$(edits 2)" 'on trial' || return
    awaits_by_ssh 2 'confirmed, and stored' 'node-agent config confirm' || return
    have_met || return
    awaits_by_ssh 2 'firewall.allow cluster.yaml' "node-agent config show | tr -s ' '"
}

step images images
step start start
step an-own-unit runs_an_own_unit
step a-copy-of-node-yaml-renames sends_a_copy
step a-disk-without-a-label finds_the_serial_number
step an-edit-of-the-partition edits_the_partition
step other-networks other_networks
step a-static-address sets_a_static_address
step a-missed-confirmation changes_all_machines
step settings-are-signed-at-home signs_settings_at_home
step a-reset-in-the-same-cluster starts_afresh
step a-machine-leaves-its-cluster leaves_the_cluster
step a-reset-machine-is-invited is_invited_again
summary
