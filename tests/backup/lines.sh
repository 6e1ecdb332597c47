#!/usr/bin/env bash
# Tests which backup a restore chooses when several computers have had one name, or a clock was wrong. It needs root.
#
#   LAB_BIN=DIR tests/backup/lines.sh
set -uo pipefail
# shellcheck source=tests/backup/node.sh
. "$(dirname "${BASH_SOURCE[0]}")/node.sh"
watch_restic

# `volume_has TEXT [OPTION...]` deletes the volume's file, and checks that a restore with these options brings TEXT.
volume_has() {
    rm "$photos/file" || return
    agent restore --volume default/photos "${@:2}" || return
    has_contents "$photos" "$1"
}

rehearsal() {
    local real spare day
    configure || return
    real=$(node_id) || return
    clock '9 days ago' || return
    night before || return
    restore_onto spare || return
    has_contents "$photos" before || return
    spare=$(node_id) || return

    for day in 8 7 6; do
        clock "$day days ago" || return
        computer first || return
        night "real $day" || return
        clock "$day days ago 1 hour" || return
        computer spare || return
        night spare || return
        says "writes to the same backups (id $real)" findings || return
    done
    volume_has spare || return
    computer first || return
    says "(id $spare)" findings || return
    volume_has 'real 6' || return
    volume_has 'real 8' --at "$(date -u -d '8 days ago 30 minutes' +%FT%T)" || return

    computer third || return
    replace_node || return
    refuses "--from $real (" agent restore n1 --yes || return
    refuses "--from $spare (" agent restore n1 --yes --at 2999-01-01 || return
    restore_onto third --from "$real" || return
    has_contents "$photos" 'real 6'
}

reinstall() {
    local former
    configure || return
    former=$(node_id) || return
    night rows || return
    computer second || return
    configure || return
    night fresh || return
    refuses "--from $former (" agent restore --volume default/photos || return
    has_contents "$photos" fresh || return

    [ "$(agent backup list --from "$former" | awk 'NR > 1 { print $NF }' | uniq)" = "${former::8}" ] || return
    volume_has rows --from "${former::8}" || return
    volume_has fresh --from "$(node_id)" || return
    computer third || return
    replace_node || return
    refuses "--from $former (" agent restore n1 --yes --at "$(date -u +%F)"
}

cloned_disk() {
    local day
    configure || return
    clock '9 days ago' || return
    night shared || return
    computer clone || return
    cp -a computers/first/. "$root" || return
    for day in 8 7; do
        clock "$day days ago" || return
        computer first || return
        night "real $day" || return
        clock "$day days ago 1 minute" || return
        computer clone || return
        night stale || return
        says 'another computer with this name' findings || return
    done

    volume_has stale || return
    computer first || return
    says 'another computer with this name' findings || return
    volume_has 'real 7' || return
    volume_has 'real 8' --at "$(date -u -d '8 days ago 30 minutes' +%FT%T)" || return
    computer new || return
    replace_node || return
    refuses 'several nodes had this name' agent restore n1 --yes
}

expelled_node() {
    local wireguard_key
    configure || return
    night one || return
    wireguard_key=$(agent info | awk '$1 == "wireguard" { print $3 }') || return
    echo "$(node_id) $wireguard_key 1798000000 n2 n1" >"$root/var/lib/cluster-os/expelled" || return
    fails_with 'this node was expelled' || return
    has_kinds _photos complete
}

# The node has joined after the theft, so its node.yaml has the new key. The record is that of a member.
stolen_password() {
    local thefts=$root/var/lib/cluster-os/thefts.json token
    configure || return
    night one || return
    jq '{id: {names: ["n3"], passwords: [.password]}}' "$root/var/lib/cluster-os/backup.json" >"$thefts" || return
    night two || return
    says 'backups lack the cluster key, because the expelled node n3' findings || return
    plain restore latest --path "$root/var/lib/cluster-os/backup/settings" --target saved || return
    ! grep -rF -e "$key" -e clusteros1. saved || return
    token=$(find saved -name node.json -exec jq -er .token {} +) || return

    computer new || return
    replace_node || return
    says 'the backup lacks the cluster key' agent restore n1 --yes || return
    start_node || return
    has_contents "$photos" two || return
    ! grep -F "$key" "$root/var/lib/cluster-os/keyring" || because "the successor has the stolen key" || return
    sed -n 's/.*clusteros1\.\([A-Za-z0-9_-]*\).*/\1/p' "$root/etc/cluster-os/node.yaml" >join-key || return
    grep -qaF "$token" < <(basenc --base64url -d join-key 2>/dev/null || true) || because "the successor lacks the token"
}

