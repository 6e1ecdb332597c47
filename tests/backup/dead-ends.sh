#!/usr/bin/env bash
# Restores that meet a damaged backup, a small disk or a mount, or that the owner changes. It needs root.
#
#   LAB_BIN=DIR tests/backup/dead-ends.sh
set -uo pipefail
# shellcheck source=tests/backup/node.sh
. "$(dirname "${BASH_SOURCE[0]}")/node.sh"
watch_restic

cache=$storage/pvc-0_default_cache media=$root/mnt/media
# `large DIRECTORY SIZE` writes SIZE random bytes to the file `large` in DIRECTORY.
large() { mkdir -p "$1" && head -c "$2" /dev/urandom >"$1/large"; }
leaves_nothing() { ! find "$root" -name .restoring | grep .; }
# Succeeds while the restore is in the stage `files` or `cluster`.
is_k3s_held() { [[ $(agent backup status --json | jq -r .restore.stage) == @(files|cluster) ]]; }

damaged_volume() {
    configure || return
    put "$cache" early || return
    put "$photos" photo || return
    clock '3 days ago' || return
    succeeds || return
    rm clock || return
    large "$cache" 3M || return
    succeeds || return
    find server/n1/data -type f -size +2M -delete || return
    large "$cache" 3M || return
    refuses 'nothing is changed' agent restore --volume default/cache || return
    [ -e "$cache/large" ] || return
    leaves_nothing || return

    ! restore_onto new || return
    has_contents "$photos" photo || return
    says 'default/cache is not restored' findings || return
    is_k3s_held || return
    leaves_nothing || return
    says 'gives up default/cache' agent restore --cancel || return
    agent backup scheduled || return
    ! is_k3s_held || return
    says 'default/cache: not restored' agent backup status || return
    [ "$(stat -c %a "$storage")" = 700 ] || return

    ! restore_onto other || return
    agent restore --volume default/cache --at "$(date -u -d '2 days ago' +%F)" || return
    agent backup scheduled || return
    has_contents "$cache" early || return
    has_no_finding
}

repaired_repository() {
    configure || return
    large "$cache" 3M || return
    succeeds || return
    find server/n1/data -type f -size +2M -delete || return
    plain repair index || return
    plain repair snapshots --forget || return
    says 'it may lack files' agent restore --volume default/cache
}

small_disk() {
    computer small 50m || return
    configure || return
    large "$cache" 30M || return
    put "$photos" photo || return
    succeeds || return
    refuses 'it needs 30M, and its disk has' agent restore --volume default/cache || return
    leaves_nothing || return

    computer smaller 20m || return
    replace_node || return
    says 'not restored until there is room: default/cache' agent restore n1 --yes || return
    ! start_node || return
    has_contents "$photos" photo || return
    says 'it needs 30M' findings || return
    leaves_nothing || return
    mount -o remount,size=50m "$root" || return
    agent backup scheduled || return
    cmp "$cache/large" "computers/small${cache#"$root"}/large"
}

# A backup of 0.3.0 does not tell how much space its files took.
disk_that_fills() {
    computer small 50m || return
    configure || return
    large "$cache" 10M || return
    cp "$cache/large" "$cache/2" || return
    cp "$cache/large" "$cache/3" || return
    plain backup --tag "node=$(node_id),complete" "$cache" || return
    refuses 'no room' agent restore --volume default/cache || return
    leaves_nothing
}

sparse_file() {
    local sum
    computer small 30m || return
    configure || return
    large "$cache" 5M || return
    truncate -s 200M "$cache/large" || return
    sum=$(md5sum <"$cache/large") || return
    succeeds || return

    agent restore --volume default/cache || return
    [ "$(md5sum <"$cache/large")" = "$sum" ] || return

    computer equal 30m || return
    restore_onto equal || return
    [ "$(md5sum <"$cache/large")" = "$sum" ]
}

