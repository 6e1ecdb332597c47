#!/usr/bin/env bash
# Makes backups of a node's directory with Debian's restic and its REST server, breaks both, and restores. It needs root.
#
#   LAB_BIN=DIR tests/backup/run.sh      CHECKS selects checks, which may need earlier ones
set -uo pipefail
# shellcheck source=tests/backup/node.sh
. "$(dirname "${BASH_SOURCE[0]}")/node.sh"

first() {
    mkdir -p "$photos/album" || return
    head -c 1M /dev/urandom >"$photos/album/a b.jpg" || return
    ln -s album "$photos/link" || return
    chown -R 1000:1001 "$photos" || return
    chmod 2777 "$photos" || return
    describe "$photos" >photos.txt || return
    CLUSTER_AUTH_KEY=$key NODE_NAME=n1 NODE_ADVERTISE=10.0.0.1 agent init || return
    says 'no backup of its volumes (default/photos); have the host save' findings || return
    has_finding 'no backup of its volumes' agent backup status --json || return

    serve || return
    configure || return
    says 'off site' agent backup now || return
    has_no_finding
}

restores_a_deletion() {
    rm -r "$photos/album" || return
    echo new >"$photos/new" || return
    says 'from the complete backup' agent restore --volume default/photos || return
    describe "$photos" | diff photos.txt - || return
    grep -x new "$storage"/.set-aside/*/new
}

# A restore sets the old files aside under a name with the current time. Here every such name of the next two minutes is
# taken, as if by an earlier restore in the same second.
restores_twice() {
    local ahead
    for ahead in {0..120}; do
        mkdir -p "$storage/.set-aside/${photos##*/}.$(date -u -d "$ahead seconds" +%FT%T)" || return
    done
    # The restore then appends a `+` to the name, and its message shows that name.
    says '+; remove them when all is well' agent restore --volume default/photos || return
    describe "$photos" | diff photos.txt -
}

wrong_password() {
    password=another configure || return
    fails_with 'backup.password is not that of the repository' || return
    configure
}

misspelt_retention() {
    configure '  keep_dayly: 90' || return
    says 'no old backup is removed' findings || return
    agent backup now || return
    configure
}

shows_no_secret() {
    configure '  env: {AWS_SECRET_ACCESS_KEY: cloud-secret}' || return
    {
        agent config show &&
            agent backup status &&
            agent backup status --json &&
            agent support - | tar -xO
    } >shown || return
    grep -q 'backup.password' shown || return
    ! grep -e "$password" -e server-secret -e cloud-secret shown || return
    configure
}

plain_restic_restores() {
    plain restore latest --path "$photos" --tag complete --target plain || return
    describe "plain$photos" | diff photos.txt - || return
    says "$key" plain dump latest --path "$root/var/lib/cluster-os/backup/settings" \
        "$root/var/lib/cluster-os/backup/settings/node.yaml"
}

absent_server() {
    stop_server
    fails_with 'connection refused' || return
    ! findings | grep server-secret || return
    serve || return
    succeeds
}

refused_login() {
    : >no-users || return
    serve --no-auth=false --htpasswd-file no-users || return
    fails_with 'refuses its user and password' || return
    serve || return
    succeeds
}

is_saving() { agent backup status | grep -q "running .*saving $1: [1-9]"; }
killed_run() {
    local large=$storage/pvc-2_default_large
    mkdir "$large" || return
    truncate -s 1T "$large/zeros" || return
    setsid node-agent --root "$root" backup now &
    within "$generous" is_saving default/large || because "the status shows no progress" || return
    ! grep -a -e "$password" -e server-secret /proc/[0-9]*/cmdline ||
        because 'the list of processes has a secret' || return

    kill -KILL -- -$! || return
    within "$generous" says 'it was interrupted' findings || return
    compgen -G 'server/n1/locks/*' || because 'the run has left no lock' || return
    rm -r "$large" || return
    succeeds || return
    ! compgen -G 'server/n1/locks/*'
}

busy_volume() {
    local busy=$storage/pvc-3_default_db writer
    mkdir "$busy" || return
    echo 1 >"$busy/rows" || return
    agent backup now || return
    while sleep 0.05; do echo row; done >>"$busy/rows" &
    writer=$!
    unprivileged_backup
    kill $writer
    says 'files in default/db changed during the backup' findings || return
    has_kinds _db 'complete live' || return

    local advice
    advice=$(agent restore --volume default/db | grep -o -e '--at [^ ]*') || return
    grep -q row "$busy/rows" || return
    # shellcheck disable=SC2086 # an option and its value
    says 'from the complete backup' agent restore --volume default/db $advice || return
    [ "$(cat "$busy/rows")" = 1 ] || return
    succeeds || return
    has_kinds _db 'complete live complete' || return
    # The tags without `=` are the kinds of the snapshots.
    [ "$(plain snapshots --json --path "$busy" | jq -r 'map(.tags[] | select(test("=") | not)) | join(" ")')" = 'complete live complete' ]
}

volume_in_use() {
    mkdir pod || return
    mount --bind "$photos" pod || return
    says 'a pod uses it' agent restore --volume default/photos || return
    umount pod
}

missing_disk() {
    local media=$root/mnt/media
    mkdir -p "$media" || return
    mount -t tmpfs none "$media" || return
    echo film >"$media/film" || return
    configure 'disks: {/mnt/media: {label: media}}' || return
    succeeds || return
    umount "$media" || return
    fails_with 'the disk of /mnt/media is missing' || return
    has_kinds /mnt/media complete || return

    put "$media" film || return
    configure
}

