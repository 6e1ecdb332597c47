#!/usr/bin/env bash
# Runs trees of 10, 50 and 500 longruns, alternating between `initctl run` and s6-overlay's /init as PID 1. It measures the
# time until the last service has started, the memory of all other processes, and the time from TERM to the exit. It
# prints the samples as JSON (see tests/bench/report.rs); `tests/bench/run s6` makes tables of them. It needs root and an
# idle host.
#
#   S6_OVERLAY=ROOT tests/bench/s6.sh DIR    DIR has clusteros-init, logd and initctl
#
# ROOT is a directory into which s6-overlay's tarballs are unpacked. BENCH_ROUNDS is the number of rounds (9).
set -euo pipefail
here=$(dirname "${BASH_SOURCE[0]}")
# shellcheck source=tests/kit/network.sh
. "$here/../kit/network.sh"
# shellcheck source=tests/init/s6/image.sh
. "$here/../init/s6/image.sh"
# Some locales write EPOCHREALTIME with a comma.
export LC_ALL=C

# `make_tree COUNT` adds services that each write a line to the FIFO /started.
make_tree() {
    local index
    mkfifo "$image/started"
    for ((index = 0; index < $1; index++)); do
        longrun "service-$index" ''
        program "$sources/service-$index/run" $'#!/bin/sh\necho >/started\nexec sleep 1000'
    done
}

# `memory_below PID` prints the PSS in kB of the descendants of PID, without the services.
memory_below() {
    local pids=$1 pid files=()
    while pids=$(pgrep -d , -P "$pids"); do
        for pid in ${pids//,/ }; do
            [ "$(<"/proc/$pid/comm")" = sleep ] || files+=("/proc/$pid/smaps_rollup")
        done
    done
    awk '$1 == "Pss:" { sum += $2 } END { print sum }' "${files[@]}"
}

# `measure COUNT PROGRAM ROLE COMMAND...` runs COMMAND as PID 1, and prints its samples.
measure() {
    local count=$1 program=$2 role=$3 fifo began start_us stop_us memory container init
    mount -t tmpfs -o mode=755 none "$image/run"
    exec {fifo}<>"$image/started"

    began=${EPOCHREALTIME/./}
    unshare --pid --fork --kill-child --mount-proc --root="$image" env -i PATH="$image_path" "${@:4}" \
        </dev/null >/run/output 2>&1 {fifo}>&- &
    container=$!
    read -rN "$count" -t 60 -u "$fifo" _ || { cat /run/output >&2 && exit 1; }
    start_us=$((${EPOCHREALTIME/./} - began))

    # The short-lived helpers of the start are not to count.
    sleep 1
    memory=$(memory_below "$container")

    init=$(pgrep -P "$container")
    began=${EPOCHREALTIME/./}
    kill "$init"
    wait "$container"
    stop_us=$((${EPOCHREALTIME/./} - began))
    exec {fifo}>&-
    umount "$image/run"

    sample 'start of all, µs' "$start_us"
    sample 'TERM to exit, µs' "$stop_us"
    sample 'memory (PSS), kB' "$memory"
}

# `sample ROW VALUE` prints a sample of `measure`. Those of the larger trees are for one service, so that they compare.
sample() {
    local table='ten services' row=$1 divisor=1
    [ "$count" = 10 ] || table='for each service' row="$count services: $1" divisor=$count
    printf '{"table":"s6-overlay, %s","row":"%s","program":"%s","role":"%s","samples":[%de-2]}\n' \
        "$table" "$row" "$program" "$role" $((100 * $2 / divisor))
}

case ${1:-} in
'' | -h | --help)
    sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//;p}' "$0"
    exit 64
    ;;
--inside)
    make_image "$2"
    make_tree "$3"
    for ((round = 0; round < ${BENCH_ROUNDS:-9}; round++)); do
        measure "$3" 'initctl run' ours initctl run /etc/s6-overlay
        measure "$3" s6-overlay peer /init
    done
    ;;
*)
    : "${S6_OVERLAY:?name the directory into which the tarballs of s6-overlay are unpacked}"
    for count in 10 50 500; do "${isolated[@]}" "$0" --inside "$1" "$count"; done
    ;;
esac
