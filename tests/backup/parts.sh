#!/usr/bin/env bash
# A restore is as small as the loss, its retries do not add up, and a sample proves it each week. It needs root.
#
#   LAB_BIN=DIR tests/backup/parts.sh
set -uo pipefail
# shellcheck source=tests/backup/node.sh
. "$(dirname "${BASH_SOURCE[0]}")/node.sh"
watch_restic

kept=$root/var/kept state=$root/var/lib/cluster-os/backup.json

# `shoot SIZE NAME...` adds a photo of random bytes for each NAME.
shoot() {
    local name
    mkdir -p "$photos"
    for name in "${@:2}"; do head -c "$1" /dev/urandom >"$photos/$name.jpg"; done
}
day() { date -u -d "$1 days ago" +%F; }
lo_bytes() { awk '$1 == "lo:" { print $2 }' /proc/net/dev; }
# `downloads_less_than MB COMMAND...` counts all that crosses the loopback interface.
downloads_less_than() {
    local before bytes
    before=$(lo_bytes)
    "${@:2}" || return
    bytes=$(($(lo_bytes) - before))
    echo "downloaded $bytes bytes"
    [ "$bytes" -lt $(($1 * 1000000)) ] || because "it has downloaded $bytes bytes"
}
leaves_nothing() { ! find "$root" -name .restoring -o -name '*.incomplete' | grep .; }
a_week_passes() { jq '.proved -= 7 * 86400' "$state" >earlier && cp earlier "$state"; }
proved() { agent backup status --json | jq -r .proved; }

# The last backup is from after the deletion, and the pod runs.
deleted_file() {
    local name='a [1]*?\ ü:.jpg'
    configure || return
    put "$photos/2026/may" other || return
    echo wedding >"$photos/2026/may/$name" || return
    chown -R 1000:1001 "$photos/2026" || return
    chmod 2750 "$photos/2026/may" || return
    night early || return
    describe "$photos/2026" | grep -v '^./may/file\|  ./may/file' >before || return
    says "default/photos/2026/may/$name" agent backup list default/photos || return
    [ "$(agent backup list default/photos/2026/may/file --json | jq -c '.files | map([.name, .type, .bytes])')" = \
        '[["default/photos/2026/may/file","file",6]]' ] || return

    rm -r "$photos/2026" || return
    night late || return
    mkdir -p pod || return
    mount --bind "$photos" pod || return
    agent restore --volume "default/photos/2026/may/$name" || return
    describe pod/2026 | diff before - || return
    has_contents "$photos" late || return
    leaves_nothing || return

    refuses 'a pod uses it' agent restore --volume default/photos/file || return
    agent restore --volume default/photos/2026/may --to "$root/rescued" || return
    has_contents "$root/rescued/may" other || return
    refuses 'exists; name another directory' agent restore --volume default/photos/2026/may --to "$root/rescued" || return
    refuses 'it is not in the complete backup' agent restore --volume default/photos/2027 || return
    umount pod
}

changed_file_and_directory() {
    configure || return
    put "$photos/album" early || return
    ln -s /nowhere "$photos/link" || return
    night early || return
    describe "$photos/album" >before || return
    put "$photos" late || return
    put "$photos/album" late || return
    put "$photos/album/new" new || return

    agent restore --volume default/photos/album/ || return
    describe "$photos/album" | diff before - || return
    has_contents "$photos" late || return
    has_contents "$storage"/.set-aside/album.*/new new || return

    agent restore --volume "$photos/file" || return
    has_contents "$photos" early || return
    ln -sfn / "$photos/link" || return
    agent restore --volume default/photos/link || return
    [ "$(readlink "$photos/link")" = /nowhere ] || return

    agent backup now || return
    says 'a restore has set files aside, which take room in /var/lib/rancher/k3s/storage/.set-aside/album.' findings || return
    rm -r "$storage/.set-aside" || return
    [ -z "$(findings)" ] || because "a finding stays: $(findings)"
}

# No backup has them, so the owner would lose them with the former files.
excluded_files_stay() {
    configure '  exclude: [default/photos/raw/2026, /data]' || return
    put "$photos/raw/2026" negative || return
    put "$kept/data" film || return
    put "$kept/opt" early || return
    mkdir "$root/data" || return
    mount --bind "$kept/data" "$root/data" || return
    night early || return
    put "$photos" late || return
    put "$kept/opt" late || return

    agent restore --volume default/photos || return
    agent restore --volume /var/kept || return
    has_contents "$photos" early || return
    has_contents "$kept/opt" early || return
    has_contents "$photos/raw/2026" negative || return
    has_contents "$root/data" film
}

