#!/usr/bin/env bash
# Restores that meet a damaged backup, a small disk or a mount, or that the owner changes. It needs root.
#
#   LAB_BIN=DIR tests/backup/dead-ends.sh
set -uo pipefail
# shellcheck source=tests/backup/node.sh
. "$(dirname "${BASH_SOURCE[0]}")/node.sh"
watch_restic

cache=$storage/pvc-0_default_cache media=$root/mnt/media
large() { mkdir -p "$1" && head -c "$2" /dev/urandom >"$1/large"; }
leaves_nothing() { ! find "$root" -name .restoring | grep .; }
is_k3s_held() { [[ $(agent backup status --json | jq -r .restore.stage) == @(files|cluster) ]]; }

damaged_volume() {
    configure && put "$cache" early && put "$photos" photo && clock '3 days ago' && succeeds && rm clock || return
    large "$cache" 3M && succeeds && find server/n1/data -type f -size +2M -delete || return
    refuses 'nothing is changed' agent restore --volume default/cache && [ -e "$cache/large" ] && leaves_nothing || return

    ! restored new && has_contents "$photos" photo && says 'default/cache is not restored' findings && is_k3s_held && leaves_nothing || return
    says 'gives up default/cache' agent restore --cancel && agent backup scheduled && ! is_k3s_held || return
    says 'default/cache: not restored' agent backup status && [ "$(stat -c %a "$storage")" = 700 ] || return

    ! restored other && agent restore --volume default/cache --at "$(date -u -d '2 days ago' +%F)" || return
    agent backup scheduled && has_contents "$cache" early && has_no_finding
}

repaired_repository() {
    configure && large "$cache" 3M && succeeds && find server/n1/data -type f -size +2M -delete || return
    plain repair index && plain repair snapshots --forget && says 'it may lack files' agent restore --volume default/cache
}

small_disk() {
    computer small 50m && configure && large "$cache" 30M && put "$photos" photo && succeeds || return
    refuses 'it needs 30M, and its disk has' agent restore --volume default/cache && leaves_nothing || return

    computer smaller 20m && replace_node && says 'not restored until there is room: default/cache' agent restore n1 || return
    ! starts && has_contents "$photos" photo && says 'it needs 30M' findings && leaves_nothing || return
    mount -o remount,size=50m "$root" && agent backup scheduled && cmp "$cache/large" "computers/small${cache#"$root"}/large"
}

# A backup of 0.3.0 does not tell how much space its files took.
disk_that_fills() {
    computer small 50m && configure && large "$cache" 10M && cp "$cache/large" "$cache/2" && cp "$cache/large" "$cache/3" || return
    plain backup --tag "node=$(node_id),complete" "$cache" || return
    refuses 'no room' agent restore --volume default/cache && leaves_nothing
}

sparse_file() {
    local sum
    computer small 30m && configure && large "$cache" 5M && truncate -s 200M "$cache/large" && sum=$(md5sum <"$cache/large") || return
    succeeds && agent restore --volume default/cache && [ "$(md5sum <"$cache/large")" = "$sum" ] || return
    computer equal 30m && restored equal && [ "$(md5sum <"$cache/large")" = "$sum" ]
}

data_disk() {
    new_disk "$media" && put "$media/album" photo && described "$media/album" >before && configure '  disks: [/mnt/media]' && succeeds || return
    umount "$media" && new_disk "$media" && agent restore --volume /mnt/media && described "$media/album" | diff before - || return

    put "$media/album" changed && put "$media/new" new && agent restore --volume /mnt/media/ && has_contents "$media/album" photo || return
    has_contents "$media"/.set-aside/*/new new && succeeds && ! plain ls latest --path "$media" | grep set-aside || return

    computer new && new_disk "$media" && replace_node && agent restore n1 && starts && has_contents "$media/album" photo && leaves_nothing
}

# A machine has bound these directories elsewhere, so they must stay the same ones.
kept_directories() {
    put "$root/var/kept/data" saved && mkdir "$root/data" && mount --bind "$root/var/kept/data" "$root/data" && configure && succeeds || return
    put "$root/data" changed && agent restore --volume /var/kept && has_contents "$root/data" saved || return
    agent restore --volume /var/lib/cluster-os/backup/settings && grep "$key" "$root/var/lib/cluster-os/backup/settings/node.yaml"
}

mount_in_a_volume() {
    put "$photos" saved && new_disk "$photos/archive" && put "$photos/archive" unsaved && configure && agent backup now || return
    put "$photos" changed && agent restore --volume default/photos && rm -r "$storage/.set-aside" || return
    has_contents "$photos" saved && has_contents "$photos/archive" unsaved && mountpoint "$photos/archive"
}

disk_in_use() {
    new_disk "$media" && put "$media/films" film && configure '  disks: [/mnt/media]' && succeeds && mkdir -p pod/mnt || return
    unshare --mount sh -ec "mount --bind $media/films pod/mnt; exec python3 -c 'import os, signal; os.chroot(\"pod\"); signal.pause()'" &
    within "$generous" test -e /proc/$!/root/mnt/file && refuses 'a pod uses it' agent restore --volume /mnt/media
}

# The node runs k3s, and finds no server.
waiting_server() {
    configure 'roles: {k3s: true}' && put "$cache" same && put "$photos" early && clock '3 days ago' && succeeds && rm clock || return
    put "$photos" late && succeeds && restored new && has_contents "$photos" late && is_k3s_held || return
    says 'the restore goes on' agent restore --cancel && agent backup scheduled && is_k3s_held || return

    refuses 'there is no repository' agent restore n3 && [ -e "$root/var/lib/cluster-os/restore/settings/node.yaml" ] || return
    agent restore n1 --at "$(date -u -d '2 days ago' +%F)" && starts && has_contents "$photos" early && has_contents "$cache" same && is_k3s_held || return
    agent restore n1 && starts && has_contents "$photos" late
}

restore_after_a_cancel() {
    configure 'roles: {k3s: true}' && put "$photos" photo && succeeds && computer new && replace_node || return
    agent restore n1 && agent init && agent restore --cancel && agent backup scheduled && [ ! -e "$photos" ] || return
    agent restore n1 && starts && has_contents "$photos" photo
}

scenes damaged_volume repaired_repository small_disk disk_that_fills sparse_file data_disk kept_directories mount_in_a_volume disk_in_use \
    waiting_server restore_after_a_cancel
summary