# The volume has three old backups of 0.3.0 and one of an earlier identity, and is then emptied.
retention() {
    local day old=$storage/pvc-4_default_old
    put "$old" old || return
    for day in 27 28 29; do
        plain backup --time "2020-12-$day 02:00:00" --tag "node=$(node_id),complete" "$old" || return
    done
    plain backup --time '2020-12-01 02:00:00' --tag node=former,complete "$old" || return
    rm "$old/file" || return

    configure '  keep_daily: 1' '  keep_weekly: 0' '  keep_monthly: 0' || return
    agent backup now || return
    agent backup now || return
    # What stays: the backup of the earlier identity, since a node removes only its own; the last of the three, which
    # no empty backup displaces; and both new ones, which are recent.
    has_kinds _old 'complete complete empty empty' || return
    says 2020-12-29 agent restore --volume default/old || return
    rm -r "$old" || return
    configure
}

reinstall() {
    rm -r "${root:?}"/{var,etc,run} || return
    configure || return
    mkdir -p "$storage/pvc-9_default_photos" || return
    succeeds || return
    agent restore --volume default/photos || return
    describe "$storage/pvc-9_default_photos" | diff photos.txt - || return
    mv "$storage/pvc-9_default_photos" "$photos" || return
    succeeds
}

has_photos() { describe "$photos" | diff photos.txt -; }

restores_a_lost_node() {
    mkdir -p "$root/var/kept/data" || return
    echo saved | tee "$root"/var/kept/data/{lost,both} || return
    configure '  keep_daily: 9' || return
    succeeds || return
    replace_node || return
    mkdir -p "$root/var/kept/data" || return
    echo present >"$root/var/kept/data/both" || return
    says 'there is no repository' agent restore n2 --yes || return
    says 'default/photos: 1M, from the complete backup' agent restore n1 --yes || return

    start_node || return
    has_photos || return
    has_no_finding || return
    [ "$(cat "$root"/var/kept/data/{lost,both} | xargs)" = 'saved present' ] || return
    grep "$key" "$root/etc/cluster-os/node.yaml" || return
    says 'keep_daily' agent config show || return
    says n1 agent info || return
    succeeds
}

# The checks before have left the backups of several nodes with this name.
restores_the_last() {
    refuses 'several nodes had this name' agent restore n1 --yes &&
        agent restore n1 --yes --at 2999-01-01
}

keeps_a_surviving_volume() {
    replace_node || return
    mkdir -p "$photos" || return
    echo newer >"$photos/newer" || return
    restores_the_last || return
    start_node || return
    [ "$(ls "$photos")" = newer ] || return
    says 'default/photos: not restored' agent backup status || return
    agent restore --volume default/photos || return
    has_photos
}

is_restoring() { agent backup status | grep -q "running .*restoring $1: [1-9]"; }
interrupted_restore() {
    local large=$storage/pvc-5_default_large sum
    mkdir "$large" || return
    head -c 300M /dev/urandom >"$large/file" || return
    sum=$(md5sum <"$large/file") || return
    succeeds || return
    replace_node || return
    restores_the_last || return
    agent init || return
    stop_server || return
    ! agent backup scheduled || return
    says 'the restore of n1 waits' findings || return
    says 'is being restored' agent backup now || return
    serve || return

    # The limit of the rate keeps the download going until it is killed.
    tc qdisc add dev lo root tbf rate 200mbit burst 1m latency 1s || return
    setsid node-agent --root "$root" backup scheduled &
    within "$generous" is_restoring default/large || return
    kill -KILL -- -$! || return
    tc qdisc delete dev lo root || return
    [ ! -e "$large" ] || return
    agent backup scheduled || return
    [ "$(md5sum <"$large/file")" = "$sum" ] || return
    has_photos || return
    has_no_finding || return
    # This only frees the 300 MB. `cancelled_restore` restores the volume from its backup.
    truncate -s 1 "$large/file"
}

cancelled_restore() {
    replace_node || return
    restores_the_last || return
    agent init || return
    agent restore --cancel || return
    agent backup scheduled || return
    [ ! -e "$photos" ] || return
    says 'none is under way' agent restore --cancel || return
    agent restore --volume default/photos || return
    has_photos || return
    agent restore --volume default/large
}

append_only() {
    local before
    before=$(kinds 1_default_photos) || return
    serve --append-only || return
    succeeds || return
    has_kinds 1_default_photos "$before complete" || return
    serve
}

full_server() {
    local before
    before=$(kinds 1_default_photos) || return
    head -c 20M /dev/urandom >"$photos/large" || return
    serve --max-size 10000000 || return
    fails_with 'default/photos is not saved: the server of backup.to is full' || return
    has_kinds 1_default_photos "$before" || return
    rm "$photos/large" || return
    serve
}

damaged_repository() {
    local file
    cp -a server/n1/data data || return
    for file in server/n1/data/*/*; do truncate -s -1 "$file"; done
    # Without the time of the last check, the next run checks the repository at once.
    rm "$root/var/lib/cluster-os/backup.json"
    refuses 'the check has failed' agent backup now || return
    says "run 'restic check --read-data'" agent backup status || return
    says 'the check of the backups has failed' findings || return
    cp -a data server/n1/
}

lost_repository() {
    agent backup now
    rm -r server/n1 || return
    agent backup now || return
    says 'was gone at' findings
}

for name in first restores_a_deletion restores_twice restores_a_lost_node wrong_password misspelt_retention shows_no_secret plain_restic_restores \
    absent_server refused_login killed_run busy_volume volume_in_use missing_disk retention reinstall keeps_a_surviving_volume interrupted_restore \
    cancelled_restore append_only full_server damaged_repository lost_repository; do
    check "${name//_/-}" "$name"
done
summary