# The backup is older than the exclusions, so it has former versions of those files.
excluded_later() {
    local films
    mkdir -p "$root/data" "$kept/data" || return
    mount --bind "$kept/data" "$root/data" || return
    configure || return
    put "$photos/films" saved || return
    put "$kept/data" saved || return
    night saved || return

    configure '  exclude: [default/photos/films, default/photos/file, /data]' || return
    for films in "$photos/films" "$root/data"; do
        put "$films" present || return
        put "$films/new" present || return
    done
    put "$photos" present || return
    agent restore --volume default/photos || return
    agent restore --volume /var/kept || return
    [ "$(cat "$photos/file" {"$photos/films","$root/data"}/{,new/}file | uniq)" = present ]
}

# The backup has only the tag.
files_of_a_cache_stay() {
    configure || return
    put "$photos/album" present || return
    echo 'Signature: 8a477f597d28d172789f06886806bc55' >"$photos/CACHEDIR.TAG"
    night tagged || return

    has "$(agent restore --volume default/photos)" 'has only a CACHEDIR.TAG' || return
    has_contents "$photos/album" present
}

emptied_directory() {
    configure || return
    put "$photos/album" photo || return
    mkdir "$photos/empty" || return
    night early || return
    rm "$photos/album/file" || return
    night late || return
    rmdir "$photos/empty" || return

    agent restore --volume default/photos/album || return
    has_contents "$photos/album" photo || return
    agent restore --volume default/photos/empty || return
    [ -d "$photos/empty" ]
}

missing_disk() {
    mkdir -p "$root/mnt" "$kept/mnt" || return
    mount --bind "$kept/mnt" "$root/mnt" || return
    mount_disk "$root/mnt/media" || return
    put "$root/mnt/media" film || return
    configure 'disks: {/mnt/media: {label: media}}' || return
    agent backup now || return
    umount "$root/mnt/media" || return

    refuses 'the disk of /mnt/media is missing' agent restore --volume /mnt/media || return
    refuses 'the disk of /mnt/media is missing' agent restore --volume /mnt/media/file
}

# The disk has room for the saved files, but not for a copy of each name, and then not for one of the present files.
little_room() {
    local name
    computer small 40m || return
    configure || return
    shoot 8M 0 || return
    for name in {1..9}; do ln "$photos/0.jpg" "$photos/$name.jpg" || return; done
    truncate -s 15M "$photos/image" || return
    succeeds || return
    describe "$photos" >before || return

    downloads_less_than 1 agent restore --volume default/photos || return
    describe "$photos" | diff before - || return
    [ "$photos/0.jpg" -ef "$photos/9.jpg" ] || return

    rm -r "$storage/.set-aside" || return
    head -c 15M /dev/urandom >"$photos/image" || return
    agent restore --volume default/photos || return
    describe "$photos" | diff before -
}

# A source within this one has its copies there while both are saved.
inner_copies() {
    configure || return
    put "$photos/album/.backing-up" copy || return
    night photo || return
    ! agent backup list default/photos | grep backing-up || return
    says 'from the complete backup' agent restore --volume default/photos
}

link_in_the_way() {
    configure || return
    put "$photos/album" photo || return
    succeeds || return
    put "$root/outside" foreign || return
    rm -r "$photos/album" || return
    ln -s "$root/outside" "$photos/album" || return

    refuses 'album is no directory now' agent restore --volume default/photos/album/file || return
    has_contents "$root/outside" foreign
}

