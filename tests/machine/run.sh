#!/usr/bin/env bash
# Boots two QEMU machines with Debian's cloud kernel and clusteros-init as PID 1. It checks kernel WireGuard, gossip
# over the virtual network, pings through the tunnel, and power-off by a signal.
#
#   tests/machine/run.sh              LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"

if [ "$(uname -m)" != x86_64 ]; then
    skip boot "this machine is $(uname -m): the guests are x86_64"
    summary
    exit
fi
if grep -qsx ID=ubuntu /etc/os-release; then
    skip boot "this machine is Ubuntu, whose archive has no cloud kernel of Debian's"
    summary
    exit
fi
if [ "$(id -u)" != 0 ] && ! command -v qemu-system-x86_64 >/dev/null; then
    skip boot "no qemu-system-x86_64 here, and not root to install it"
    summary
    exit
fi

run=$(mktemp -d)
export APPLIANCE_RUN=$run
appliance() { "$repo/images/appliance/run" "$@"; }
# shellcheck disable=SC2329 # called by the trap
clean() {
    appliance stop >/dev/null
    rm -rf "$run"
}
trap clean EXIT

# `guest K SECONDS COMMAND` runs COMMAND in machine K's serial shell, and prints its output. It returns COMMAND's exit
# status, or 124 after SECONDS.
guest() {
    local dir=$run/node$1 mark=done.$RANDOM.$RANDOM line end=$((SECONDS + $2))
    local has_begun='' part=''
    [ -p "$dir/shell.in" ] && [ -p "$dir/shell.out" ] || return 124
    exec 3<>"$dir/shell.in" 4<>"$dir/shell.out"
    # The guest prints `begin.MARK`, the output, and `MARK=STATUS`. The terminal may also echo what is typed here, and
    # the empty quotes keep that echo from matching the two markers.
    printf 'echo begin.%s""; ( %s\n) 2>&1; echo %s""=$?\n' "$mark" "$3" "$mark" >&3
    while [ "$SECONDS" -lt "$end" ]; do
        # A read that times out may return part of a line, which is kept for the next read.
        if ! IFS= read -r -t 1 line <&4; then
            part+=$line
            continue
        fi
        line=$part${line%$'\r'} part=''
        if [[ $line == *"$mark="* ]]; then
            exec 3>&- 4>&-
            return "${line##*"$mark"=}"
        fi
        # Lines before the begin marker are late output of an earlier command that timed out.
        if [ -n "$has_begun" ]; then
            printf '%s\n' "$line"
        fi
        if [[ $line == *"begin.$mark" ]]; then
            has_begun=yes
        fi
    done
    exec 3>&- 4>&-
    return 124
}

# `address K` prints machine K's address on wg0.
address() { guest "$1" 10 'ip -4 -o address show dev wg0' | sed -n 's/.*inet \([0-9.]*\).*/\1/p'; }
key() { guest "$1" 10 'wg show wg0 public-key'; }
other() { echo $((3 - $1)); }
console_log_of() { echo "$run/node$1/console.log"; }

# Checks that two machines that are given only the cluster key form a cluster. They keep running for the later checks.
cluster() {
    local said
    said=$(APPLIANCE_WORDS=-b appliance 2 2>&1) || because "no cluster: $(tail -n 1 <<<"$said")" || return
    echo "$said"
    grep -qx '2 of 2 pings' <<<"$said" || because "no table: $said" || return
    [ "$(appliance exec node2 hostname)" = node2 ] ||
        because "node2 is not there: $(appliance exec node2 hostname 2>&1)" || return
    ! appliance 1 2>"$checks/said" || because "it boots machines beside those that are on" || return
    grep -q 'run stop$' "$checks/said" || because "with machines on it says: $(<"$checks/said")"
}
# Prints the pids of this test's QEMU processes.
qemu_pids() { pgrep -f "qemu-system-x86_64 .*$run/initramfs.cpio"; }
# Checks that Ctrl-C stops the machines while images/appliance/run waits for them.
interrupted() {
    local runner ended=0
    # A shell without job control makes background commands ignore SIGINT.
    env --default-signal=INT "$repo/images/appliance/run" --initramfs 1 &
    runner=$!
    within "$generous" qemu_pids || because "there is no machine to end" || return
    kill -INT "$runner"
    wait "$runner" || ended=$?
    [ "$ended" = 130 ] || because "it ended with $ended" || return
    [ -z "$(qemu_pids)" ] || because "still on: $(qemu_pids)"
}

