#!/usr/bin/env bash
# Damage to a source, a repository, a connection or the node's disk costs only what is damaged. It needs root.
#
#   LAB_BIN=DIR tests/backup/damage.sh
set -uo pipefail
# shellcheck source=tests/backup/node.sh
. "$(dirname "${BASH_SOURCE[0]}")/node.sh"
watch_restic
serve_sftp

# `add_photos SIZE NAME...` adds a photo of random bytes for each NAME.
add_photos() {
    local name
    mkdir -p "$photos"
    for name in "${@:2}"; do head -c "$1" /dev/urandom >"$photos/$name.jpg"; done
}
# `has_photo_count DIRECTORY COUNT` checks that exactly COUNT photos are below DIRECTORY.
has_photo_count() {
    [ "$(find "$1" -name '*.jpg' | wc -l)" = "$2" ] || because "$1 has: $(find "$1" -name '*.jpg' -printf '%f ')"
}

# `without CAPABILITIES ARGUMENT...` runs node-agent without these capabilities.
without() { setpriv --bounding-set="$1" node-agent --root "$root" "${@:2}" </dev/null; }
# Prints the id after the last `--at` in the advice on its input.
named_id() { grep -oE -e '--at [0-9a-f]{8}' | tail -n 1 | cut -c 6-; }
keep_one_day() { configure '  keep_daily: 1' '  keep_weekly: 0' '  keep_monthly: 0'; }
set_xattr() { python3 -c 'import os, sys; os.setxattr(sys.argv[1], sys.argv[2], b"value")' "$@"; }
xattrs() { python3 -c 'import os, sys; print(*os.listxattr(sys.argv[1]))' "$1"; }

