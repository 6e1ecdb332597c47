#!/usr/bin/env bash
# Measures the CPU time with which logd and s6-log copy lines of 80 bytes from a pipe to a file with timestamps and to
# standard output. A round counts only if the reader of that output gets every line. It prints the samples as JSON (see
# tests/bench/report.rs); `tests/bench/run logd` makes a table of them. It needs root.
#
#   tests/bench/logd.sh DIR    DIR has logd
#
# BENCH_ROUNDS is the number of rounds (3), and BENCH_MB the size of the lines in each (1000).
set -euo pipefail
megabytes=${BENCH_MB:-1000}

# Prints the lines, a megabyte at a time.
produce() { for ((count = 0; count < megabytes; count++)); do echo /run/lines; done | xargs cat; }

# `timed COMMAND...` writes its CPU seconds to /run/time.
timed() {
    local TIMEFORMAT='%U %S'
    { time "$@"; } 2>/run/time
}

# `measure PROGRAM ROLE COMMAND...` prints the sample of COMMAND, which has the lines on descriptors 0 and 3.
measure() {
    local shown
    shown=$(produce | timed "${@:3}" 3<&0 | wc -l)
    # A megabyte has 12,500 lines of 80 bytes.
    [ "$shown" = $((megabytes * 12500)) ] || { echo "bench: error: $1 has shown only $shown lines" >&2 && exit 1; }
    printf '{"table":"lines of 80 bytes","row":"CPU time per GB, ms","program":"%s","role":"%s","samples":[%d]}\n' \
        "$1" "$2" "$(awk -v size="$megabytes" '{ printf "%d", ($1 + $2) * 1e6 / size }' /run/time)"
}

case ${1:-} in
'' | -h | --help)
    sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//;p}' "$0"
    exit 64
    ;;
--inside)
    mount -t tmpfs none /run
    seq -f 'line %074.0f' 12500 >/run/lines
    for ((round = 0; round < ${BENCH_ROUNDS:-3}; round++)); do
        measure logd ours "$2/logd" --dir /run/logd --stdout 3=app
        measure s6-log peer s6-log -b 1 n3 s4194304 T /run/s6-log
    done
    ;;
*) LC_ALL=C unshare --mount "$0" --inside "$1" ;;
esac
