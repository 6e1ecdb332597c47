#!/usr/bin/env bash
# Boots Debian's full kernel from a stick whose GPT Windows has rewritten. An unattended install on a disk with a bad
# sector must stop after one failure. The node is then installed on an SD card. Another node boots from one.
#
#   tests/machine/media.sh [CHECK...]  LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# GRUB reads only the primary GPT, which UEFI restores from the backup, and a BIOS does not.
export APPLIANCE_KERNEL=linux-image-amd64 APPLIANCE_FIRMWARE=uefi
# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
# The machine has an SD card, and a disk with the write errors that $run/errors lists.
export APPLIANCE_QEMU="-device sdhci-pci -drive if=none,id=sd,format=raw,file=$run/card -device sd-card,drive=sd"
APPLIANCE_QEMU+=" -drive if=virtio,format=raw,werror=report,file=blkdebug:$run/errors:$run/bad"

# Windows moves the backup GPT to the end of the stick, and may leave the primary one without its entries.
moved_gpt() {
    truncate -s 2G "$run/card" "$run/bad" || return
    new_disk || return
    install_by_unit /dev/vdb --erase || return
    # The bad sector is the first backup superblock of the data partition, which only the boot after the install writes.
    printf '[inject-error]\nevent = "write_aio"\niotype = "write"\nerrno = "5"\nsector = "%d"\n' $(((545 + 128) * 2048)) >"$run/errors"
    sfdisk --quiet --relocate gpt-bak-std "$run/disks/node1.img" || return
    dd if=/dev/zero of="$run/disks/node1.img" bs=512 seek=2 count=32 conv=notrunc status=none || return
    power_on || return
    within "$generous" shows 'the machine reboots now'
}
bad_disk() {
    within "$generous" shows 'the last move to /dev/vdb has failed' ||
        because "it tries again: $(tail -n 5 "$run/node1/console.log")" || return
    within "$generous" status_has 'unable to move this node to /dev/vdb' ||
        because "the status is: $(inside node-agent status)" || return
    has_started 2 || return
    inside node-agent info >"$run/before"
}
card() {
    [[ $(inside node-agent install) == */dev/mmcblk0*empty* ]] ||
        because "the card is not listed: $(inside node-agent install)" || return
    inside sh -c 'node-agent install /dev/mmcblk0 >/run/said 2>&1 &'
    within "$very_generous" has_started 3 || because "the machine does not reboot: $(inside cat /run/said)" || return
    within "$generous" same_node || return
    [ "$(disk_below /var)" = mmcblk0p3 ]
}

# OVMF has no driver for SD cards. So it reads the same file as a virtio disk, which Linux does not see.
boot_from_card() {
    power_off || return
    build image 0 module_blacklist=virtio_blk || return
    new_disk || return
    APPLIANCE_QEMU="-device sdhci-pci -drive if=none,id=sd,format=raw,file.locking=off,file=$run/disks/node1.img"
    APPLIANCE_QEMU+=" -device sd-card,drive=sd"

    appliance 1 || return
    inside node-agent info >"$run/before" || return
    inside sync || return

    power_off || return
    appliance 1 || return
    same_node || return
    [ "$(disk_below /var)" = mmcblk0p3 ]
}

if [ $# = 0 ]; then
    set -- moved_gpt bad_disk card boot_from_card
fi
check disk first
for name; do step "${name//_/-}" "$name"; done
summary
