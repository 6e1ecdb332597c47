#!/usr/bin/env bash
# Checks the sizes of the static programs, the resident memory of an idle PID 1 with ten units, and that of gossipd in a
# cluster of five. It needs root.
#
#   tests/init/footprint.sh DIR      DIR holds the built programs
set -uo pipefail
dir=$(cd "$1" && pwd) || exit 64
# shellcheck source=tests/kit/check.sh
. "$(dirname "$0")/../kit/check.sh"

# `at_most VALUE LIMIT UNIT` prints a measured value, and fails if it exceeds LIMIT.
at_most() {
    echo "size $1 $3, of $2" >&2
    [ "$1" -le "$2" ] || because "$1 $3 of $2"
}

scratch=$(mktemp -d) || exit 70
outer=
gossips=()
trap '[ -z "$outer" ] || kill -KILL "$outer"; [ "${#gossips[@]}" = 0 ] || kill -KILL "${gossips[@]}"; rm -rf "$scratch"' EXIT
cp "$dir/clusteros-init" "$dir/logd" "$dir/gossipd" "$scratch"
for number in 0 1 2 3 4 5 6 7 8 9; do
    printf '[unit.s%d]\nexec = ["sleep", "1000"]\n' "$number"
done >"$scratch/units.toml"

# Prints the resident memory of PID 1 in kB. The value drops once all units have settled, when PID 1 frees the memory
# that it needed only for starting.
memory() {
    local pid
    pid=$(cat "/proc/$outer/task/$outer/children") || return
    sed -n 's/^VmRSS:[^0-9]*\([0-9]*\) kB/\1/p' "/proc/${pid%% *}/status"
}
ten_units_are_up() { [ "$(grep -c ' is up ' "$scratch/out")" -ge 10 ]; }
has_freed_memory() { [ "$(memory)" -le 1400 ]; }
small_at_rest() {
    # shellcheck disable=SC2016
    unshare --mount --pid --fork --kill-child --mount-proc sh -ec '
        mount -t tmpfs none /run
        mount -t tmpfs none /var/log
        mount --bind /tmp /tmp
        exec "$1/clusteros-init" --units "$1/units.toml"' sh "$scratch" >"$scratch/out" 2>&1 &
    outer=$!
    # The totals must be the last line of the output, so the shell must not report that this job was killed.
    disown "$outer"
    # These waits are shorter than PID 1's timers of 30 s, which would hide a missed event.
    within 20 ten_units_are_up || because "not all units came up: $(tail -n 3 "$scratch/out")" || return
    within 5 has_freed_memory
    at_most "$(memory)" 1400 "kB with ten units"
}

# Five gossipd processes form an encrypted cluster, each on its own loopback address.
gossip_port=27946
gossip_key=AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=
# Succeeds once each of the five has logged the join of all five.
have_all_joined() {
    local number
    for number in 1 2 3 4 5; do
        [ "$(grep -o 'EventMemberJoin: n[1-5] ' "$scratch/gossip$number" | sort -u | wc -l)" = 5 ] || return
    done
}
# Prints the largest resident memory of the five, in kB.
largest_gossip_memory() {
    local pid most=0 size
    for pid in "${gossips[@]}"; do
        size=$(sed -n 's/^VmRSS:[^0-9]*\([0-9]*\) kB/\1/p' "/proc/$pid/status") || return
        [ "$size" -le "$most" ] || most=$size
    done
    echo "$most"
}
gossip_small_in_a_cluster() {
    local number
    for number in 1 2 3 4 5; do
        "$scratch/gossipd" -node="n$number" -bind="127.0.0.$number:$gossip_port" -rpc-addr= -encrypt="$gossip_key" -retry-interval=1s \
            -retry-join="127.0.0.1:$gossip_port" -tag="of=n$number" >"$scratch/gossip$number" 2>&1 &
        gossips+=($!)
        disown $!
    done
    within "$generous" have_all_joined ||
        because "they did not meet: $(tail -n 2 "$scratch"/gossip? | tr '\n' ' ')" || return
    at_most "$(largest_gossip_memory)" 3072 "kB, the largest of five members"
}

size=$(stat --format %s "$dir/clusteros-init")
gossip_size=$(stat --format %s "$dir/gossipd")
check musl-size at_most "$size" $((1228 * 1024)) bytes
check musl-size-wrap at_most "$(stat --format %s "$dir/clusteros-wrap")" $((300 * 1024)) bytes
check gossip-size at_most "$gossip_size" 2500000 bytes
check gossip-memory gossip_small_in_a_cluster
check memory small_at_rest
[ "${#gossips[@]}" = 0 ] || echo "size gossipd $gossip_size bytes, $(largest_gossip_memory) kB of memory in a cluster of five"
echo "size clusteros-init $size bytes, $(memory) kB of memory with ten units"
summary