has_serial_shell() { guest "$1" 5 true; }
booted() {
    local k began=$SECONDS
    for k in 1 2; do
        within "$generous" has_serial_shell "$k" ||
            because "machine $k has no shell yet; its console ends: $(tail -n 5 "$(console_log_of "$k")")" || return
    done
    guest 1 20 'uname -r; cat /proc/uptime'
    [ "$(guest 1 20 'readlink /proc/1/exe')" = /usr/bin/clusteros-init ] ||
        because "PID 1 is $(guest 1 20 'readlink /proc/1/exe')" || return
    echo "both answer after $((SECONDS - began)) s"
}

settled() {
    guest "$1" 10 'initctl status --json' |
        jq -e '[.units[] | select(.state != "off" and .state != "skipped")] | length >= 5 and all(.state == "up" or .state == "done")'
}
all_up() {
    local k
    for k in 1 2; do
        within "$generous" settled "$k" ||
            because "units of machine $k: $(guest "$k" 10 'initctl status' | tail -n +2 | tr '\n' ';')" || return
        guest "$k" 10 'initctl status'
    done
}

kernel_wg0() {
    local k
    for k in 1 2; do
        guest "$k" 10 'ip -d link show wg0; cat /sys/class/net/wg0/uevent'
        guest "$k" 10 'grep -q DEVTYPE=wireguard /sys/class/net/wg0/uevent' ||
            because "wg0 of machine $k is not the kernel's" || return
    done
}

# `knows_other K` succeeds if gossip on machine K sees both machines as alive. The timeout is long, because the shell
# runs one command at a time: after a timeout, each further one would wait for its predecessors, and time out too.
knows_other() { guest "$1" 120 'node-agent status --json' | jq -e '.gossip.alive == 2'; }
gossip() {
    local k
    for k in 1 2; do
        within "$generous" knows_other "$k" ||
            because "machine $k sees: $(guest "$k" 120 'node-agent status')" || return
        guest "$k" 5 'pidof gossipd && ! pidof serf' ||
            because "gossip of machine $k is not gossipd: $(guest "$k" 10 'initctl status gossip')" || return
    done
}

has_peer() { [ "$(guest "$1" 10 'wg show wg0 peers')" = "$(key "$(other "$1")")" ]; }
tunnel() {
    local k target dump
    for k in 1 2; do
        within "$generous" has_peer "$k" ||
            because "machine $k has not the other's key as its peer: $(guest "$k" 10 'wg show wg0')" || return
        target=$(address "$(other "$k")")
        [ -n "$target" ] || because "machine $(other "$k") has no address on wg0" || return
        guest "$k" 30 "n=0; until ping -c 1 -W 2 $target; do n=\$((n + 1)); [ \$n -lt 10 ] || exit 1; done" ||
            because "machine $k gets no answer from $target" || return
    done
    for k in 1 2; do
        dump=$(guest "$k" 10 'wg show wg0 dump' | tail -n +2)
        echo "$dump"
        [ "$(cut -f1 <<<"$dump")" = "$(key "$(other "$k")")" ] ||
            because "wg show on machine $k has another key" || return
        # Columns 5 to 7 are the time of the last handshake, the bytes received and the bytes sent.
        [ "$(awk '$5 > 0 && $6 > 0 && $7 > 0' <<<"$dump" | wc -l)" = 1 ] ||
            because "wg show on machine $k: no handshake or no bytes: $dump" || return
    done
}