wrong_clocks() {
    configure || return
    clock '3 days ago' || return
    night first || return
    clock 'next year' || return
    night future || return
    clock '2 days ago' || return
    night second || return
    clock 2012-01-01 || return
    night past || return

    volume_has past || return
    volume_has second --at "$(date -u -d '2 days ago' +%F)" || return

    restore_onto new || return
    has_contents "$photos" past
}

retained_directory() {
    local former=$storage/pvc-2_default_photos
    configure || return
    put "$former" former || return
    night present || return
    refuses 'both' agent restore --volume default/photos || return
    agent restore --volume "$photos" || return
    has_contents "$photos" present || return

    mv "$former" "$root" || return
    volume_has present || return
    mv "$photos" "$storage/pvc-3_default_photos" || return
    refuses 'two directories' agent restore --volume default/photos || return
    agent restore --volume "$former" || return
    has_contents "$storage/pvc-3_default_photos" former
}

claim_that_is_created_again() {
    local anew=$storage/pvc-2_default_photos
    configure || return
    night precious || return
    put "$anew" fresh || return
    agent restore --volume "$anew" || return
    has_contents "$anew" precious
}

volume_of_a_dead_node() {
    local dead moved=$storage/pvc-7_default_photos
    configure || return
    dead=$(node_id) || return
    night photo || return
    computer survivor || return
    node=n2 configure || return
    mkdir -p "$moved" || return
    refuses '--from names another node' agent restore --volume default/photos || return
    says default/photos agent backup list --from n1 || return

    agent restore --volume default/photos --from n1 || return
    has_contents "$moved" photo || return
    rm "$moved/file" || return
    agent restore --volume default/photos --from "n1/$dead" || return
    has_contents "$moved" photo || return
    refuses 'no repository' agent backup list --from n3
}

killed_run() {
    local id
    configure || return
    put "$storage/pvc-2_default_db" one || return
    clock yesterday || return
    night one || return
    rm starts clock || return
    # The wrapper of restic kills node-agent at the third `restic backup`.
    echo 3 >fatal-start || return
    put "$storage/pvc-2_default_db" two || return
    ! night two || return
    rm fatal-start || return
    has_kinds _photos 'complete partial' || return
    volume_has one || return
    id=$(agent restore --volume default/photos | sed -n 's/.* is later, and has files; --at \([^ ]*\) .*/\1/p')

    night three || return
    has_kinds _photos 'complete partial complete' || return
    volume_has two --at "$id"
}

# The second volume stands for an upload that takes days. The run is killed when it begins to save that volume.
lost_during_the_first_upload() {
    configure || return
    mkdir -p "$storage/pvc-2_default_films" || return
    truncate -s 2G "$storage/pvc-2_default_films/film" || return
    echo 3 >fatal-start || return
    ! night photo || return
    rm fatal-start || return
    restore_onto new || return
    has_contents "$photos" photo
}

# Another restic holds a lock. The backup succeeds all the same, and the old one stays.
reader() {
    configure || return
    clock '400 days ago' || return
    night one || return
    rm clock "$root/var/lib/cluster-os/backup.json" || return
    sleep 600 | plain backup --stdin &
    within "$generous" compgen -G 'server/n1/locks/*' || return
    configure '  keep_daily: 1' '  keep_weekly: 0' '  keep_monthly: 0' || return

    put "$photos" two || return
    succeeds || return
    has_kinds _photos 'complete complete' || return
    volume_has two || return
    [ "$(plain dump --no-lock latest --path "$photos" --tag complete "$photos/file")" = two ]
}

