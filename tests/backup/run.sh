#!/usr/bin/env bash
# Makes backups of a node's directory with Debian's restic and its REST server, breaks both, and restores. It needs root.
#
#   LAB_BIN=DIR tests/backup/run.sh      CHECKS selects checks, which may need earlier ones
set -uo pipefail
# shellcheck source=tests/backup/node.sh
. "$(dirname "${BASH_SOURCE[0]}")/node.sh"

first() {
    mkdir -p "$photos/album" && head -c 1M /dev/urandom >"$photos/album/a b.jpg" && ln -s album "$photos/link" &&
        chown -R 1000:1001 "$photos" && chmod 2777 "$photos" && described "$photos" >photos.txt || return
    CLUSTER_AUTH_KEY=$key NODE_NAME=n1 NODE_ADVERTISE=10.0.0.1 agent init || return
    says 'no backup of its volumes (default/photos); have the host save' findings &&
        has_finding 'no backup of its volumes' agent backup status --json || return

    serve && configure && says 'off site' agent backup now && has_no_finding
}

restores_a_deletion() {
    rm -r "$photos/album" && echo new >"$photos/new" || return
    says 'from the complete backup' agent restore --volume default/photos || return
    described "$photos" | diff photos.txt - && grep -x new "$storage"/.set-aside/*/new
}

# These names are those of earlier restores in the same second.
restores_twice() {
    local ahead
    for ahead in {0..120}; do mkdir -p "$storage/.set-aside/${photos##*/}.$(date -u -d "$ahead seconds" +%FT%T)" || return; done
    says '+; remove them when all is well' agent restore --volume default/photos && described "$photos" | diff photos.txt -
}

wrong_password() {
    password=another configure && fails_with 'backup.password is not that of the repository' && configure
}

misspelt_retention() {
    configure '  keep_dayly: 90' && says 'no old backup is removed' findings && agent backup now && configure
}

shows_no_secret() {
    configure '  env: {AWS_SECRET_ACCESS_KEY: cloud-secret}' || return
    { agent config show && agent backup status && agent backup status --json && agent support - | tar -xO; } >shown || return
    grep -q 'backup.password' shown && ! grep -e "$password" -e server-secret -e cloud-secret shown && configure
}

plain_restic_restores() {
    plain restore latest --path "$photos" --tag complete --target plain && described "plain$photos" | diff photos.txt - &&
        says "$key" plain dump latest --path "$root/var/lib/cluster-os/backup/settings" \
            "$root/var/lib/cluster-os/backup/settings/node.yaml"
}

absent_server() {
    stop_server
    fails_with 'connection refused' && ! findings | grep server-secret && serve && succeeds
}

refused_login() {
    : >no-users && serve --no-auth=false --htpasswd-file no-users && fails_with 'refuses its user and password' && serve && succeeds
}

is_saving() { agent backup status | grep -q "running .*saving $1: [1-9]"; }
killed_run() {
    local large=$storage/pvc-2_default_large
    mkdir "$large" && truncate -s 1T "$large/zeros" || return
    setsid node-agent --root "$root" backup now &
    within "$generous" is_saving default/large || because "the status shows no progress" || return
    ! grep -a -e "$password" -e server-secret /proc/[0-9]*/cmdline || because 'the list of processes has a secret' || return

    kill -KILL -- -$! && within "$generous" says 'it was interrupted' findings || return
    compgen -G 'server/n1/locks/*' || because 'the run has left no lock' || return
    rm -r "$large" && succeeds && ! compgen -G 'server/n1/locks/*'
}

busy_volume() {
    local busy=$storage/pvc-3_default_db writer
    mkdir "$busy" && echo 1 >"$busy/rows" && agent backup now || return
    while sleep 0.05; do echo row; done >>"$busy/rows" &
    writer=$!
    agent backup now
    kill $writer
    says 'files in default/db changed during the backup' findings && has_kinds _db 'complete live' || return

    local advice
    advice=$(agent restore --volume default/db | grep -o -e '--at [^ ]*') && grep -q row "$busy/rows" || return
    # shellcheck disable=SC2086 # an option and its value
    says 'from the complete backup' agent restore --volume default/db $advice && [ "$(cat "$busy/rows")" = 1 ] || return
    succeeds && has_kinds _db 'complete live complete' || return
    [ "$(plain snapshots --json --path "$busy" | jq -r 'map(.tags[] | select(test("=") | not)) | join(" ")')" = 'complete live complete' ]
}

volume_in_use() {
    mkdir pod && mount --bind "$photos" pod || return
    says 'a pod uses it' agent restore --volume default/photos && umount pod
}

missing_disk() {
    local media=$root/mnt/media
    mkdir -p "$media" && mount -t tmpfs none "$media" && echo film >"$media/film" || return
    configure 'disks: {/mnt/media: {label: media}}' && says 'leaves out   /mnt/media' agent backup status || return
    configure '  disks: [/mnt/media]' 'disks: {/mnt/media: {label: media}}' && succeeds && umount "$media" || return
    fails_with 'the disk of /mnt/media is missing' && has_kinds /mnt/media complete && put "$media" film && configure
}

