#!/usr/bin/env bash
# Backs a node up to S3 (SeaweedFS, from conda-forge), to SFTP (dropbear) and to a directory, and restores it. It needs root.
#
#   LAB_BIN=DIR tests/backup/places.sh
set -uo pipefail
if [ "${1:-}" != inside ]; then
    SEAWEEDFS=${CARGO_TARGET_DIR:-$(readlink -f "$(dirname "$0")/../..")/target}/seaweedfs
    [ -e "$SEAWEEDFS/bin/weed" ] || micromamba create --yes --quiet --root-prefix "$SEAWEEDFS.cache" --prefix "$SEAWEEDFS" \
        --override-channels --channel conda-forge seaweedfs || exit
    export SEAWEEDFS
fi
# shellcheck source=tests/backup/node.sh
. "$(dirname "${BASH_SOURCE[0]}")/node.sh"

new_node() {
    rm -rf "$root" || return
    mkdir -p "$photos" || return
    head -c 1M /dev/urandom >"$photos/a.jpg" || return
    describe "$photos" >photos.txt
}

restores_a_deletion() {
    succeeds || return
    rm "$photos/a.jpg" || return
    agent restore --volume default/photos || return
    describe "$photos" | diff photos.txt -
}

await_port() { within "$generous" bash -c ": </dev/tcp/127.0.0.1/$1" 2>/dev/null; }

s3() {
    local to=s3:http://127.0.0.1:8333/bucket
    echo '{"identities": [{"name": "a", "credentials": [{"accessKey": "id", "secretKey": "s3-secret"}], "actions": ["Admin"]}]}' >s3.json
    mkdir s3 &&
        "$SEAWEEDFS/bin/weed" server -dir=s3 -ip=127.0.0.1 -s3 -s3.config=s3.json -master.volumeSizeLimitMB=16 >s3.log 2>&1 &
    await_port 8333 || return
    "$SEAWEEDFS/bin/weed" shell -master=127.0.0.1:9333 <<<'s3.bucket.create -name bucket' || return
    new_node || return
    configure '  env: {AWS_ACCESS_KEY_ID: id, AWS_SECRET_ACCESS_KEY: another}' || return
    fails_with 'signature' || return
    configure '  env: {AWS_ACCESS_KEY_ID: id, AWS_SECRET_ACCESS_KEY: s3-secret}' || return
    restores_a_deletion
}

authorize() { agent backup status --json | jq -er .ssh_key >>home/.ssh/authorized_keys; }
# `serve_ssh NAME` starts a server with a banner, and with a new host key.
serve_ssh() {
    dropbearkey -t ed25519 -f "host-key-$1" || return
    dropbear -F -E -s -b banner -r "host-key-$1" -P dropbear.pid -p 127.0.0.1:2222 2>dropbear.log &
    ssh_server=$!
    await_port 2222
}
sftp() {
    local to=sftp://root@127.0.0.1:2222/backups
    # Only this mount namespace has the other home.
    install -d -m 700 home home/.ssh || return
    echo "root:x:0:0::$work/home:/bin/sh" >passwd || return
    mount --bind passwd /etc/passwd || return
    echo 'Authorized use only, or else: 401 Unauthorized, and connection refused.' >banner || return
    serve_ssh first || return
    new_node || return
    configure || return
    fails_with "refuses this node's SSH key" || return
    authorize || return
    restores_a_deletion || return

    # A new node has a new key.
    replace_node || return
    authorize || return
    agent restore n1 --yes || return
    start_node || return
    describe "$photos" | diff photos.txt - || return
    succeeds || return
    says "$photos" agent backup restic snapshots --tag complete || return

    # This old backup expires. Without its state, the next run checks the repository, and prunes it.
    head -c 5M /dev/urandom >"$photos/dump" || return
    agent backup restic backup --time '2020-12-01 02:00:00' --tag "node=$(node_id),complete" "$photos" || return
    rm "$photos/dump" "$root/var/lib/cluster-os/backup.json" || return
    configure '  keep_daily: 1' '  keep_weekly: 0' '  keep_monthly: 0' || return
    succeeds || return
    [ "$(du -sm "$work/home/backups" | cut -f 1)" -lt 5 ] || because 'nothing is pruned' || return

    end_jobs "$ssh_server" || return
    serve_ssh second || return
    fails_with 'another SSH host key' || return
    eval "$(findings | grep -o 'rm /[^ ;]*')" || return
    succeeds
}

directory() {
    local to=$work/disk
    new_node || return
    configure || return
    fails_with 'does not exist' || return
    mount_disk disk || return
    restores_a_deletion
}

for name in s3 sftp directory; do check "$name" "$name"; done
summary
