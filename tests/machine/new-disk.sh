#!/usr/bin/env bash
# Gives new disks to a machine in QEMU that has volumes already. They must stay readable at every step: before the
# reboot, after a power cut during the move, and if the disk is too small, missing, or has a file of the same name.
#
#   tests/machine/new-disk.sh          LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"

storage=/var/lib/rancher/k3s/storage
entries="disks:
  $storage: {serial: SLOW, format: true}
  /data: {serial: SMALL, format: true}
  /opt/app: {serial: TAKEN}
  /srv: {serial: ABSENT}"

# Prints the names, owners, modes, links, times and contents of all files.
inventory() {
    inside sh -c "find $storage/pvc-* /data /opt/app /srv -type f | sort | while read -r file; do
        stat -c '%n %u %a %h %Y %s' \"\$file\" && head -c 30000000 \"\$file\" | md5sum; done"
}
is_intact() { [ "$(inventory)" = "$(<"$run/inventory")" ] || because "the files are now: $(inventory)"; }
# `has_row first|last` succeeds if that end of the large file has reached the disk SLOW.
has_row() { grep -qaF "$1-row" <(tr -s '\0' '\n' <"$run/SLOW"); }
is_on_new_disk() { [[ $(disk_below "$storage") == vd? ]]; }

# The first disk writes 1 MB a second, so that the power can be cut during the move.
boot() {
    local name qemu=''
    for name in SLOW SMALL TAKEN; do
        qemu+=" -drive if=none,id=d$name,format=raw,file=$run/$name"
        if [ "$name" = SLOW ]; then
            qemu+=,throttling.bps-write=1000000
        fi
        qemu+=" -device virtio-blk-pci,drive=d$name,serial=$name"
    done
    APPLIANCE_QEMU=$qemu power_on || return
    within "$generous" has_started 1 || because "the machine does not boot"
}

start() {
    new_disk || return
    truncate -s 96M "$run/SLOW" || return
    truncate -s 16M "$run"/{SMALL,TAKEN} || return
    mkdir "$run/taken" || return
    echo theirs >"$run/taken/db" || return
    mke2fs -q -t ext4 -d "$run/taken" "$run/TAKEN" || return
    boot || return
    inside sh -ec "mkdir -p $storage/pvc-1/pg $storage/pvc-2 /opt/app; cd $storage/pvc-1/pg
        { echo first-row; head -c 20000000 /dev/urandom; echo last-row; } >table
        ln table link; truncate -s 1G sparse; chown 70 table; chmod 600 table
        echo photo >$storage/pvc-2/.hidden; cp table /data/; echo ours >/opt/app/db; echo page >/srv/index; sync" || return
    inventory >"$run/inventory" || return
    # The inventory has two lines for each of the seven files.
    [ "$(wc -l <"$run/inventory")" = 14 ]
}

stay_in_use() {
    local said
    said=$(inside sh -c "{ cat /etc/cluster-os/node.yaml; echo; echo '$entries'; } | node-agent config apply -") || return
    has "$said" "$storage has files" || return
    await_status 'reboot to move them' || return
    await_status 'ABSENT) is unused' || return
    is_intact || return
    inside sh -c "echo later >$storage/pvc-2/later" || return
    inventory >"$run/inventory"
}

power_cut() {
    inside sh -c 'initctl reboot &' || true
    within "$generous" has_row first || because "no move begins: $(inside node-agent status)" || return
    # After SIGTERM, QEMU would complete the writes that it has queued.
    pkill -KILL -f "^[^ ]*qemu-system.*file=$run/SLOW" &&
        power_off &&
        ! has_row last || because "the cut has come too late" || return
    # images/appliance/run writes node.yaml anew at each start.
    APPLIANCE_CONFIG=$entries boot
}

moved() {
    within "$generous" is_on_new_disk || because "the disk is not mounted: $(inside node-agent status)" || return
    await_status 'MiB, and the disk has' || return
    await_status 'the disk has a db already' || return
    await_status 'ABSENT) is unused' || return
    is_intact || return
    [ "$(inside ls -A "$storage" | xargs)" = 'lost+found pvc-1 pvc-2' ] ||
        because "the disk has $(inside ls -A "$storage")" || return
    ! status_has 'hides the files' || because "originals are left: $(inside node-agent status)" || return
    inside touch /data/new /opt/app/new /srv/new
}

step disk first
step start start
step files-stay-in-use-until-the-reboot stay_in_use
step power-cut-during-the-move power_cut
step files-are-moved-or-stay-in-use moved
summary
