#!/usr/bin/env bash
# Data that a backup does not protect is a finding, and harmless events fail no backup. It needs root.
#
#   LAB_BIN=DIR tests/backup/omissions.sh
set -uo pipefail
# shellcheck source=tests/backup/node.sh
. "$(dirname "${BASH_SOURCE[0]}")/node.sh"

is_saved() { plain find --no-lock --json "$1" | grep -q '"path"' || because "no backup has $1"; }

# A Debian host has no /var/kept.
disk_on_data() {
    mkdir -p "$root/var/kept/data" || return
    mount_disk "$root/data" || return
    touch "$root/data/wedding.jpg" || return
    mount_disk "$root/srv" || return
    touch "$root/srv/mounted-by-hand" || return
    mount_disk "$root/mnt/media" || return
    touch "$root/mnt/media/film" || return
    mount_disk "$root/var/lib/app" || return
    touch "$root/var/lib/app/rows" || return
    mount_disk "$root/opt/share" || return
    configure 'disks: {/data: {label: data}, /mnt/media: {label: media}, /var/lib/app: {label: app}}' || return

    agent backup now || return
    is_saved wedding.jpg || return
    is_saved mounted-by-hand || return
    is_saved film || return
    is_saved rows || return
    says 'no backup has /opt/share' findings
}

# `pod [ro:]PATH...` starts a container that has these paths mounted. Its process is $pod.
pod() {
    local box
    box=$(mktemp -d "$work/box.XXXX") || return
    # shellcheck disable=SC2016 # the inner shell expands them
    unshare --mount bash -ec 'mount --bind "$0" "$0"; cd "$0"; mkdir old usr proc
        mount --rbind /usr usr; ln -s usr/{bin,lib,lib64} .; mount -t proc proc proc
        for path; do
            if [ -d "${path#ro:}" ]; then point=$(mktemp -d v.XXXX); else point=$(mktemp v.XXXX); fi
            mount --rbind "${path#ro:}" "$point"
            [[ $path != ro:* ]] || mount -o remount,bind,ro "$point"
        done
        pivot_root . old; umount --lazy /old; touch /up; exec sleep 1d' "$box" "$@" &
    pod=$!
    within "$generous" test -e "$box/up"
}
is_not_saved() { ! is_saved "$1" >/dev/null 2>&1 || because "a backup has $1"; }
has_sources() {
    local saved
    saved=$(agent backup status --json | jq -r '.sources[1:] | join(" ")') || return
    [ "${saved//$root/}" = "$1" ] || because "the sources are: $saved"
}

host_paths() {
    local app=$root/var/lib/app pod
    put "$app/db" rows || return
    put "$root/srv/wiki" page || return
    mount_disk "$root/srv/read-only/disk" || return
    mount_disk "$root/var/lib/another-disk" || return
    put "$root/var/log/pods" line || return
    put "$root/var/volumes/pvc-2_default_db/part" rows || return
    echo rows >"$root/var/lib/single.db" || return
    configure || return
    pod "$app/db" "$app" "$root/srv/wiki/file" "ro:$root/srv/read-only" "$root/var/log/pods" "$root/var/lib" \
        "$root/var/volumes/pvc-2_default_db/part" "$root/var/lib/single.db" || return
    agent backup now || return
    has_sources 'default/db /srv/wiki /var/lib/app' || return
    says 'no backup has /var/lib/single.db' findings || return

    end_jobs "$pod" || return
    put "$app/db" later || return
    agent backup now || return
    restore_onto second || return
    has_contents "$app/db" later || return
    has_sources 'default/db /srv/wiki /var/lib/app'
}

excluded() {
    local cache=$photos/thumbnails writer
    mkdir -p "$root"/{data,var/kept/data} || return
    mount --bind "$root/var/kept/data" "$root/data" || return
    mount_disk "$root/mnt/media" || return
    mkdir -p "$root/data/films [4k]" "$root/data/films 4" "$cache" "$photos"/{tmp,untagged} "$storage/pvc-2_default_metrics" || return
    touch "$root/data/films [4k]/no-1" "$cache/no-2" "$photos/tmp/no-3" "$storage/pvc-2_default_metrics/no-4" \
        "$root/mnt/media/no-5" "$root/data/films 4/yes-1" "$photos"/untagged/{yes-2,CACHEDIR.TAG} || return
    echo 'Signature: 8a477f597d28d172789f06886806bc55' >"$cache/CACHEDIR.TAG" || return
    configure "  exclude: ['/data/films [4k]', default/metrics, default/photos/tmp, /mnt/media]" \
        'disks: {/mnt/media: {label: media}}' || return

    while sleep 0.05; do mktemp -p "$cache" && mktemp -p "$photos/tmp"; done >/dev/null &
    writer=$!
    succeeds || return
    end_jobs "$writer"
    has_kinds _photos complete || return
    is_not_saved 'no-*' || return
    is_saved yes-1 || return
    is_saved yes-2 || return
    says 'default/metrics, by backup.exclude' agent backup status || return
    says '_photos/thumbnails, by its CACHEDIR.TAG' agent backup status
}