# Checks that a link which is deleted while no agent watches it comes back.
deleted_link() {
    guest 1 60 'initctl stop node-agent --wait && ip link delete wg0 && initctl start node-agent' || return
    within "$generous" guest 1 10 "ping -c 1 -W 2 $(address 2)" || because "no tunnel: $(guest 1 10 'initctl logs node-agent')"
}

# Checks that steps of the wall clock do not disturb PID 1, whose timers use the time since boot.
clock_jumps() {
    local to
    for to in '1970-01-01 00:01:00' '2100-01-01 00:00:00'; do
        guest 1 10 "date -s '$to'" || because "the clock does not go to $to" || return
        guest 1 40 'initctl restart gossip --wait=30' ||
            because "at $to gossip is not up again: $(guest 1 10 'initctl status gossip')" || return
        guest 1 10 'killall -9 gossipd'
        # This wait, and that of `powers_off_by_signal`, is shorter than PID 1's timers.
        within 30 settled 1 || because "at $to: $(guest 1 10 'initctl status' | tail -n +2 | tr '\n' ';')" || return
        guest 1 10 'date; initctl status'
    done
}

# Checks that `initctl reexec` works although the kernel has passed an unknown argument, -b, to PID 1.
renewal() {
    guest 1 10 'tr "\0" "\n" </proc/1/cmdline' | grep -x -e -b || because "the kernel passed no -b" || return
    guest 1 20 'initctl reexec' || because "PID 1 does not go on: $(guest 1 10 'initctl reexec' | tail -n 1)"
}

has_qemu_exited() { [ -e "$run/node$1/exit" ]; }
# `powers_off_by_signal K SIGNAL` sends SIGNAL to PID 1 of machine K, and checks that the machine powers off cleanly.
powers_off_by_signal() {
    # This tmpfs stands in for a disk: PID 1 recognises a disk mount only by the name of its source.
    guest "$1" 10 'mkdir -p "/mnt/a disk" && mount -t tmpfs /dev/disk "/mnt/a disk"' ||
        because "no disk can be mounted" || return
    guest "$1" 1 "kill -$2 1" >/dev/null || true
    within 30 has_qemu_exited "$1" ||
        because "machine $1 is still on after 30 s; its console ends: $(tail -n 5 "$(console_log_of "$1")")" || return
    tail -n 5 "$(console_log_of "$1")"
    [ "$(cat "$run/node$1/exit")" = 0 ] || because "QEMU ended with $(cat "$run/node$1/exit")" || return
    ! grep -E 'unable to (make|unmount) ' "$(console_log_of "$1")" ||
        because "a disk stayed: $(grep -E -m 1 'unable to (make|unmount) ' "$(console_log_of "$1")")" || return
    grep -q 'Power down' "$(console_log_of "$1")" ||
        because "the kernel did not power down: $(tail -n 1 "$(console_log_of "$1")")"
}

no_panic() {
    local k
    for k in 1 2; do
        if grep -E 'Kernel panic|Oops|BUG:|Attempted to kill init' "$(console_log_of "$k")"; then
            because "machine $k: $(grep -E -m 1 'Kernel panic|Oops|BUG:|Attempted' "$(console_log_of "$k")")"
            return
        fi
    done
}

build() { "$repo/images/appliance/build" --initramfs; }
check build build
if [ "$failed" != 0 ]; then
    summary
    exit 1
fi
# The run of the cluster must keep the files in its directory that are not its own.
touch "$run/notes"
check cluster cluster
check boot booted
check notes-kept test -e "$run/notes"
if [ "$failed" = 0 ]; then
    check units-up all_up
    check kernel-wg0 kernel_wg0
    check gossip gossip
    check tunnel tunnel
    check deleted-link deleted_link
    check clock-jumps clock_jumps
    check renewal renewal
    check power-off-rtmin4 powers_off_by_signal 1 38
    check power-off-pwr powers_off_by_signal 2 PWR
fi
check no-panic no_panic
check interrupted interrupted
summary
