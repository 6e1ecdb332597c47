#!/usr/bin/env bash
# Tests the copies of data between nodes, and the move of a node's data, with real restic and without Kubernetes.
# It needs root. RELEASES has the programs of 0.4.1.
#
#   LAB_BIN=DIR tests/backup/copies.sh
set -uo pipefail
# shellcheck source=tests/backup/cluster.sh
. "$(dirname "${BASH_SOURCE[0]}")/cluster.sh"

# n2 is the source. n3 has the most room of those that may hold a copy: n4 is ephemeral, and n5 runs 0.4.1.
nodes_start() {
    add_node 1 100m || return
    add_node 2 500m || return
    add_node 3 120m || return
    add_node 4 900m || return
    sed -i 's/k3s: true/&, capabilities: {ephemeral: true}/' n4/etc/cluster-os/node.yaml || return
    add_node 5 900m || return
    put "$(claim 2 db)" one || return
    put n2/data/wiki theirs || return
    put n2/data/notes theirs || return
    power_on 5 "$RELEASES/0.4.1" || return
    start_nodes 1 2 3 4 || return
    await_mesh 2 5
}

a_copy_needs_no_setting() {
    within "$generous" holder_of 2 || because "$(at 2 backup status)" || return
    holder=$(holder_of 2) || return
    [[ $holder == [13] ]] || because "n$holder holds it" || return
    other=$((4 - holder))
    [ "$(fetch 4 2 db)" = one ] || return
    says "on n$holder" at 1 nodes || return
    says "copy       on n$holder" at 2 status || return
    refuses 'no node that answers has a copy of n9' at 1 backup list --from n9 || return
    says "copy_age_seconds{holder=\"n$holder\"}" at 2 metrics || return
    says "the copy of n2" at "$holder" backup status
}

# Runs restic on the holder's disk, as its thief could.
on_shelf() {
    local directory
    directory=$(shelf "$holder" 2) || return
    RESTIC_PASSWORD=$(jq -r .password "$directory/copy.json") restic --no-cache --no-lock --repo "$directory/repository" "$@"
}

it_has_no_key_and_no_identity() {
    local secret
    on_shelf restore latest --path "$work/n2/var/lib/cluster-os/backup/settings" --target opened || return
    grep -r 'node_name: n2' opened || return
    for secret in "$key" "$(jq -r '.[0]' n2/var/lib/cluster-os/*keyring*)" auth_key\":\"; do
        ! grep -rF -- "$secret" opened || return
    done
    ! on_shelf find identity.json copy.json --json | grep path
}

an_emptied_volume_keeps_its_copy() {
    put "$(claim 2 db)" two || return
    at 2 backup now || return
    rm "$(claim 2 db)/file" || return
    at 2 backup now || return
    at 2 restore --volume default/db || return
    has_contents "$(claim 2 db)" two || return
    says "n$holder" at "$other" backup list --from n2
}

# `status_of K URL [OPTION...]` prints the status of a request from node K.
status_of() { ip netns exec "n$1" curl --noproxy '*' -s -o /dev/null -w '%{http_code}' --max-time 60 "${@:2}"; }

# `repository_of K COMMAND...` prints the address, with its login, that restic gets in that command of node K.
repository_of() {
    mkdir -p spy || return
    # shellcheck disable=SC2016 # the wrapper expands it
    printf '#!/bin/sh\necho "$RESTIC_REPOSITORY" >%s/spy/repository\nexec %s "$@"\n' "$work" "$(command -v restic)" >spy/restic
    chmod +x spy/restic || return
    PATH=$work/spy:$PATH at "$@" >&2 || return
    sed 's/^rest://' spy/repository
}