# Of 100 MB, one has changed, also within a large file.
yesterday() {
    configure || return
    shoot 500k {1..120} || return
    head -c 40M /dev/urandom >"$photos/db" || return
    ln "$photos/1.jpg" "$photos/linked.jpg" || return
    clock "$(day 1) 02:00" || return
    succeeds || return
    describe "$photos" >before || return

    shoot 500k 2 new || return
    dd if=/dev/urandom of="$photos/db" bs=4k seek=5000 count=10 conv=notrunc || return
    # This file keeps its size and its time.
    touch -r "$photos/3.jpg" stamp || return
    dd if=/dev/urandom of="$photos/3.jpg" bs=4k count=1 conv=notrunc || return
    touch -r stamp "$photos/3.jpg" || return
    rm clock || return
    succeeds || return
    describe "$photos" >present || return

    # The chunk around the change has 1.5 MiB on average, and by chance up to 8.
    downloads_less_than $((2 + $(changed_chunks_mb))) agent restore --volume default/photos --at yesterday || return
    describe "$photos" | diff before - || return
    describe "$storage"/.set-aside/* | diff present - || return
    [ "$photos/1.jpg" -ef "$photos/linked.jpg" ]
}
# The size of the chunks of `db` that only the first backup has, rounded up.
changed_chunks_mb() {
    local id blob number=0
    for id in $(plain snapshots --json --path "$photos" | jq -r '.[].id'); do
        plain cat tree "$id:$photos" | jq -r '.nodes[] | select(.name == "db").content[]' | sort >"chunks-$number"
        number=$((number + 1))
    done
    for blob in $(comm -23 chunks-0 chunks-1); do plain cat blob "$blob"; done | wc -c | awk '{ print int($1 / 1e6) + 1 }'
}

changed_sparse_file() {
    local sum
    configure || return
    shoot 20M image || return
    truncate -s 200M "$photos/image.jpg" || return
    succeeds || return
    sum=$(md5sum <"$photos/image.jpg")
    dd if=/dev/urandom of="$photos/image.jpg" bs=1M seek=100 count=1 conv=notrunc || return

    downloads_less_than 1 agent restore --volume default/photos || return
    [ "$(md5sum <"$photos/image.jpg")" = "$sum" ] || return
    [ "$(du -m "$photos" | cut -f 1)" -lt 22 ] || because "it takes $(du -h "$photos")"
}

directory_of_a_dead_machine() {
    node=n2 configure || return
    put "$kept/data/wiki" page || return
    succeeds || return
    computer living || return
    configure || return
    put "$kept/data/mail" letter || return
    mkdir "$root/data" || return
    mount --bind "$kept/data" "$root/data" || return

    says /data/wiki/file agent backup list /data --from n2 || return
    agent restore --volume /data/wiki --from n2 || return
    has_contents "$root/data/wiki" page || return
    refuses 'has files of this node' agent restore --volume /var/kept --from n2 || return
    refuses --yes agent restore --volume /data --from n2 || return
    has_contents "$root/data/mail" letter || return

    agent restore --volume /data --from n2 --yes || return
    [ "$(ls -A "$root/data")" = wiki ] || return
    has_contents "$kept"/.set-aside/data.*/mail letter || return

    computer container || return
    configure || return
    agent restore --volume /data/wiki --from n2 || return
    has_contents "$root/data/wiki" page || return
    [ ! -e "$kept" ]
}

# Three nights share a damaged photo, and the disk has room for two copies of the volume.
damaged_nights() {
    local ago
    computer small 22m || return
    configure || return
    shoot 200k {1..40} || return
    clock "$(day 4)" || return
    succeeds || return
    describe "$photos" >before || return
    touch mark || return
    shoot 400k late || return
    for ago in 3 2 1; do
        clock "$(day $ago)" || return
        put "$photos/of-$ago" "$ago" || return
        agent backup now || return
    done
    find server/n1/data -type f -size +300k -newer mark -delete
    shoot 200k {1..40} late || return

    refuses 'cannot bring late.jpg' agent restore --volume default/photos || return
    for ago in 2 3; do
        refuses 'cannot bring late.jpg' agent restore --volume default/photos --at "$(day $ago)" || return
    done
    [ "$(find "$storage/.set-aside" -name '*.incomplete' | wc -l)" = 1 ] || return
    downloads_less_than 1 agent restore --volume default/photos --at "$(day 4)" || return
    describe "$photos" | diff before - || return
    leaves_nothing
}

# The two nights differ in the type of a name, and the stage has a hard link that the wanted night lacks.
another_date_after_a_break() {
    local to
    serve_sftp
    to=$sftp
    configure || return
    shoot 1M {1..30} || return
    put "$photos" same || return
    cp "$photos/file" "$photos/twin" || return
    echo file >"$photos/either" || return
    clock "$(day 1)" || return
    succeeds || return
    describe "$photos" >before || return
    rm "$photos/either" clock || return
    put "$photos/either" directory || return
    succeeds || return
    rm -r "${photos:?}"/* || return

    printf 'restore %s\n' '1 25000000' '99 50000' >breaks
    refuses 'the files so far stay in' agent restore --volume default/photos || return
    put "$(echo "$storage"/.restoring/*/*)" same || return
    ln -f "$storage"/.restoring/*/*/file "$(echo "$storage"/.restoring/*/*)/twin" || return

    : >starts
    echo 'restore 99 25000000' >breaks
    agent restore --volume default/photos --at yesterday || return
    [ "$(grep -cx restore starts)" = 1 ] || because 'the download has begun anew' || return
    describe "$photos" | diff before - || return
    [ ! "$photos/file" -ef "$photos/twin" ] || return
    leaves_nothing
}