# The volume has three old backups of 0.3.0 and one of an earlier identity, and is then emptied.
retention() {
    local day old=$storage/pvc-4_default_old
    put "$old" old || return
    for day in 27 28 29; do plain backup --time "2020-12-$day 02:00:00" --tag "node=$(node_id),complete" "$old" || return; done
    plain backup --time '2020-12-01 02:00:00' --tag node=former,complete "$old" && rm "$old/file" || return

    configure '  keep_daily: 1' '  keep_weekly: 0' '  keep_monthly: 0' && agent backup now && agent backup now || return
    has_kinds _old 'complete complete empty empty' && says 2020-12-29 agent restore --volume default/old && rm -r "$old" && configure
}

reinstall() {
    rm -r "${root:?}"/{var,etc,run} && configure && mkdir -p "$storage/pvc-9_default_photos" && succeeds || return
    agent restore --volume default/photos && described "$storage/pvc-9_default_photos" | diff photos.txt - &&
        mv "$storage/pvc-9_default_photos" "$photos" && succeeds
}

has_photos() { described "$photos" | diff photos.txt -; }

restores_a_lost_node() {
    mkdir -p "$root/var/kept/data" && echo saved | tee "$root"/var/kept/data/{lost,both} && configure '  keep_daily: 9' && succeeds || return
    replace_node && mkdir -p "$root/var/kept/data" && echo present >"$root/var/kept/data/both" || return
    says 'there is no repository' agent restore n2 && says 'default/photos: 1M, from the complete backup' agent restore n1 || return

    starts && has_photos && has_no_finding && [ "$(cat "$root"/var/kept/data/{lost,both} | xargs)" = 'saved present' ] || return
    grep "$key" "$root/etc/cluster-os/node.yaml" && says 'keep_daily' agent config show && says n1 agent info && succeeds
}

# The checks before have left the backups of several nodes with this name.
restores_the_last() { refuses 'several nodes had this name' agent restore n1 && agent restore n1 --at 2999-01-01; }

keeps_a_surviving_volume() {
    replace_node && mkdir -p "$photos" && echo newer >"$photos/newer" && restores_the_last && starts || return
    [ "$(ls "$photos")" = newer ] && says 'default/photos: not restored' agent backup status || return
    agent restore --volume default/photos && has_photos
}

is_restoring() { agent backup status | grep -q "running .*restoring $1: [1-9]"; }
interrupted_restore() {
    local large=$storage/pvc-5_default_large sum
    mkdir "$large" && head -c 300M /dev/urandom >"$large/file" && sum=$(md5sum <"$large/file") && succeeds || return
    replace_node && restores_the_last && agent init && stop_server || return
    ! agent backup scheduled && says 'the restore of n1 waits' findings && says 'is being restored' agent backup now && serve || return

    # The limit of the rate keeps the download going until it is killed.
    tc qdisc add dev lo root tbf rate 200mbit burst 1m latency 1s || return
    setsid node-agent --root "$root" backup scheduled &
    within "$generous" is_restoring default/large && kill -KILL -- -$! && tc qdisc delete dev lo root && [ ! -e "$large" ] || return
    agent backup scheduled && [ "$(md5sum <"$large/file")" = "$sum" ] && has_photos && has_no_finding && truncate -s 1 "$large/file"
}

cancelled_restore() {
    replace_node && restores_the_last && agent init && agent restore --cancel && agent backup scheduled && [ ! -e "$photos" ] || return
    says 'none is under way' agent restore --cancel && agent restore --volume default/photos && has_photos &&
        agent restore --volume default/large
}

append_only() {
    local before
    before=$(kinds 1_default_photos) && serve --append-only && succeeds && has_kinds 1_default_photos "$before complete" && serve
}

full_server() {
    local before
    before=$(kinds 1_default_photos) && head -c 20M /dev/urandom >"$photos/large" && serve --max-size 10000000 || return
    fails_with 'default/photos is not saved: the server of backup.to is full' && has_kinds 1_default_photos "$before" && rm "$photos/large" && serve
}

damaged_repository() {
    local file
    cp -a server/n1/data data || return
    for file in server/n1/data/*/*; do truncate -s -1 "$file"; done
    rm "$root/var/lib/cluster-os/backup.json"
    refuses 'the check has failed' agent backup now || return
    says "run 'restic check --read-data'" agent backup status || return
    says 'the check of the backups has failed' findings && cp -a data server/n1/
}

lost_repository() { agent backup now; rm -r server/n1 && agent backup now && says 'was gone at' findings; }

for name in first restores_a_deletion restores_twice restores_a_lost_node wrong_password misspelt_retention shows_no_secret plain_restic_restores \
    absent_server refused_login killed_run busy_volume volume_in_use missing_disk retention reinstall keeps_a_surviving_volume interrupted_restore \
    cancelled_restore append_only full_server damaged_repository lost_repository; do
    check "${name//_/-}" "$name"
done
summary
