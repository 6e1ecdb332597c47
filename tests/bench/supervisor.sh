#!/usr/bin/env bash
# Runs ten programs and the socket from one file, alternating between `initctl run` and supervisord as PID 1. It measures
# the time until the first program has printed the clock, the memory of all other processes once the ten run, and
# then the time of 100 calls by Supervisor's client. It prints the samples as JSON (see tests/bench/report.rs);
# `tests/bench/run supervisor` makes a table of them. It needs root and an idle host.
#
#   tests/bench/supervisor.sh DIR    DIR has clusteros-init, logd and initctl
#
# BENCH_ROUNDS is the number of rounds (15).
set -euo pipefail
# shellcheck source=tests/kit/check.sh
. "$(dirname "${BASH_SOURCE[0]}")/../kit/check.sh"
# shellcheck source=tests/kit/network.sh
. "$(dirname "${BASH_SOURCE[0]}")/../kit/network.sh"
trap 'rm -rf "$checks"' EXIT
# The trap of check.sh would add to the measured times.
trap - DEBUG

have_all_started() { [ "$(wc -l </run/starts)" = 10 ]; }

# Prints the microseconds of 100 calls.
time_calls() {
    /usr/bin/python3 - <<'END'
import time, xmlrpc.client
from supervisor.xmlrpc import SupervisorTransport
server = xmlrpc.client.ServerProxy("http://localhost", SupervisorTransport(None, None, "unix:///run/supervisor.sock"))
began = time.monotonic()
for _ in range(100):
    assert server.supervisor.getProcessInfo("service:3")["statename"] == "RUNNING"
print(round((time.monotonic() - began) * 1e6))
END
}

# `measure PROGRAM ROLE COMMAND...` runs COMMAND as PID 1, and prints its samples.
measure() {
    local program=$1 role=$2 pid init pids calls memory=()
    sample() {
        printf '{"table":"supervisord.conf","row":"%s","program":"%s","role":"%s","samples":[%d]}\n' "$1" "$program" "$role" "$2"
    }
    mount -t tmpfs none /run
    mount -t tmpfs none /var/log
    mount -t tmpfs none /dev/shm
    cd /run
    touch starts

    cat >supervisord.conf <<'END'
[supervisord]
nodaemon=true
childlogdir=/var/log
[unix_http_server]
file=/run/supervisor.sock
[rpcinterface:supervisor]
supervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface
[program:service]
command=bash -c 'echo ${EPOCHREALTIME/./} >>/run/starts; exec sleep 1000'
numprocs=10
process_name=%(process_num)d
END

    # shellcheck disable=SC2016 # the variables are the inner shell's
    unshare -pf --kill-child --mount-proc bash -c 'echo ${EPOCHREALTIME/./} >began; exec "$@"' - "${@:3}" supervisord.conf >out 2>&1 &
    # Polling would compete with the start.
    sleep 3
    within 30 have_all_started

    sample 'time to the first start, µs' $(($(sort -n starts | sed -n 1p) - $(<began)))
    init=$(pgrep -P $!) pids=$(pgrep -P "$init")
    # The memory of PID 1 and its children counts, without that of the ten programs.
    for pid in $init $pids; do
        grep -qxE 'sleep|bash' "/proc/$pid/comm" || memory+=("/proc/$pid/smaps_rollup")
    done
    sample 'memory with code (PSS), kB' "$(awk '$1 == "Pss:" { sum += $2 } END { print sum }' "${memory[@]}")"
    sample 'private dirty memory, kB' "$(awk '$1 == "Private_Dirty:" { sum += $2 } END { print sum }' "${memory[@]}")"
    calls=$(time_calls)
    sample '100 calls of getProcessInfo, µs' "$calls"
}

case ${1:-} in
'' | -h | --help)
    sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//;p}' "$0"
    exit 64
    ;;
--ours) measure 'initctl run' ours "$(realpath "$2")/initctl" run ;;
--theirs) measure supervisord peer supervisord -c ;;
*)
    # A page of a program that is not written back yet would count as dirty.
    sync "$1"/{clusteros-init,logd,initctl}
    for ((round = 0; round < ${BENCH_ROUNDS:-15}; round++)); do
        for program in --ours --theirs; do "${isolated[@]}" "$0" "$program" "$1"; done
    done
    ;;
esac