# The volume is `complete` once, and then in use at each backup.
forget_of_the_manual() {
    local day writer forget db=$storage/pvc-2_default_db
    serve --append-only || return
    configure || return
    put "$db" quiet || return
    clock '300 days ago' || return
    night first || return
    while sleep 0.02; do echo row; done >>"$db/file" &
    writer=$!
    for day in {12..3}; do
        clock "$day days ago" || return
        put "$photos" "night $day" || return
        unprivileged_backup || return
    done
    kill $writer || return
    forget=$(manual_forget) || return

    RESTIC_PASSWORD=$password RESTIC_REPOSITORY=server/n1 RESTIC_CACHE_DIR=cache bash -ec "$forget" || return
    # Some of the eleven backups are gone, the only complete one of the database has stayed, and none is partial.
    [[ $(kinds _photos | wc -w) -lt 11 && $(kinds _db) == 'complete live'* && "$(kinds _photos) $(kinds _db)" != *partial* ]] ||
        because "the backups are: $(agent backup list)" || return
    agent restore --volume default/db --at "$(date -u -d '100 days ago' +%F)" || return
    has_contents "$db" quiet || return
    restore_onto new || return
    has_contents "$photos" 'night 3'
}

# `starts_at_most COUNT` makes a backup, and checks that it starts restic at most COUNT times.
starts_at_most() {
    rm -f starts || return
    succeeds || return
    [ "$(wc -l <starts)" -le "$1" ] || because "restic was started for: $(xargs <starts)"
}

# With the settings there are four sources. The first run creates the repository, and the last checks and prunes it.
# Both prove it, which takes two starts. A listing shows whether `forget` has worked.
few_starts() {
    local volume
    for volume in a b c; do
        put "$storage/pvc-1_default_$volume" data || return
    done
    rm -r server/n1 || return
    configure '  keep_daily: 1' '  keep_weekly: 0' '  keep_monthly: 0' || return
    clock '9 days ago' || return
    starts_at_most 10 || return
    rm clock "$root/var/lib/cluster-os/backup.json" || return
    starts_at_most 11 || return
    grep -x prune starts || return

    # A restore probes the repository once, and not for each volume.
    computer new || return
    replace_node || return
    agent restore n1 --yes || return
    rm starts || return
    start_node || return
    [[ $(xargs <starts) == *'list restore restore restore'* ]] || because "restic was started for: $(xargs <starts)"
}

# 0.3.0 has saved a node, restored it, and saved the successor under the same id.
repository_of_0_3_0() {
    local stored=$here/../data/stored/0.3.0/backup vm=$storage/pvc-2_default_vm
    cp -r "$stored/repository/." server/n1 || return
    computer small 50m || return
    replace_node || return
    agent restore n1 --yes || return
    start_node || return
    has_contents "$photos" second || return
    [ "$(stat -c %s "$vm/file")" = $((100 << 20)) ] || return

    computer upgraded || return
    cp -r "$stored/var" "$root" || return
    configure || return
    put "$vm" vm || return
    agent restore --volume default/photos || return
    has_contents "$photos" second || return
    night third || return
    has_no_finding || return
    has_kinds _photos 'complete complete complete' || return
    volume_has first --at 2027-01-01T16:44:40 || return
    restore_onto new || return
    has_contents "$photos" third
}

# `repository_of VERSION TIME`: that release has saved a node at TIME, restored it, and saved the successor, whose record
# names the predecessor.
repository_of() {
    local stored=$here/../data/stored/$1/backup vm=$storage/pvc-2_default_vm db=$storage/pvc-3_default_db
    cp -r "$stored/repository/." server/n1 || return

    computer small 50m || return
    replace_node || return
    agent restore n1 --yes || return
    start_node || return
    has_contents "$photos" second || return
    has_contents "$db" row || return
    [ "$(stat -c %s "$vm/file")" = $((100 << 20)) ] || return
    has_kinds _db live || return

    computer upgraded || return
    cp -r "$stored/var" "$root" || return
    configure || return
    put "$vm" vm || return
    put "$db" row || return
    night third || return
    has_no_finding || return
    has_kinds _photos 'complete complete complete' || return
    volume_has first --at "$2" || return

    restore_onto new || return
    has_contents "$photos" third
}
repository_of_0_4_0() { repository_of 0.4.0 2027-01-03T02:25:54; }
repository_of_0_4_1() { repository_of 0.4.1 2027-01-04T20:11:40; }

