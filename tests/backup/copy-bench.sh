#!/usr/bin/env bash
# Measures the copy of FILES unchanged files, by default 100,000: its share of a core on both nodes, and the agents'
# memory between the runs. It fails above 1 %, at the shortest pause between runs. Then a pod writes among those files,
# and must not pause for more than a second. It needs root, and an idle host.
#
#   LAB_BIN=DIR tests/backup/copy-bench.sh
set -uo pipefail
# shellcheck source=tests/backup/cluster.sh
. "$(dirname "${BASH_SOURCE[0]}")/cluster.sh"
files=${FILES:-100000} runs=3 pause_seconds=720

agent_pid() { pgrep -f "^node-agent --root $work/n$1 start"; }
memory() { awk '$1 == "RssAnon:" { print $2 }' "/proc/$(agent_pid "$1")/status"; }
# The CPU time of all daemons of both nodes, in ticks.
daemon_ticks() {
    { ip netns pids n1 && ip netns pids n2; } | sed 's,.*,/proc/&/stat,' | xargs cat | awk '{ sum += $14 + $15 } END { print sum }'
}

add_node 1 4g && add_node 2 4g || exit
mount -o remount,nr_inodes=0 n2 || exit
for album in $(seq $((files / 1000))); do
    directory=$(claim 2 photos)/$album
    mkdir -p "$directory" && seq 1000 | env -C "$directory" xargs touch || exit
done
start_nodes 1 2 >/dev/null 2>&1 || exit
before="$(memory 2) and $(memory 1)"
# The holder's own first copy is not part of the measurement.
at 2 backup now && at 2 backup now && at 1 backup now || exit

ticks=$(daemon_ticks)
for _ in $(seq "$runs"); do
    /usr/bin/time --append --output cost --format '%U %S %M' ip netns exec n2 node-agent --root "$work/n2" backup now || exit
done
ticks=$(($(daemon_ticks) - ticks))

echo "the agents of the source and the holder: $before kB before, $(memory 2) and $(memory 1) kB after"
awk -v runs="$runs" -v pause="$pause_seconds" -v ticks="$ticks" -v hertz="$(getconf CLK_TCK)" -v files="$files" '
    { seconds += $1 + $2; peak = $3 > peak ? $3 : peak }
    END {
        seconds = (seconds + ticks / hertz) / runs
        printf "%d files: %.1f s of CPU time and %d kB for a run, %.2f %% of a core\n", files, seconds, peak, 100 * seconds / pause
        exit files <= 100000 && seconds >= pause / 100
    }' cost || exit

# The pod prints the time of each write.
mkdir pod || exit
# shellcheck disable=SC2016 # the pod's shell expands it
unshare --mount --ipc bash -ec 'mount --bind "$1" pod; while sleep 0.02; do echo >>pod/log; echo "$EPOCHREALTIME"; done' \
    - "$(claim 2 photos)" >writes &
within "$generous" test -s writes && at 2 backup now || exit
kill $!
kind=$(at 2 backup list --json | jq -r '[.backups[] | select(.path | test("_photos")).kind] | last') || exit
awk -v kind="$kind" 'NR > 1 && $1 - last > most { most = $1 - last } { last = $1 }
    END { printf "a pod that writes: a %s copy, and at most %.2f s between two writes\n", kind, most; exit most > 1 }' writes
