#!/usr/bin/env bash
# Cuts the power of a machine at a random moment of an unattended install: in odd rounds while it prepares the disk, in
# even rounds while the next boot moves the node. Each time it must complete the install by itself, keep its identity,
# and leave no private key on the stick.
#
#   tests/machine/install-cuts.sh [ROUNDS]     each round takes about a minute; the default is 20
#
# SEED reproduces the random delays. LAB_BIN names prebuilt programs; without it, cargo builds release ones.
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each cut, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
seed=${SEED:-$RANDOM}
RANDOM=$seed
echo "SEED=$seed"
# The limit on writes stretches each half of the install, so that the cuts fall between its steps.
throttled='-set drive.disk.throttling.iops-write=40'

# Saves the disks as they are before the install, and as they are before the boot that moves the node.
prepare() {
    first || return
    appliance 1 || return
    inside node-agent info >"$run/before" || return
    inside sync || return
    appliance stop || return

    truncate -s 1G "$run/disks/node1.second" || return
    install_by_unit /dev/vdb || return
    cp -a --sparse=always "$run/disks" "$run/empty" || return

    power_on || return
    within "$generous" shows 'the machine reboots now' || return
    power_off || return
    cp -a --sparse=always "$run/disks" "$run/prepared"
}
is_on_disk() { shows 'this node was installed on /dev/vdb before'; }

# `survives_a_cut DISKS TEXT SECONDS` boots from the saved DISKS, and cuts the power within SECONDS after the console
# shows TEXT.
survives_a_cut() {
    power_off || return
    rm -rf "$run/disks" || return
    cp -a --sparse=always "$run/$1" "$run/disks" || return

    APPLIANCE_QEMU=$throttled power_on || return
    within "$generous" shows "$2" || return
    cut_within "$3" || return
    grep -aE '^(clusteros|install)' "$run/node1/console.log" | tail -n 1 |
        sed 's/^/cut after: /' >>"$run/moments" || true

    power_on &&
        within "$generous" is_on_disk ||
        because "the install does not end: $(tail -n 5 "$run/node1/console.log")" || return
    ! grep -aE '^clusteros: (warning|error): ' "$run/node1/console.log" || because "the boot complains" || return
    within "$generous" same_node || return

    power_off || return
    ! has_private_key "$run/disks/node1.img" || because "the stick still has the node's private key" || return
    has_whole_data "$run/disks/node1.second"
}
alone() {
    mv "$run/disks/node1.second" "$run/disks/node1.img" || return
    appliance 1 || because "the disk does not boot without the stick" || return
    same_node
}

check disks prepare
for ((round = 1; round <= ${1:-20} && failed == 0; round++)); do
    if ((round % 2)); then
        check "preparing-$round" survives_a_cut empty 'screen is up' 4
    else
        check "moving-$round" survives_a_cut prepared 'moving this node to' 2
    fi
done
step disk-without-stick alone
if [ -e "$run/moments" ]; then
    sort "$run/moments" | uniq -c
fi
summary