failing_disk() {
    local day id
    configure || return
    add_photos 20k old || return
    clock '9 days ago' || return
    succeeds || return
    touch "$photos/unreadable" || return
    chmod 0 "$photos/unreadable" || return
    for day in 8 7; do
        add_photos 20k "wedding-$day" || return
        clock "$day days ago" || return
        refuses 'default/photos is not saved' without -dac_override,-dac_read_search backup now || return
    done

    rm "$photos"/* clock
    id=$(agent restore --volume default/photos | named_id) || because 'the restore names no later backup' || return
    has_photo_count "$photos" 1 || return
    succeeds || return
    has_kinds _photos 'complete partial partial complete' || return

    says 'from the partial backup' agent restore --volume default/photos --at "$id" || return
    has_photo_count "$photos" 3 || return
    refuses 'that backup is of default/photos' agent restore --volume default/db --at "$id" || return
    refuses 'no backup has the id 20260301' agent restore --volume default/photos --at 20260301 || return

    restore_onto new --at "$id" || return
    has_photo_count "$photos" 3
}

# `copy_to_new REPOSITORY` copies its new snapshots to the destination server/new.
copy_to_new() { to=$to/new RESTIC_FROM_PASSWORD=$password plain copy --from-repo "$1"; }

moved_and_repaired_history() {
    local to=$to
    mkdir server/new || return
    cp -r server/n2 server/new/n1 || return

    configure || return
    add_photos 400k first || return
    clock '9 days ago' || return
    succeeds || return
    # restic copies snapshots in any order, so a single copy could put both photos into the pack that is lost.
    copy_to_new "$to/n1" || return
    add_photos 20k wedding || return
    clock '8 days ago' || return
    succeeds || return
    copy_to_new "$to/n1" || return

    to+=/new
    find server/new/n1/data -type f -size +300k -delete
    plain repair index || return
    plain repair snapshots --forget || return

    rm "$photos/wedding.jpg" clock
    configure || return
    succeeds || return
    agent restore --volume default/photos --at "$(date -u -d '8 days ago' +%F)" || return
    [ -s "$photos/wedding.jpg" ]
}

flipped_bit() {
    local lost kept
    configure 'roles: {k3s: true}' || return
    add_photos 100k {1..8} || return
    succeeds || return
    flip_a_bit || return
    # A restore would take the lost part from an unchanged photo.
    (cd "$photos" && md5sum ./*.jpg) >sums || return
    add_photos 100k {1..8} || return

    refuses "the other files are in $storage/.set-aside/" agent restore --volume default/photos || return
    [ "$(cd "$storage"/.set-aside/*.incomplete && md5sum --check "$work/sums" | grep -c OK)" = 7 ] || return
    has_photo_count "$photos" 8 || return

    ! restore_onto new || return
    kept=$(echo "$storage"/.set-aside/*.incomplete)
    # The photo that the first computer has, and that the incomplete restore lacks.
    lost=$(comm -23 <(ls "computers/first${photos#"$root"}") <(ls "$kept"))
    says "cannot bring $lost (" findings || return
    says "the other files are in $kept" findings || return
    [ ! -e "$photos" ] || because 'a pod could start on the incomplete volume' || return

    mv "$kept" "$photos"
    agent backup scheduled || return
    [ "$(agent backup status --json | jq -r .restore.stage)" = cluster ] || because "$(agent backup status)" || return
    has_photo_count "$photos" 7
}

repaired_volume() {
    configure || return
    add_photos 400k cut || return
    succeeds || return
    add_photos 20k sound || return
    succeeds || return

    cut_volume_waits_for_the_owner
}

copy_to_n2() { node=n2 RESTIC_FROM_PASSWORD=$password plain copy --from-repo "$to/n1"; }

# After a copy and a repair, the backup is listed as partial.
copied_and_repaired_volume() {
    configure || return
    add_photos 400k cut || return
    succeeds || return
    # A single copy could put both photos into one pack.
    copy_to_n2 || return
    add_photos 20k sound || return
    succeeds || return
    copy_to_n2 || return
    rm -r server/n1 || return
    mv server/n2 server/n1 || return

    cut_volume_waits_for_the_owner
}

# Loses the pack of the large photo, repairs the repository, and restores the node.
cut_volume_waits_for_the_owner() {
    find server/n1/data -type f -size +300k -delete
    plain repair index || return
    plain repair snapshots --forget || return

    ! restore_onto new || return
    says 'has cut files of its backup short' findings || return
    [ ! -e "$photos" ] || because 'a pod could start on the incomplete volume' || return

    says 'has cut files of it short' agent restore --volume default/photos || return
    agent backup scheduled || return
    has_no_finding || return
    [ -s "$photos/sound.jpg" ]
}

many_missing_files() {
    configure || return
    add_photos 1k sound || return
    succeeds || return
    add_photos 40k {1..12} || return
    succeeds || return
    find server/n1/data -type f -size +300k -delete
    rm "$photos"/* || return

    refuses 'and 2 more' agent restore --volume default/photos || return
    [ "$(wc -l <"$(echo "$storage"/.set-aside/*.missing)")" = 12 ] || return
    has_photo_count "$storage/.set-aside" 1
}

# node.yaml is the only file of the second run that the first has not saved.
damaged_settings() {
    configure || return
    put "$photos" early || return
    succeeds || return
    put "$photos" late || return
    succeeds || return
    touch mark || return
    configure '  keep_daily: 9' || return
    succeeds || return
    # Removes the smallest pack of the last run, which has node.yaml.
    find server/n1/data -type f -newer mark -printf '%s %p\n' | sort -n | head -n 1 | cut -d ' ' -f 2 | xargs rm

    computer new || return
    replace_node || return
    says 'taking earlier ones' agent restore n1 --yes || return
    start_node || return
    has_contents "$photos" late || return

    plain repair index || return
    plain repair snapshots --forget || return
    computer last || return
    replace_node || return
    says 'has cut them short' agent restore n1 --yes
}

empty_snapshot_files() {
    local claim
    for claim in a b c; do put "$storage/pvc-2_default_$claim" rows; done
    configure || return
    put "$photos" early || return
    succeeds || return
    touch mark || return
    for claim in a b c; do put "$storage/pvc-2_default_$claim" more; done
    put "$photos" late || return
    succeeds || return
    find server/n1/snapshots -type f -newer mark -exec truncate -s 0 {} +

    computer new || return
    replace_node || return
    says "5 of the repository's snapshots cannot be read" agent restore n1 --yes || return
    start_node || return
    has_contents "$photos" early
}

# If its index has lost files, restic reads them again, and reports each as an error.
lost_index() {
    configure || return
    put "$photos" photo || return
    succeeds || return
    rm server/n1/index/* || return
    agent backup now || return
    has_kinds _photos 'complete complete' || return
    restore_onto new || return
    has_contents "$photos" photo
}

# The first connection breaks off, but its SSH client exits with 0, so restic does not see that the connection is dead.
# The clients of the later ones exit with 1.
broken_connections() {
    local to=$sftp
    configure || return
    add_photos 1M {1..80} || return
    succeeds || return
    computer new || return
    replace_node || return
    agent restore n1 --yes || return

    : >starts
    # Each line of `breaks` has the command of restic, the number of connections that break, the bytes after which each
    # breaks, and the exit status.
    printf 'restore %s\n' '1 24000000 0' '99 24000000' >breaks
    start_node || return
    diff -r "$photos" "computers/first${photos#"$root"}" || return
    [ "$(grep -cx restore starts)" -gt 3 ] || because "restic was started for: $(xargs <starts)"
}

# After the first connection, none lasts long enough to bring anything.
download_that_goes_on() {
    local to=$sftp db=$storage/pvc-2_default_db said fetched
    configure || return
    add_photos 1M {1..40} || return
    put "$db" row || return
    succeeds || return
    rm "$photos"/* || return

    printf 'restore %s\n' '1 25000000' '99 50000' >breaks
    ! said=$(agent restore --volume default/photos 2>&1) || return
    has "$said" 'the files so far stay in' || return
    fetched=$(find "$storage/.restoring" -name '*.jpg' | wc -l)
    rm breaks

    agent backup now || return
    agent restore --volume default/db || return
    says 'a restore has not ended' findings || return
    has_photo_count "$storage/.restoring" "$fetched" || return

    : >starts
    echo 'restore 99 38000000' >breaks
    agent restore --volume default/photos --at "$(named_id <<<"$said")" || return
    has_photo_count "$photos" 40 || return
    [ "$(grep -cx restore starts)" = 1 ] || because 'the download has begun anew' || return
    ! findings | grep 'a restore has not ended'
}

sparse_file_and_a_break() {
    local to=$sftp sum
    computer small 90m || return
    configure || return
    add_photos 24M image || return
    truncate -s 200M "$photos/image.jpg" || return
    succeeds || return
    sum=$(md5sum <"$photos/image.jpg")
    rm "$photos/image.jpg" || return

    echo 'restore 1 20000000' >breaks
    agent restore --volume default/photos || return
    [ "$(md5sum <"$photos/image.jpg")" = "$sum" ] || return
    [ "$(du -m "$photos" | cut -f 1)" -lt 40 ] || because "it takes $(du -h "$photos")"
}

refused_attribute() {
    configure || return
    put "$photos" photo || return
    set_xattr "$photos/file" trusted.mark || return
    succeeds || return
    rm "$photos/file" || return

    says 'warning: its disk has refused attributes of file' without -sys_admin restore --volume default/photos || return
    has_contents "$photos" photo
}

attributes_of_a_disk() {
    local media=$root/mnt/media
    mount_disk "$media" || return
    put "$media" film || return
    set_xattr "$media" trusted.mark || return
    configure '  disks: [/mnt/media]' || return
    succeeds || return

    umount "$media" || return
    mount_disk "$media" || return
    agent restore --volume /mnt/media || return
    says trusted.mark xattrs "$media"
}

full_node() {
    computer small 20m || return
    mount_disk "$root/run" || return
    configure || return
    add_photos 20k old || return
    succeeds || return
    add_photos 20k new || return
    ! cat /dev/urandom >"$root/filler" || return

    says 'saved default/photos' agent backup now || return
    [ -z "$(ls server/n1/locks)" ] || because 'a lock is left' || return
    restore_onto new || return
    has_photo_count "$photos" 2
}

# `hold_a_lock` locks the repository by a backup of plain restic that does not end.
hold_a_lock() {
    sleep 600 | plain backup --stdin &
    within 60 compgen -G 'server/n1/locks/*'
}

damaged_lock() {
    keep_one_day || return
    put "$photos" photo || return
    clock '9 days ago' || return
    succeeds || return
    rm clock || return
    kill_a_run || return
    # Adds an empty lock file with a plausible name.
    : >"server/n1/locks/$(echo a | sha256sum | cut -c -64)"

    succeeds || return
    has_kinds _photos complete
}
kill_a_run() {
    mkdir "$storage/pvc-0_default_large" || return
    truncate -s 1T "$storage/pvc-0_default_large/zeros" || return
    setsid node-agent --root "$root" backup now &
    within 120 compgen -G 'server/n1/locks/*' || return
    kill -KILL -- -$! || return
    rm -r "$storage/pvc-0_default_large"
}

failing_retention() {
    local state=$root/var/lib/cluster-os/backup.json
    keep_one_day || return
    put "$photos" photo || return
    clock '9 days ago' || return
    succeeds || return
    rm clock || return
    hold_a_lock || return
    succeeds || return

    # Dates the first failure back by two days.
    jq '.forget_failure.first -= 2 * 86400' "$state" >earlier || return
    cp earlier "$state" || return
    agent backup now || return
    says 'old backups are not removed since' findings || return

    pkill -x restic || return
    within 60 eval '! compgen -G "server/n1/locks/*"' || return
    succeeds || return
    has_kinds _photos 'complete complete complete'
}

# Another computer with the same host name holds a lock during its first backup. The lock looks stale, because no
# process has its pid in this node's pid namespace, and must stay all the same.
namesake() {
    keep_one_day || return
    put "$photos" photo || return
    clock '9 days ago' || return
    succeeds || return
    rm clock || return
    hold_a_lock || return

    unshare --pid --fork --mount-proc node-agent --root "$root" backup now || return
    compgen -G 'server/n1/locks/*' || because 'the lock of the namesake is removed'
}

scenes failing_disk moved_and_repaired_history flipped_bit repaired_volume copied_and_repaired_volume \
    many_missing_files damaged_settings empty_snapshot_files lost_index broken_connections download_that_goes_on \
    sparse_file_and_a_break refused_attribute attributes_of_a_disk full_node damaged_lock failing_retention namesake
summary
