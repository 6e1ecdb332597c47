#!/usr/bin/env bash
# Makes backups of a node's directory with Debian's restic and its REST server, breaks both, and restores. It needs root.
#
#   LAB_BIN=DIR tests/backup/run.sh      CHECKS selects checks; each needs only the check `first`
set -uo pipefail
here=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")
if [ "${1:-}" != inside ]; then
    programs=$("$here/programs.sh") || exit
    PATH=$(readlink -f "$LAB_BIN"):$programs:$PATH exec unshare --net --pid --fork --kill-child --mount-proc "$0" inside
fi
# shellcheck source=tests/kit/check.sh
. "$here/../kit/check.sh"

ip link set lo up
work=$(mktemp -d) && mount -t tmpfs none "$work" || exit 70
trap 'cd / && umount -l "$work" && rmdir "$work"' EXIT
cd "$work" || exit 70

root=$work/root storage=$work/root/var/lib/rancher/k3s/storage
photos=$storage/pvc-1_default_photos
password='a password: #1' to=rest:http://owner:server-secret@127.0.0.1:8000
key=AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=

agent() { node-agent --root "$root" "$@"; }
plain() { RESTIC_PASSWORD=$password RESTIC_REPOSITORY=$to/n1 restic --no-cache "$@"; }

# `configure [LINE...]` writes node.yaml. The lines follow those of `backup:`.
configure() {
    mkdir -p "$root/etc/cluster-os"
    printf '%s\n' "cluster: {auth_key: $key}" 'discovery: {node_name: n1, advertise: 10.0.0.1}' 'backup:' "  to: $to" \
        "  password: '$password'" "$@" >"$root/etc/cluster-os/node.yaml"
    agent init
}

# `serve [OPTION...]` replaces the server.
serve() {
    stop_server
    restic-rest-server --no-auth --path server --listen 127.0.0.1:8000 "$@" >server.log 2>&1 &
    server=$!
    within 30 bash -c ': </dev/tcp/127.0.0.1/8000' 2>/dev/null
}
stop_server() { [ -z "${server:-}" ] || { kill "$server" && wait "$server"; server=; }; }

# `says TEXT COMMAND...` passes if COMMAND prints TEXT, whatever its status.
says() {
    local said
    said=$("${@:2}" 2>&1)
    [[ $said == *"$1"* ]] || because "${*:2} does not say '$1': $said"
}

# `fails_with TEXT` passes if a backup fails, and if both the command and the finding have TEXT.
fails_with() {
    local said
    ! said=$(agent backup now 2>&1) && [[ $said == *"$1"* ]] || because "the backup says: $said" || return
    says "$1" findings
}
findings() { agent backup status --json | jq -r '.findings[].text'; }
has_no_finding() { [ -z "$(findings)" ] || because "a finding stays: $(findings)"; }
succeeds() { agent backup now && has_no_finding; }

# `kinds NAME` prints the kinds of the backups of a volume, the oldest first.
kinds() { agent backup list --json | jq -r --arg name "$1" '[.backups[] | select(.path | endswith($name)).kind] | join(" ")'; }
has_kinds() { [ "$(kinds "$1")" = "$2" ] || because "$1 has the backups: $(kinds "$1")"; }
described() { (cd "$1" && find . -printf '%p %y %m %U:%G %T@ %l\n' -type f -exec md5sum {} + | sort); }

first() {
    mkdir -p "$photos/album" && head -c 1M /dev/urandom >"$photos/album/a b.jpg" && ln -s album "$photos/link" &&
        chown -R 1000:1001 "$photos" && chmod 2777 "$photos" && described "$photos" >photos.txt || return
    CLUSTER_AUTH_KEY=$key NODE_NAME=n1 NODE_ADVERTISE=10.0.0.1 agent init || return
    says 'no backup of its volumes (default/photos); have the host save' findings || return

    serve && configure && says 'outside of this house' agent backup now && has_no_finding
}

restores_a_deletion() {
    rm -r "$photos/album" && echo new >"$photos/new" || return
    says 'from the complete backup' agent restore --volume default/photos || return
    described "$photos" | diff photos.txt - && grep -x new "$storage"/.set-aside/*/new
}

wrong_password() {
    password=another configure && fails_with 'backup.password is not that of the repository' && configure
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

is_saving() { agent backup status | grep -q "running .*saving $1: [1-9]"; }
killed_run() {
    local large=$storage/pvc-2_default_large
    mkdir "$large" && truncate -s 1T "$large/zeros" || return
    setsid node-agent --root "$root" backup now &
    within 120 is_saving default/large || because "the status shows no progress" || return
    ! grep -a -e "$password" -e server-secret /proc/[0-9]*/cmdline || because 'the list of processes has a secret' || return

    kill -KILL -- -$! && within 30 says 'it was interrupted' findings || return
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
    succeeds && has_kinds _db 'complete live complete' && rm -r "$busy"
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
    fails_with 'the disk of /mnt/media is missing' && has_kinds /mnt/media complete && configure
}

# The volume has three old backups and one of an earlier identity, and is then emptied.
retention() {
    local id day old=$storage/pvc-4_default_old
    id=$(agent info --json | jq -r .node_id) && mkdir "$old" && echo old >"$old/file" || return
    for day in 27 28 29; do plain backup --time "2020-12-$day 02:00:00" --tag "node=$id,complete" "$old" || return; done
    plain backup --time '2020-12-01 02:00:00' --tag node=former,complete "$old" && rm "$old/file" || return

    configure '  keep_daily: 1' '  keep_weekly: 0' '  keep_monthly: 0' && succeeds && succeeds || return
    has_kinds _old 'complete complete empty' && says 2020-12-29 agent restore --volume default/old && rm -r "$old" && configure
}

new_disk() {
    rm -r "${root:?}"/{var,etc,run} && configure && mkdir -p "$storage/pvc-9_default_photos" && succeeds || return
    agent restore --volume default/photos && described "$storage/pvc-9_default_photos" | diff photos.txt - &&
        mv "$storage/pvc-9_default_photos" "$photos"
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
    agent backup now
    says 'the check of the backups has failed' findings && cp -a data server/n1/
}

lost_repository() { agent backup now; rm -r server/n1 && agent backup now && says 'was gone at' findings; }

for name in first restores_a_deletion wrong_password shows_no_secret plain_restic_restores absent_server killed_run \
    busy_volume volume_in_use missing_disk retention new_disk append_only full_server damaged_repository lost_repository; do
    check "${name//_/-}" "$name"
done
summary