only_the_source_writes() {
    local url file
    url=$(repository_of "$other" backup list --from n2) || return
    file=$url/snapshots/$(find "$(shelf "$holder" 2)/repository/snapshots" -type f -printf '%f\n' | head -n 1)
    [ "$(status_of "$other" "$file")" = 200 ] || return
    [ "$(status_of "$other" "$file" -X DELETE)" = 403 ] || return
    [ "$(status_of "$other" "$file" -d other)" = 403 ] || return
    [ "$(status_of "$other" "$url/../../copy.json" --path-as-is)" = 404 ] || return

    # A pod has its node's address and no login. A login is valid only from its own node.
    [ "$(status_of 2 "http://${file#*@}")" = 401 ] || return
    [ "$(status_of 2 "$file")" = 401 ] || return
    # The LAN does not reach the port.
    [ "$(status_of 2 "http://10.0.0.$holder:7124/" || true)" = 000 ]
}

the_newer_of_both_places_is_restored() {
    mkdir -p "$work/nas" || return
    echo "backup: {to: $work/nas, password: a-password}" >>n2/etc/cluster-os/node.yaml
    put "$(claim 2 db)" three || return
    at 2 backup now || return
    at 2 backup list --json | jq -e '[.backups[].holder] | unique | length == 2' || return

    on_shelf dump latest --path "$work/n2/var/lib/cluster-os/backup/settings" "$work/n2/var/lib/cluster-os/backup/settings/node.yaml" >copied || return
    ! grep a-password copied || return

    # Only the copy gets this state.
    cp n2/etc/cluster-os/node.yaml node.yaml || return
    sed -i '$d' n2/etc/cluster-os/node.yaml || return
    put "$(claim 2 db)" four || return
    at 2 backup now || return
    cp node.yaml n2/etc/cluster-os/node.yaml || return
    [ "$(fetch 2 2 db)" = four ] || return
    sed -i '$d' n2/etc/cluster-os/node.yaml
}

is_uploading() { at 2 backup status --json | jq -e '.progress.step == "saving default/db"'; }
has_copy() { [ "$(fetch "$other" 2 db)" = "$1" ]; }
end_backups() { ! pkill -KILL -f 'backup now|^restic .* backup '; }

a_slow_backup_holds_up_no_copy() {
    echo "backup: {to: $work/nas, password: a-password, upload_limit: 100kbit}" >>n2/etc/cluster-os/node.yaml
    head -c 5M /dev/urandom >"$(claim 2 db)/large" || return
    at 2 backup now &
    within "$generous" is_uploading || return

    put "$(claim 2 db)" meanwhile || return
    at 2 backup now &
    within "$generous" has_copy meanwhile || return
    is_uploading || return

    sed -i '$d' n2/etc/cluster-os/node.yaml || return
    rm "$(claim 2 db)/large" || return
    within "$generous" end_backups
}

what_does_not_fit_is_named() {
    mkdir -p "$(claim 2 films)" || return
    head -c 150M /dev/urandom >"$(claim 2 films)/film" || return
    put "$(claim 2 mail)" letter || return
    refuses 'no other node has room for a copy of default/films' at 2 backup now || return
    says_in_status 2 'a copy of default/films' || return
    [ "$(fetch "$other" 2 mail)" = letter ] || return

    echo 'backup: {exclude: [default/films]}' >>n2/etc/cluster-os/node.yaml
    at 2 backup now || return
    ! says_in_status 2 'a copy of default/films'
}

# A file that is rewritten does not grow, so only the store can stop its upload.
the_holder_stays_below_80_percent() {
    head -c 20M /dev/urandom >"$(claim 2 mail)/box" || return
    at 2 backup now || return
    fill "$other" 80 || return
    fill "$holder" 72 || return
    head -c 20M /dev/urandom >"$(claim 2 mail)/box" || return
    put "$(claim 2 db)" five || return
    refuses default/mail at 2 backup now || return
    [ "$(used_percent "$holder")" -le 80 ] || because "it is at $(used_percent "$holder") %" || return
    [ "$(fetch "$other" 2 db)" = five ]
}

a_copy_gives_way_and_another_node_takes_over() {
    local former=$holder
    fill "$holder" 99 || return
    within "$generous" test ! -e "$(shelf "$holder" 2)" || return
    fill "$holder" 81 || return
    within "$generous" says 'copy       none: no other node has room for a copy of default/mail' at 2 status || return
    says_in_status 2 'a copy of default/mail' || return
    says 'it has no copy now' at 1 remove n2 --dry-run || return

    rm "n$other/ballast" || return
    at 2 backup now || return
    holder=$other other=$former
    [ "$(holder_of 2)" = "$holder" ] || return
    rm "n$other/ballast"
}

# The source deletes all its snapshots, as its thief could, and is then cut off.
the_last_copy_of_a_dead_node_stays() {
    local url name
    url=$(repository_of 2 backup list) || return
    for name in "$(shelf "$holder" 2)"/repository/snapshots/*; do
        [ "$(status_of 2 "$url/snapshots/${name##*/}" -X DELETE)" = 200 ] || return
    done
    cut_power 2 || return
    within "$generous" misses "$holder" 2 || return

    # The holder checks its disk at each start.
    fill "$holder" 95 || return
    cut_power "$holder" || return
    start_nodes "$holder" || return
    await_mesh 1 3 4 || return
    within "$generous" misses "$other" 2 || return
    [ "$(fetch "$other" 2 db)" = five ] || return
    rm "n$holder/ballast" || return

    refuses 'holds the last copy of n2' at "$other" expel "n$holder" || return
    refuses 'holds the last copy of n2' at "$other" remove "n$holder"
}

one_command_moves_a_dead_nodes_data() {
    local said
    put "n$other/data/wiki" ours || return
    refuses 'it is ephemeral' at 1 remove n2 --move-to n4 || return
    refuses 'needs version 0.5.0' at 1 remove n2 --move-to n5 || return
    says "would move default/db" at 1 remove n2 --dry-run || return
    refuses 'repeat the command with --yes' at 1 remove n2 || return
    said=$(at 1 remove n2 --move-to "n$other" --yes) || return
    has "$said" 'goes to /data/from-n2-' || return

    has_contents "$(claim "$other" db)" five || return
    has_contents "n$other/data/notes" theirs || return
    has_contents "n$other/data/wiki" ours || return
    has_contents "n$other"/data/from-n2-*/kept/data/wiki theirs || return

    # A repeated command leaves what the app has written since.
    put "$(claim "$other" db)" six || return
    at 1 remove n2 --move-to "n$other" --yes || true
    has_contents "$(claim "$other" db)" six
}

