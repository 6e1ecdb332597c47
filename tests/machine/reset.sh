#!/usr/bin/env bash
# Resets a machine in QEMU, with --rejoin, without an option and with --erase, and searches its disk for the old secrets.
#
#   tests/machine/reset.sh             LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
export APPLIANCE_FIRMWARE=${APPLIANCE_FIRMWARE:-bios}

state=/var/lib/cluster-os
volume=/var/lib/rancher/k3s/storage/pvc-1_default_photos

private_key() { inside cat $state/identity.json | jq -er .private_key; }
cluster_key() { inside cat $state/keyring | jq -er '.[0]'; }
# `disk_has TEXT` searches the partition config and the data partition, with their free space.
disk_has() { grep -qaF -e "$1" <(dd if="$run/disks/node1.img" bs=1M skip=513 status=none | tr -s '\0' '\n'); }

# `reset BOOTS [OPTION]` resets the machine, and waits for its boot with that number.
reset() {
    # The machine may reboot before its shell has answered.
    inside sh -c "node-agent reset --yes ${2:-} >/run/said 2>&1 &" || true
    within "$generous" has_started "$1" || because "the machine does not start again: $(inside cat /run/said)"
}

asks_first() {
    local said
    APPLIANCE_CONFIG=$'  bootstrap: true\nlogin:\n'"  password_hash: $(openssl passwd -6 'a password')" appliance 1 || return
    inside sh -c "mkdir -p $volume &&
        touch $state/installed &&
        node-agent keys rotate" || return
    ! said=$(inside sh -c 'node-agent reset 2>&1') &&
        [[ $said == *"your files in /root"*"${volume##*/}"*--yes* ]] ||
        because "it says: $said" || return
    inside test ! -e /var/reset
}

asks_a_terminal() {
    types '' &&
        within "$generous" shows 'node1 login: ' &&
        types root &&
        within "$generous" shows 'Password: ' &&
        types 'a password' &&
        within "$generous" shows '~ # ' || because "the console has no login" || return
    types 'node-agent reset' &&
        within "$generous" shows 'Reset this machine? [y/N]' &&
        shows "is lost: ${volume##*/}" ||
        because "it does not ask: $(tail "$run/node1/console.log")" || return
    types '' || return
    within "$generous" shows 'it is not confirmed (nothing was changed)' || return
    inside test ! -e /var/reset
}

rejoins() {
    local private key
    private=$(private_key) || return
    key=$(cluster_key) || return
    disk_has "$private" || return
    types 'node-agent reset --rejoin' &&
        within "$generous" shows 'joins its cluster as a new node' &&
        types yes &&
        within "$generous" has_started 2 &&
        within "$generous" cluster_key || because "no reset: $(tail "$run/node1/console.log")" || return
    [ "$(cluster_key)" = "$key" ] || because "it does not have the rotated key" || return
    ! disk_has "$private" || because "the disk has the old private key" || return
    ! inside grep bootstrap: /etc/cluster-os/node.yaml || because "it would begin a second cluster" || return
    inside test ! -e $volume -a -e $state/installed || because "it has the volume, or would install itself again"
}

leaves() {
    local private key secret earlier=an-earlier-secret
    private=$(private_key) || return
    key=$(cluster_key) || return
    # A replaced file leaves its content in a free block.
    inside sh -c "echo $earlier >$state/old && sync && rm $state/old && sync" || return
    disk_has "$key" || return
    disk_has "$earlier" || return
    reset 3 || return
    for secret in "$private" "$key" "$earlier"; do
        ! disk_has "$secret" || because "the disk still has $secret" || return
    done
    inside test -e /etc/shadow -a ! -e $state/keyring || because "it has lost its login, or has a key" || return
    inside sh -c "sed 's,^  auth_key:,& $(openssl rand -base64 32),' /etc/cluster-os/node.yaml | node-agent config apply -" || return
    within "$generous" cluster_key || return
    within "$generous" inside node-agent config confirm
}

erases() {
    local hash secret photo=a-photo-of-the-owner
    hash=$(inside node-agent config --password-hash) || return
    inside sh -c "mkdir -p $volume && echo $photo >$volume/file && sync" || return
    disk_has "$photo" || return
    disk_has "$hash" || return
    reset 4 --erase || return
    for secret in "$photo" "$hash"; do
        ! disk_has "$secret" || because "the disk still has $secret" || return
    done
    shows 'overwriting the data on'
}

check disk first
step asks-first asks_first
step asks-a-terminal asks_a_terminal
step rejoins-as-a-new-node rejoins
step leaves-no-key-and-takes-a-new-one leaves
step erases-the-data-and-the-password erases
summary