cut_backups() {
    local said
    configure || return
    night whole || return
    shoot 400k wedding || return
    night cut || return
    night cut || return
    find server/n1/data -type f -size +300k -delete
    plain repair index || return
    plain repair snapshots --forget || return

    said=$(agent restore --volume default/photos) || return
    has "$said" 'has cut files of it short' || return
    agent restore --volume default/photos --at "$(sed -n 's/.*--at \([^ ]*\) takes.*/\1/p' <<<"$said")" || return
    has_contents "$photos" whole
}

weekly_proof() {
    local first
    configure || return
    says 'last proof   never' agent backup status || return
    shoot 400k old || return
    touch -d yesterday "$photos/old.jpg" || return
    succeeds || return
    says "last proof   $(day 0)" agent backup status || return
    : >starts
    succeeds || return
    ! grep -x restore starts || return

    # On tmpfs, a write to a page that was read first changes no time, as if the disk had flipped the bit.
    a_week_passes || return
    first=$(proved)
    python3 -c 'import mmap, os, sys; mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 0)[5000] ^= 1' "$photos/old.jpg" || return
    agent backup now || return
    says 'default/photos: old.jpg differs from its backup' findings || return

    agent restore --volume default/photos/old.jpg || return
    succeeds || return
    [ "$(proved)" -gt "$first" ] || return

    a_week_passes || return
    flip_a_bit || return
    agent backup now || return
    says 'the restore of a sample has failed: default/photos: its backup cannot bring old.jpg' findings || return
    [ ! -e "$root/var/lib/cluster-os/backup/sample" ]
}

little_memory() {
    configure || return
    shoot 1M {1..8} || return
    night photo || return
    rm "$photos"/*.jpg || return

    # The limit of the rate keeps restic from ending first.
    mkdir -p slow || return
    printf '#!/bin/sh\ncat /proc/self/oom_score_adj >%s\nexec %s --limit-download 1000 "$@"\n' "$work/score" \
        "$(command -v restic)" >slow/restic || return
    chmod +x slow/restic || return
    sed 's/^MemAvailable:.*/MemAvailable: 50000 kB/' /proc/meminfo >meminfo || return
    PATH=$work/slow:$PATH refuses 'lack of memory; nothing is changed' \
        unshare --mount sh -ec 'mount --bind meminfo /proc/meminfo; exec "$@"' - \
        node-agent --root "$root" restore --volume default/photos || return
    [ "$(cat score)" = 1000 ] || return
    [ "$(ls "$photos")" = file ] || return

    agent restore --volume default/photos || return
    [ -s "$photos/8.jpg" ]
}

# `limited COMMAND...` becomes COMMAND in a container whose memory cgroup is $cgroup.
limited() {
    # shellcheck disable=SC2016 # the inner shell expands them
    exec unshare --mount sh -ec 'echo $$ >"$0/cgroup.procs"; mount --bind "$0" /sys/fs/cgroup/memory; exec "$@"' "$cgroup" "$@"
}

# The OOM killer would take the pod, which is larger than restic. The files count as memory, because they are on a tmpfs.
pod_near_the_limit() {
    local pod
    configure || return
    shoot 10M {1..20} || return
    succeeds || return
    rm "$photos"/*.jpg || return

    echo 400M >"$cgroup/memory.limit_in_bytes" || return
    limited choom -n 1000 -- python3 -c 'import signal; kept = b"x" * (250 << 20); print(flush=True); signal.pause()' >ready &
    pod=$!
    within "$generous" test -s ready || return
    (limited node-agent --root "$root" restore --volume default/photos) 2>said || true
    grep -x 'oom_kill 0' "$cgroup/memory.oom_control" || because 'the OOM killer has run' || return
    has "$(<said)" 'less than 64 MiB of memory are left' || return

    end_jobs "$pod"
    (limited node-agent --root "$root" restore --volume default/photos) || return
    [ -s "$photos/20.jpg" ]
}

scenes deleted_file changed_file_and_directory excluded_files_stay excluded_later files_of_a_cache_stay emptied_directory \
    missing_disk little_room inner_copies link_in_the_way yesterday changed_sparse_file directory_of_a_dead_machine damaged_nights \
    another_date_after_a_break cut_backups weekly_proof little_memory
# With cgroup v2, a cgroup that has processes cannot give a limit to a child.
cgroup=/sys/fs/cgroup/memory$(sed -n 's/^[0-9]*:memory://p' /proc/self/cgroup)/restore-${work##*.}
if [ -e "${cgroup%/*}/memory.limit_in_bytes" ] && mkdir "$cgroup"; then
    scenes pod_near_the_limit
    rmdir "$cgroup"
fi
summary
