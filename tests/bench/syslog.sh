#!/usr/bin/env bash
# Measures how long one program takes to send messages to /dev/log, alternating between logd and busybox syslogd. A
# round counts only if the log file then has every message. It prints the samples as JSON (see tests/bench/report.rs);
# `tests/bench/run syslog` makes a table of them. It needs root and an idle host.
#
#   tests/bench/syslog.sh DIR    DIR has clusteros-init and logd
#
# BENCH_ROUNDS is the number of rounds (15), and BENCH_MESSAGES that of the messages in each (20000).
set -euo pipefail
# shellcheck source=tests/kit/check.sh
. "$(dirname "${BASH_SOURCE[0]}")/../kit/check.sh"
# shellcheck source=tests/kit/network.sh
. "$(dirname "${BASH_SOURCE[0]}")/../kit/network.sh"
trap 'rm -rf "$checks"' EXIT
# The trap of check.sh would add to the measured times.
trap - DEBUG
messages=${BENCH_MESSAGES:-20000}

# `has_all_messages FILE` succeeds if FILE has every message.
has_all_messages() { [ "$(grep -c 'app: ' "$1")" = "$messages" ]; }

# `send PROGRAM ROLE FILE` sends the messages, and prints the sample to descriptor 3.
send() {
    within "$generous" test -S /dev/log
    seq "$messages" >/run/messages
    local from=${EPOCHREALTIME/[.,]/} micros
    logger -t app </run/messages
    micros=$((${EPOCHREALTIME/[.,]/} - from))
    within 10 has_all_messages "$3"
    printf '{"table":"/dev/log","row":"time per message, ns","program":"%s","role":"%s","samples":[%d]}\n' \
        "$1" "$2" $((micros * 1000 / messages)) >&3
}

# Gives this mount namespace an empty /dev, /run and /var/log.
mount_own() {
    mount -t tmpfs none /run
    mount -t tmpfs none /var/log
    mkdir /run/dev
    mount -t tmpfs none /run/dev
    touch /run/dev/null
    mount --bind /dev/null /run/dev/null
    mount --rbind /run/dev /dev
}

case ${1:-} in
'' | -h | --help)
    sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//;p}' "$0"
    exit 64
    ;;
--send) send logd ours /var/log/cluster-os/syslog.log ;;
--logd)
    mount_own
    echo 'unit.idle.exec = ["sleep", "1000"]' >/run/units.toml
    rm -rf "$checks"
    # As in a container, a reader takes the lines from standard output, too.
    mkfifo /run/out
    cat /run/out >/dev/null &
    exec "$2/clusteros-init" --units /run/units.toml -- "$0" --send >/run/out
    ;;
--busybox)
    mount_own
    busybox syslogd -n -O /var/log/messages &
    send 'busybox syslogd' peer /var/log/messages
    ;;
*)
    for ((round = 0; round < ${BENCH_ROUNDS:-15}; round++)); do
        # In a new network namespace a socket queues the kernel's default of 10 messages.
        for program in --logd --busybox; do "${isolated[@]}" "$0" "$program" "$1" 3>&1; done
    done
    ;;
esac
