#!/usr/bin/env bash
# Data that a backup does not protect is a finding, and harmless events fail no backup. It needs root.
#
#   LAB_BIN=DIR tests/backup/omissions.sh
set -uo pipefail
# shellcheck source=tests/backup/node.sh
. "$(dirname "${BASH_SOURCE[0]}")/node.sh"

is_saved() { plain find --no-lock --json "$1" | grep -q '"path"' || because "no backup has $1"; }

# Only a machine has /var/kept.
disk_on_data() {
    mkdir -p "$root/var/kept/data" || return
    mount_disk "$root/data" || return
    touch "$root/data/wedding.jpg" || return
    mount_disk "$root/srv" || return
    touch "$root/srv/mounted-by-hand" || return
    mount_disk "$root/mnt/media" || return
    mount_disk "$root/opt/share" || return
    configure 'disks: {/data: {label: data}, /mnt/media: {label: media}}' || return

    agent backup now || return
    is_saved wedding.jpg || return
    is_saved mounted-by-hand || return
    says 'no backup has /mnt/media, /opt/share' findings
}

mount_in_a_volume() {
    put "$photos" photo || return
    mount_disk "$photos/archive" || return
    put "$photos/archive" old || return
    configure || return
    agent backup now || return
    says "no backup has ${photos#"$root"}/archive" findings
}

volume_elsewhere() {
    local pod=$root/var/lib/kubelet/pods/1/volumes other=$root/var/volumes/pvc-2_default_db
    put "$photos" photo || return
    put "$other" rows || return
    mkdir -p "$pod"/kubernetes.io~local-volume/pvc-{1,2} || return
    mount --bind "$photos" "$pod"/*/pvc-1 || return
    mount_disk "$pod/kubernetes.io~projected/token" || return
    configure || return
    succeeds || return

    mount --bind "$other" "$pod"/*/pvc-2 || return
    agent backup now || return
    says 'no backup has /var/volumes/pvc-2_default_db' findings || return
    configure 'k3s: {server: {default-local-storage-path: /var/volumes}}' || return
    succeeds || return
    has_kinds _db complete
}

unmounted_volumes() {
    mount_disk "$storage" || return
    put "$photos" photo || return
    put "$storage/pvc-2_default_db" rows || return
    configure || return
    succeeds || return

    umount "$storage" || return
    mkdir "$photos" || return
    agent backup now || return
    agent backup now || return
    says 'default/db, default/photos had files' findings || return

    agent restore --volume default/photos || return
    agent restore --volume default/db || return
    succeeds
}

unmounted_destination() {
    local to=$root/mnt/nas
    mkdir -p "$to" || return
    put "$photos" photo || return
    configure || return
    agent backup now || return
    says 'backup.to is on the file system of default/photos' findings
}

# Files vanish during a backup: restic lists the directory, and the slow link delays it before it reads the last files.
deleted_files() {
    local number
    mkdir -p "$photos" || return
    for number in {10..49}; do head -c 3M /dev/urandom >"$photos/$number"; done
    configure || return
    tc qdisc add dev lo root tbf rate 100mbit burst 1m latency 1s || return
    {
        within "$generous" compgen -G 'server/n1/data/*/*' &&
            put "$photos" merged &&
            rm "$photos"/{11..49}
    } &

    agent backup now
    tc qdisc delete dev lo root || return
    has_kinds _photos live || return
    ! findings | grep 'has failed' || return
    [ "$(plain ls latest --path "$photos" --tag live | grep -c '/[1-4][0-9]$')" -lt 40 ] ||
        because 'no file has vanished in time'
}

# The upload is several times as large as the free space of the disk, so restic's temporary files must not go there.
temporary_files() {
    computer small 43m || return
    mount_disk "$root/run" || return
    mkdir -p "$photos" || return
    head -c 40M /dev/urandom >"$photos/film" || return
    configure || return
    succeeds
}

placeholder() {
    local own=$password password='YOUR PASSWORD'
    rm -r server/n1 || return
    put "$photos" photo || return
    configure || return
    fails_with 'has the placeholder' || return
    [ ! -e server/n1 ] || return

    # 0.3.0 accepted the placeholder, so a repository may have it as its password.
    plain init || return
    plain backup --tag "node=$(node_id),complete" "$photos" || return
    rm "$photos/file" || return
    agent restore --volume default/photos || return
    has_contents "$photos" photo || return
    says 'key passwd' findings || return
    password=$own configure || return
    fails_with 'key passwd' || return
    plain key passwd --new-password-file <(echo "$own") || return
    succeeds
}

password_of_the_server() {
    local to=rest:http://owner:Xk7%Qz-secret@127.0.0.1:8000
    configure || return
    fails_with 'write each as %XX' || return
    ! { agent backup now 2>&1 || findings; } | grep Qz-secret
}

other_restic() {
    local bin=$work/bin
    configure || return
    mkdir -p "$bin" || return
    ln -sf "$(command -v node-agent)" "$bin" || return
    PATH=$bin refuses 'restic is not installed' agent backup now || return
    ln -s "$(command -v restic)" "$bin" || return
    PATH=$bin agent backup now || return

    # This script answers as the restic 0.14 of Debian 12 does.
    rm "$bin/restic" || return
    # shellcheck disable=SC2016 # the script expands it
    printf '%s\n' '#!/bin/sh' '[ "$1" != version ] || { echo "restic 0.14.0 compiled with go1.19.8"; exit; }' \
        'echo "unknown flag: --retry-lock" >&2; exit 1' >"$bin/restic" || return
    chmod +x "$bin/restic" || return
    PATH=$bin refuses 'install version 0.17' agent backup now
}

full_repository() {
    local day
    watch_restic || return
    configure || return
    mkdir -p "$photos" || return
    for day in 9 8 7; do
        head -c 5M /dev/urandom >"$photos/film" || return
        clock "$day days ago" || return
        succeeds || return
    done

    head -c 5M /dev/urandom >"$photos/film" || return
    rm clock || return
    serve --max-size 18000000 || return
    configure '  keep_daily: 1' '  keep_weekly: 0' '  keep_monthly: 0' || return
    fails_with 'is full' || return
    succeeds
}

scenes disk_on_data mount_in_a_volume volume_elsewhere unmounted_volumes unmounted_destination deleted_files temporary_files \
    placeholder password_of_the_server other_restic full_repository
summary
