#!/usr/bin/env bash
# Cuts the power of a machine at a random moment in each of six phases: its first boot, a later boot, normal operation,
# marking a new image as good, an upgrade, and shutdown. Each time its data must be intact, and it must come back with
# the same identity.
#
#   tests/machine/cuts.sh [ROUNDS]     each round makes these six cuts on a new disk, in about 3 minutes; the default is 9
#
# APPLIANCE_FIRMWARE is bios, secure, or by default uefi.
# SEED reproduces the random delays. LAB_BIN names prebuilt programs; without it, cargo builds release ones.
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each cut, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
seed=${SEED:-$RANDOM}
RANDOM=$seed
echo "SEED=$seed"

# Runs fsck on a copy of the disk, so that the machine still boots from the unrepaired state. The data partition must be
# clean after a journal replay. The ESP has no journal, so a dirty bit and lost clusters are tolerated.
is_disk_whole() {
    local copy=$run/copy
    cp --sparse=always "$run/disks/node1.img" "$copy" || return
    dd if="$copy" of="$run/esp" bs=1M skip=1 count=512 conv=sparse status=none || return
    fsck.fat -n "$run/esp" | tee "$run/said" || true
    grep -q ' files, .* clusters$' "$run/said" || because "the boot partition cannot be read" || return
    ! grep -iE 'share|circular|truncat|invalid|bad |beyond|corrupt|delet|dupl' "$run/said" | grep -v 'Dirty bit' ||
        because "the boot partition is not whole" || return
    # Only a cut during the first boot may leave no data partition, and then nothing more is checked.
    if [ "$(sfdisk --part-label "$copy" 3 2>/dev/null)" != data ] && [ "$moment" = first_start ]; then
        return 0
    fi
    has_whole_data "$copy"
}
# Boots the node, and stores the duration in $starting, within which `later_start` cuts the power.
start() {
    local began=$SECONDS
    appliance 1 || because "the node does not come back" || return
    starting=$((SECONDS - began + 1))
    ! grep -aE '^clusteros: (warning|error): ' "$run/node1/console.log" || because "the boot complains"
}

comes_back() {
    is_disk_whole || return
    start || return
    same_node
}

# Cuts the power during a first boot: in even rounds while the machine creates its data partition, in odd rounds while
# it creates its identity.
first_start() {
    local announced_id signs=('making the partition' 'dhcp is up')
    appliance stop || return
    rm -rf "$run/disks" || return

    power_on || return
    within "$generous" shows "${signs[round % 2]}" || return
    cut_within 3 || return
    announced_id=$(sed -n "s/.*this node's id is \([^ ]*\) from now on.*/\1/p" "$run/node1/console.log")

    is_disk_whole || return
    start || return
    inside node-agent info >"$run/before" || return
    if [ -n "$announced_id" ]; then
        grep -qF "$announced_id" "$run/before" || because "it was $announced_id, and is another node now"
    fi
}

later_start() {
    appliance stop || return
    power_on || return
    cut_within "$starting" || return
    comes_back
}

running() {
    inside sh -c 'while :; do cp -a /usr/lib/modules /var/copy; rm -r /var/copy; sync; done &' || return
    cut_within 10 || return
    comes_back
}
# `keeps_image VERSION` waits until the node runs that image and has marked it good.
keeps_image() {
    within "$generous" status_has "system     $1"$'\n' || because "it does not keep $1: $(inside node-agent status)"
}

# Cuts the power while the node marks the new image good, which takes about two seconds on this throttled disk.
keeping() {
    local began=$SECONDS
    offer second || return
    inside node-agent upgrade "$url" || return
    upgrading=$((SECONDS - began + 1))

    appliance stop || return
    APPLIANCE_QEMU='-set drive.disk.throttling.iops-write=8' power_on || return
    within "$generous" shows 'shell is up' ||
        because "the new image does not boot: $(tail "$run/node1/console.log")" || return
    inside sh -c 'until grep -q "vfat rw" /proc/mounts || grep -q "upgrade.: .good" /run/appliance/status.json; do sleep 0.05; done' || true
    cut_within 2 || return

    comes_back || return
    keeps_image "$(version_of 1)"
}
# Cuts the power during an upgrade. Afterwards the node must run the new image, or accept the upgrade again.
upgrade() {
    offer third || return
    inside sh -c "node-agent upgrade $url >/dev/null &" || return
    cut_within "$upgrading" || return
    comes_back || return
    status_has "system     $(version_of 2)" || inside node-agent upgrade "$url"
}

ending() {
    inside sh -c 'initctl poweroff >/dev/null &' || return
    cut_within 2 || return
    comes_back || return
    keeps_image "$(version_of 2)"
}

systems() {
    command -v fsck.fat || because "it needs dosfstools" || return
    first || return
    build second 1 || return
    build third 2
}

check disk systems
for ((round = 1; round <= ${1:-9} && failed == 0; round++)); do
    for moment in first_start later_start running keeping upgrade ending; do
        step "${moment/_/-}-$round" "$moment"
    done
done
summary
