#!/usr/bin/env bash
# Types the commands of guide/backup.md and reference/backup.md, as those pages have them. It needs root.
#
#   LAB_BIN=DIR tests/backup/manual.sh
# shellcheck disable=SC2119 # no scene gives `configure` a line
set -uo pipefail
# shellcheck source=tests/backup/node.sh
. "$(dirname "${BASH_SOURCE[0]}")/node.sh"
repo=$here/../..
# shellcheck source=tests/kit/page.sh
. "$repo/tests/kit/page.sh"
watch_restic

# The commands in the manual have no --root, so this wrapper adds it.
mkdir node-path
printf '#!/bin/sh\nexec %s --root %s "$@"\n' "$(command -v node-agent)" "$root" >node-path/node-agent
chmod +x node-path/node-agent
on_node() { PATH=$work/node-path:$PATH "$@"; }

with_repository() { RESTIC_REPOSITORY=$to/n1 RESTIC_PASSWORD=$password RESTIC_CACHE_DIR=cache "$@"; }

files_of_the_server() { find server/n1 -type f -exec md5sum {} + | sort; }

turn_backups_on() {
    local password
    read_guide backup 'Turn backups on'
    follow /dev/urandom env || return
    password=$printed

    rm -r server/n1
    configure || return
    put "$photos" photo || return
    follow 'backup now' on_node || return
    follow 'backup list' on_node || return
    grep 'default/photos.*complete\|complete.*default/photos' <<<"$printed"
}

one_file() {
    configure || return
    mkdir -p "$photos/2026" || return
    echo wedding >"$photos/2026/a.jpg" || return
    night photo || return
    rm "$photos/2026/a.jpg" || return

    read_guide backup 'Restore a file or a directory'
    follow 'backup list' on_node || return
    grep -x wedding "$photos/2026/a.jpg"
}

volume_of_a_day() {
    configure || return
    clock '2 days ago 02:00' || return
    night earlier || return
    clock 'yesterday 23:00' || return
    night wanted || return
    rm clock || return
    night mistake || return

    read_guide backup 'Restore a volume or a disk'
    follow '--at yesterday' on_node || return
    has_contents "$photos" wanted || return
    has_contents "$(grep -o "$storage/.set-aside/[^; ]*" <<<"$printed")" mistake
}

volume_of_another_node() {
    local anew=$storage/pvc-7_default_photos
    node=node2 configure || return
    night photo || return
    computer survivor || return
    configure || return
    mkdir -p "$anew" || return

    read_guide backup 'Restore a volume or a disk'
    follow '--from node2' on_node || return
    has_contents "$anew" photo
}

backups_of_an_earlier_computer() {
    local former before
    configure || return
    former=$(node_id) || return
    night former || return
    restore_onto successor || return
    night present || return

    read_guide reference/backup 'Which backups stay'
    follow 'restic snapshots' with_repository || return
    grep -F "node=$former" <<<"$printed" || return

    before=$(files_of_the_server)
    take 'restic forget --tag' || return
    typed=${typed/node=ID/node=$former}
    attempt with_repository || return
    [ "$(files_of_the_server)" = "$before" ] || because 'the dry run has changed the repository' || return

    typed=${typed/--dry-run/}
    attempt with_repository || return
    has_kinds _photos complete || return
    restore_onto last || return
    has_contents "$photos" present
}

backups_of_a_deleted_volume() {
    local db=$storage/pvc-2_default_db
    configure || return
    put "$db" row || return
    night photo || return
    rm -r "$db" || return

    read_guide reference/backup 'Which backups stay'
    take 'restic forget --path' || return
    typed=${typed/PATH/$db}
    typed=${typed/--dry-run/}
    attempt with_repository || return
    has_kinds _db '' || return
    has_kinds _photos complete
}

# The node still has the photo, so its next backup heals the first one.
repair() {
    local advice first
    configure || return
    mkdir -p "$photos" || return
    head -c 400k /dev/urandom | tee photo >"$photos/photo" || return
    succeeds || return
    flip_a_bit || return
    first=$(agent backup list --json | jq -r '.backups[0].id')

    read_guide reference/backup 'A damaged backup'
    take 'restic check' || return
    ! advice=$(with_repository bash -c "$typed" 2>&1) || because "$typed finds nothing" || return
    typed=$(grep 'restic repair packs' <<<"$advice")
    attempt with_repository || return
    follow 'repair index' with_repository || return
    follow 'backup now' on_node || return
    follow 'repair snapshots' with_repository || return

    with_repository restic check --read-data || return
    agent restore --volume default/photos --at "$first" || return
    cmp photo "$photos/photo"
}

# restic reads the new password from its input, if that is no terminal.
new_password() {
    local old=$password password=$password
    configure || return
    night photo || return

    read_guide reference/backup 'Change the password'
    take 'restic key passwd' || return
    typed="echo another | $typed"
    attempt on_node || return

    password=another
    configure || return
    succeeds || return
    password=$old refuses 'wrong password' plain snapshots || return
    restore_onto new || return
    has_contents "$photos" photo
}

rehearsal_of_a_volume() {
    local before
    node=node1 configure || return
    night photo || return
    before=$(find server/node1 -type f | sort)
    computer spare || return
    configure || return

    read_guide reference/backup 'Rehearse a restore'
    take '--from node1' || return
    typed=${typed/\/data/$root/data}
    attempt on_node || return
    has_contents "$root/data/trial/${photos##*/}" photo || return
    [ "$(find server/node1 -type f | sort)" = "$before" ] || because 'the rehearsal has changed the repository'
}

# The saved settings name the real repository. The spare, which restores from a copy, must not write to the real one.
rehearsal_of_a_node() {
    local before to=$to
    configure || return
    night photo || return
    before=$(files_of_the_server)
    to=$(mktemp -d -p "$work") || return
    cp -r server/n1 "$to" || return

    restore_onto spare || return
    has_contents "$photos" photo || return
    night rehearsed || return
    [ "$(files_of_the_server)" = "$before" ] || because 'the spare has written to the real repository'
}

plain_restic() {
    local id
    configure || return
    put "$photos/other" other || return
    night photo || return
    id=$(plain snapshots --json --path "$photos" | jq -r '.[0].short_id')

    read_guide reference/backup 'Restore with plain restic'
    take 'restic restore' || return
    typed=${typed/s3:https:\/\/s3.example\/bucket\/node1/$to/n1}
    typed=${typed/YOUR PASSWORD/$password}
    typed=${typed/ ID / $id }
    attempt env RESTIC_CACHE_DIR=cache || return
    has_contents "restored$photos" photo || return
    rm -r restored || return

    typed="${typed%$'\n'} --include $photos/other/file"
    attempt env RESTIC_CACHE_DIR=cache || return
    has_contents "restored$photos/other" other || return
    [ ! -e "restored$photos/file" ]
}

scenes turn_backups_on one_file volume_of_a_day volume_of_another_node backups_of_an_earlier_computer \
    backups_of_a_deleted_volume repair new_password rehearsal_of_a_volume rehearsal_of_a_node plain_restic
summary