a_living_node_moves_with_its_last_write() {
    put "$(claim "$other" db)" seven || return
    # The answer must not depend on a disk that fails.
    mount -o remount,ro "n$other" || return
    refuses 'or switch it off' at "$holder" remove "n$other" || return
    mount -o remount,rw "n$other" || return
    says "to n$holder, with its last write" at "$holder" remove "n$other" --yes || return
    has_contents "$(claim "$holder" db)" seven
}

copies_can_be_turned_off() {
    at 4 backup now || return
    echo 'copies: false' >>"n$holder/etc/cluster-os/node.yaml"
    refuses 'backups are off' at "$holder" backup now || return
    refuses 'no other node' at 4 backup now
}

# Otherwise each ephemeral node would leave a copy for ever.
an_unneeded_copy_ends_with_its_node() {
    says 'the copy of n4' at "$holder" backup status || return
    cut_power 4 || return
    within "$generous" misses "$holder" 4 || return
    at "$holder" remove n4 || return
    within "$generous" says 'a former copy of n4' at "$holder" backup status
}

# The volumes fit a new node with the old name as soon as the old one is removed, so they have to be there before.
a_namesake_gets_the_data_first() {
    local old
    remove_nodes || return
    add_node 1 100m && add_node 2 100m && add_node 3 100m || return
    sed -i 's/node_name: n3/node_name: n2/' n3/etc/cluster-os/node.yaml || return
    put "$(claim 2 db)" one || return
    start_nodes 1 2 || return
    at 2 backup now || return
    old=$(id_of 2) || return
    cut_power 2 || return
    within "$generous" misses 1 2 || return

    power_on 3 || return
    within "$generous" says 'to n2' at 1 remove "$old" --dry-run || return
    refuses 'belong to the new n2' at 1 remove "$old" --move-to n1 || return
    at 1 remove "$old" --yes || return
    has_contents "$(claim 3 db)" one || return
    grep -m 1 -E 'default/db of n2 is in|expels' n3.log | grep default/db
}

# The new node n3 knows only the place of the backups, which lack the last write, and the second claim.
a_restore_takes_the_newer_copy() {
    local backup="backup: {to: $work/nas, password: a-password}"
    remove_nodes || return
    rm -rf nas && mkdir nas || return
    add_node 1 100m && add_node 2 100m "$backup" && add_node 3 100m || return
    put "$(claim 2 db)" one || return
    start_nodes 1 2 || return
    at 2 backup now || return

    sed -i '$d' n2/etc/cluster-os/node.yaml || return
    put "$(claim 2 db)" two || return
    put "$(claim 2 mail)" letter || return
    at 2 backup now || return
    cut_power 2 || return
    within "$generous" misses 1 2 || return

    printf '%s\n' "$backup" 'discovery: {advertise: 10.0.0.3}' >n3/etc/cluster-os/node.yaml
    at 3 restore n2 --yes || return
    at 3 init || return
    sed -i 's/wg2/wg3/' n3/etc/cluster-os/node.yaml || return
    power_on 3 || return
    within "$generous" test -e "$(claim 3 db)" -a -e "$(claim 3 mail)" || because "$(at 3 backup status)" || return
    has_contents "$(claim 3 db)" two || return

    # A repeated command keeps what has come.
    within "$generous" says 'no server of k3s' at 3 backup status || return
    at 3 restore n2 --yes || return
    at 3 backup status --json | jq -e '[.restore.sources[] | select(.target | test("_default_")).state] == ["restored", "restored"]'
}

# Nothing would ever move it, so the holder would guard it as a last copy for ever.
the_copy_of_a_deleted_claim_ends_with_its_node() {
    remove_nodes || return
    add_node 1 100m && add_node 2 100m && add_node 3 100m || return
    put "$(claim 2 db)" one || return
    start_nodes 1 2 3 || return
    at 2 backup now || return
    holder=$(holder_of 2) || return
    rm -r "$(claim 2 db)" || return

    at 1 remove n2 || return
    says 'a former copy of n2' at "$holder" backup status
}

for name in nodes_start a_copy_needs_no_setting it_has_no_key_and_no_identity an_emptied_volume_keeps_its_copy \
    only_the_source_writes the_newer_of_both_places_is_restored a_slow_backup_holds_up_no_copy \
    what_does_not_fit_is_named the_holder_stays_below_80_percent a_copy_gives_way_and_another_node_takes_over the_last_copy_of_a_dead_node_stays \
    one_command_moves_a_dead_nodes_data a_living_node_moves_with_its_last_write copies_can_be_turned_off \
    an_unneeded_copy_ends_with_its_node a_namesake_gets_the_data_first a_restore_takes_the_newer_copy \
    the_copy_of_a_deleted_claim_ends_with_its_node; do
    step "${name//_/-}" "$name"
done
[ "$failed" = 0 ] || grep -H node-agent n?.log | grep -v authenticated | tail -n 20
summary