# A successor goes back to the last release for a night.
rollback() {
    local old=$RELEASES/0.4.1/node-agent
    configure || return
    night first || return
    restore_onto new || return
    night second || return

    put "$photos" third || return
    "$old" --root "$root" backup now || return
    rm "$photos/file" || return
    "$old" --root "$root" restore --volume default/photos || return
    has_contents "$photos" third || return
    volume_has third || return

    night fourth || return
    has_no_finding || return
    restore_onto last || return
    has_contents "$photos" fourth
}

# `elsewhere DIRECTORY COMMAND...` runs COMMAND while DIRECTORY takes the place of the repository.
elsewhere() {
    mv server/n1 server/away || return
    cp -r "$1" server/n1 || return
    "${@:2}" || return
    rm -r server/n1 || return
    mv server/away server/n1
}

# `has_one_line TEXT` checks that the backups form one line of history: a restore of the emptied volume and a restore of
# the whole node both bring TEXT.
has_one_line() {
    agent restore --volume default/photos || return
    has_contents "$photos" "$1" || return
    restore_onto last || return
    has_contents "$photos" "$1"
}

destination_that_was_away() {
    configure || return
    night first || return
    cp -r server/n1 server/older || return
    night second || return
    restore_onto new || return
    night third || return
    night fourth || return

    elsewhere server/n2 night away || return
    night fifth || return
    has_no_finding || return
    elsewhere server/older night older || return
    has_no_finding || return
    rm "$photos/file" || return
    agent backup now || return
    ! findings | grep 'another computer' || return
    has_one_line fifth
}

destination_that_stays_older() {
    configure || return
    night first || return
    cp -r server/n1 server/older || return
    restore_onto new || return
    night second || return
    rm -r server/n1 || return
    mv server/older server/n1 || return

    night third || return
    has_no_finding || return
    has_one_line third
}

# A cloned disk has taken a new id. It keeps that id when the repository moves to another address.
moved_repository() {
    local to=$to
    configure || return
    night shared || return
    computer clone || return
    cp -a computers/first/. "$root" || return
    computer first || return
    night real || return
    computer clone || return
    night stale || return
    computer third || return
    replace_node || return
    refuses 'several nodes had this name' agent restore n1 --yes || return

    mkdir server/new || return
    mv server/n1 server/new || return
    to+=/new
    computer clone || return
    configure || return
    night moved || return
    computer first || return
    configure || return
    volume_has real
}

# 0.4.0 has taken the node for a copy of itself, and saved the emptied volume under a second id.
split_by_0_4_0() {
    local stored=$here/../data/stored/0.4.0/backup-split
    cp -r "$stored/repository/." server/n1 || return
    cp -r "$stored/var" "$root" || return
    mkdir -p "$photos" || return
    configure || return

    agent backup now || return
    has_one_line third
}

read_only_disk() {
    configure || return
    night first || return
    put "$photos" last || return
    mount_disk "$root/run" || return
    mount -o remount,ro,bind "$root" || return
    says 'saved default/photos' agent backup now || return
    restore_onto new || return
    has_contents "$photos" last
}

scenes rehearsal reinstall cloned_disk expelled_node stolen_password wrong_clocks retained_directory \
    claim_that_is_created_again \
    volume_of_a_dead_node killed_run lost_during_the_first_upload reader forget_of_the_manual few_starts repository_of_0_3_0 \
    repository_of_0_4_0 repository_of_0_4_1 split_by_0_4_0 destination_that_was_away destination_that_stays_older \
    moved_repository read_only_disk
if [ -n "${RELEASES:-}" ]; then
    scenes rollback
else
    skip rollback 'RELEASES does not name the programs of the releases'
fi
summary