data_disk() {
    mount_disk "$media" || return
    put "$media/album" photo || return
    describe "$media/album" >before || return
    configure '  disks: [/mnt/media]' || return
    succeeds || return
    umount "$media" || return
    mount_disk "$media" || return
    agent restore --volume /mnt/media || return
    describe "$media/album" | diff before - || return

    put "$media/album" changed || return
    put "$media/new" new || return
    agent restore --volume /mnt/media/ || return
    has_contents "$media/album" photo || return
    has_contents "$media"/.set-aside/*/new new || return
    succeeds || return
    ! plain ls latest --path "$media" | grep set-aside || return

    computer new || return
    mount_disk "$media" || return
    replace_node || return
    agent restore n1 --yes || return
    start_node || return
    has_contents "$media/album" photo || return
    leaves_nothing
}

# A machine bind-mounts these directories elsewhere, so a restore must fill them and not replace them.
kept_directories() {
    put "$root/var/kept/data" saved || return
    mkdir "$root/data" || return
    mount --bind "$root/var/kept/data" "$root/data" || return
    configure || return
    succeeds || return
    put "$root/data" changed || return
    agent restore --volume /var/kept || return
    has_contents "$root/data" saved || return
    agent restore --volume /var/lib/cluster-os/backup/settings || return
    grep "$key" "$root/var/lib/cluster-os/backup/settings/node.yaml"
}

mount_in_a_volume() {
    put "$photos" saved || return
    mount_disk "$photos/archive" || return
    put "$photos/archive" unsaved || return
    configure || return
    agent backup now || return

    put "$photos" changed || return
    agent restore --volume default/photos || return
    rm -r "$storage/.set-aside" || return

    has_contents "$photos" saved || return
    has_contents "$photos/archive" unsaved || return
    mountpoint "$photos/archive"
}

disk_in_use() {
    mount_disk "$media" || return
    put "$media/films" film || return
    configure '  disks: [/mnt/media]' || return
    succeeds || return
    mkdir -p pod/mnt || return
    # This process stands in for a pod: it has a directory of the disk mounted below its own root.
    unshare --mount sh -ec "mount --bind $media/films pod/mnt; exec python3 -c 'import os, signal; os.chroot(\"pod\"); signal.pause()'" &
    within "$generous" test -e /proc/$!/root/mnt/file || return
    refuses 'a pod uses it' agent restore --volume /mnt/media
}

# The node runs k3s, and finds no server.
waiting_server() {
    configure 'roles: {k3s: true}' || return
    put "$cache" same || return
    put "$photos" early || return
    clock '3 days ago' || return
    succeeds || return
    rm clock || return
    put "$photos" late || return
    succeeds || return
    restore_onto new || return
    has_contents "$photos" late || return
    is_k3s_held || return
    says 'the restore goes on' agent restore --cancel || return
    agent backup scheduled || return
    is_k3s_held || return

    refuses 'there is no repository' agent restore n3 --yes || return
    [ -e "$root/var/lib/cluster-os/restore/settings/node.yaml" ] || return
    agent restore n1 --yes --at "$(date -u -d '2 days ago' +%F)" || return
    start_node || return
    has_contents "$photos" early || return
    has_contents "$cache" same || return
    is_k3s_held || return
    agent restore n1 --yes || return
    start_node || return
    has_contents "$photos" late
}

restore_after_a_cancel() {
    configure 'roles: {k3s: true}' || return
    put "$photos" photo || return
    succeeds || return

    computer new || return
    replace_node || return
    agent restore n1 --yes || return
    agent init || return
    agent restore --cancel || return
    agent backup scheduled || return
    [ ! -e "$photos" ] || return

    agent restore n1 --yes || return
    start_node || return
    has_contents "$photos" photo
}

scenes damaged_volume repaired_repository small_disk disk_that_fills sparse_file data_disk kept_directories mount_in_a_volume disk_in_use \
    waiting_server restore_after_a_cancel
summary
