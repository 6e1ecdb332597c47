#!/usr/bin/env bash
# Plays random histories in which a source, its holders and the commands are killed, and the disks fill. The last copy that
# a command has confirmed must stay readable, unless it has given way while its source was up. At the end the source dies,
# and exactly one node gets its volume. It needs root.
# BACKUP_SEED is the first seed, HISTORIES their number, and EVENTS the number of events of each.
#
#   LAB_BIN=DIR tests/backup/copy-histories.sh
set -uo pipefail
# shellcheck source=tests/backup/cluster.sh
. "$(dirname "${BASH_SOURCE[0]}")/cluster.sh"

# Writes the next state: a number, and data that only a whole copy has with that number.
write() {
    local directory
    directory=$(claim 2 db)
    written=$((written + 1))
    put "$directory" "$written" || return
    head -c 6M /dev/urandom >"$directory/data" || return
    sums[written]=$(md5sum <"$directory/data")
}

# `is_sound DIRECTORY` checks that it has one whole state, which is not older than the last confirmed one.
is_sound() {
    local number
    number=$(<"$1/file") || return
    [ "$number" -ge "$confirmed" ] || because "it has the state $number, and $confirmed was confirmed" || return
    [ "$(md5sum <"$1/data")" = "${sums[number]}" ] || because "the state $number has other data"
}

copy() { at 2 backup now && confirmed=$written; }
reboot() { cut_power "$1" && power_on "$1" && await_mesh "${@:2}" && within "$generous" is_listening "$1"; }

# Waits for a random part of the time that a run takes.
interrupt() {
    local milliseconds=$((RANDOM * run_milliseconds / 32768))
    sleep "$((milliseconds / 1000)).$((milliseconds % 1000 / 100))"
}

# `during_a_run K` cuts the power of node K while the source copies.
during_a_run() {
    write || return
    at 2 backup now &
    interrupt
    reboot "$1" 1 2 3 || return
    if wait $!; then confirmed=$written; fi
}

source_dies() { during_a_run 2; }
holder_dies() { during_a_run "$(holder_of 2)"; }

holder_is_away() {
    local away
    away=$(holder_of 2) || return
    cut_power "$away" || return
    write || return
    copy || return
    reboot "$away" 1 2 3
}

holder_is_nearly_full() {
    local full
    full=$(holder_of 2) || return
    fill "$full" 77 || return
    write || return
    copy || true
    [ "$(used_percent "$full")" -le 80 ] || because "the copy has filled n$full to $(used_percent "$full") %" || return
    rm -f "n$full/ballast"
}

volume_is_wiped() {
    rm "$(claim 2 db)"/* || return
    at 2 backup now
    local status=$?
    write || return
    return "$status"
}

# The heir reboots, and the command is killed, at a random step of the move.
moves_to_one_node() {
    local heir=$((RANDOM % 2 * 2 + 1))
    local commander=$((4 - heir))
    cut_power 2 || return
    within "$generous" misses 1 2 || return
    within "$generous" misses 3 2 || return

    at "$commander" remove n2 --move-to "n$heir" --yes &
    interrupt
    reboot "$commander" 1 3 || return
    wait $! || true
    interrupt
    reboot "$heir" 1 3 || return
    # The owner repeats the command only if the removal was not recorded.
    grep -qs n2 "n$commander/var/lib/cluster-os/expelled" || at "$commander" remove n2 --move-to "n$heir" --yes || return

    within "$generous" test -e "$(claim "$heir" db)" || because "$(at "$heir" backup status)" || return
    is_sound "$(claim "$heir" db)" || return
    [ ! -e "$(claim "$commander" db)" ]
}

play() {
    local events=(source_dies source_dies holder_dies holder_dies holder_is_away holder_is_nearly_full volume_is_wiped)
    local written=0 confirmed=0 sums=() run_milliseconds began event k
    RANDOM=$1
    remove_nodes || return
    for k in 1 2 3; do add_node $k 200m || return; done
    write || return
    start_nodes 1 2 3 || return
    copy || return

    write || return
    began=${EPOCHREALTIME/./}
    copy || return
    run_milliseconds=$(((${EPOCHREALTIME/./} - began) / 1000))

    for _ in $(seq "${EVENTS:-8}"); do
        event=${events[RANDOM % ${#events[@]}]}
        echo "event: $event"
        "$event" || return
        fetch 1 2 db || return
        is_sound fetched/pvc-* || return
    done
    moves_to_one_node
}

first_seed=${BACKUP_SEED:-1}
for seed in $(seq "$first_seed" $((first_seed + ${HISTORIES:-2} - 1))); do
    check "copy-history-$seed" play "$seed"
done
summary