no_second_copy() {
    mkdir -p "$root"/{var/kept,root,opt/cni/bin} || return
    touch "$root/root/.ash_history" "$root/opt/cni/bin/bridge" || return
    CLUSTER_AUTH_KEY=$key NODE_ADVERTISE=10.0.0.1 agent init || return
    has_no_finding || return

    put "$root/home/me" notes || return
    put "$root/var/lib/app" rows || return
    pod "$root/var/lib/app" || return
    says 'no backup of its data (/home, /var/lib/app)' findings
}

upload_limit() {
    local began=$SECONDS
    mkdir -p "$photos" || return
    head -c 4M /dev/urandom >"$photos/film" || return
    configure '  upload_limit: 8Mbit' || return
    succeeds || return
    # restic sends the bytes of the first second at once.
    [ $((SECONDS - began)) -ge 3 ] || because "4 MB took $((SECONDS - began)) s"
}

# The file is read-only, as a Secret of Kubernetes is.
mounted_node_yaml() {
    local file=$root/etc/cluster-os/node.yaml
    configure '  keep_daily: 9' || return
    night one || return
    computer second || return
    replace_node || return
    cp "$file" of-the-host.yaml || return
    mount --bind -o ro of-the-host.yaml "$file" || return
    agent restore n1 --yes || return
    start_node || return
    has_contents "$photos" one || return

    echo 'firewall: {allow: [443]}' >>of-the-host.yaml || return
    agent init || return
    says n1 agent info || return
    says keep_daily agent config show || return
    says firewall.allow agent config show || return
    night two || return
    says keep_daily plain dump latest --path "$root/var/lib/cluster-os/backup/settings" \
        "$root/var/lib/cluster-os/backup/settings/node.yaml"
}

linked_node_yaml() {
    local file=$root/etc/cluster-os/node.yaml
    configure || return
    night one || return
    computer second || return
    replace_node || return
    mv "$file" linked.yaml || return
    ln -s "$work/linked.yaml" "$file" || return
    agent restore n1 --yes || return
    NODE_ALERT_AFTER=10m start_node || return
    has_contents "$photos" one || return
    [ -L "$file" ] || because 'the link is replaced' || return

    rm linked.yaml || return
    refuses 'a link to a file that does not exist' agent init
}

new_container() {
    local file=$root/etc/cluster-os/node.yaml
    NODE_ALERT_AFTER=17m configure '# mine' || return
    grep -q 17m "$file" || return
    NODE_ALERT_AFTER=17m agent init || return
    rm -r "${root:?}/etc" || return

    agent init || return
    grep -q '# mine' "$file" || return
    ! grep 17m "$file" || return
    night one
}

# `in_k3s_container COMMAND [WRAPPER...]` runs COMMAND behind the entrypoint of the image with k3s, on a new layer. $root
# is the volume, the owner has mounted `own` on /srv and below /mnt, and the image has a directory of a user.
in_k3s_container() {
    local layer
    layer=$(mktemp -d "$work/layer.XXXX") || return
    cp "$here/../../images/keep-directories" "$layer" || return
    install -d -o 7 -g 8 -m 750 "$layer/data" "$layer/data/app" || return
    # shellcheck disable=SC2016 # the inner shell expands them
    unshare --mount bash -ec 'mount --bind "$0" "$0"; cd "$0"; mkdir -p old usr proc dev run var srv "mnt/a share"
        mount --rbind /usr usr; ln -s usr/{bin,lib,lib64} .; mount -t proc proc proc; touch dev/null
        mount --bind "$1" var; mount --bind ../own srv; mount --bind ../own "mnt/a share"
        pivot_root . old; umount --lazy /old; exec "${@:3}" /keep-directories bash -ec "$2"' "$layer" "$root" "$@"
}

kept_directories() {
    put own mine || return
    in_k3s_container 'touch /{data,home,mnt,opt}/one' || return
    in_k3s_container 'cat /{data,home,mnt,opt}/one /srv/file "/mnt/a share/file"' || return
    says '7:8:750 7:8:750' in_k3s_container 'stat -c %u:%g:%a /data /data/app | xargs' || return
    says 'warning: /mnt is not on the volume' \
        in_k3s_container 'cat /{data,home,opt}/one /srv/file "/mnt/a share/file"' setpriv --bounding-set=-sys_admin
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

    unprivileged_backup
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

scenes host_paths excluded no_second_copy upload_limit mounted_node_yaml linked_node_yaml new_container
scenes kept_directories disk_on_data mount_in_a_volume volume_elsewhere unmounted_volumes unmounted_destination deleted_files temporary_files \
    placeholder password_of_the_server other_restic full_repository
summary
