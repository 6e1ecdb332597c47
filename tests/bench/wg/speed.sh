#!/usr/bin/env bash
# Measures TCP throughput through userspace WireGuard between two network namespaces, alternating between the programs.
# It prints the samples as JSON (see tests/bench/report.rs); `tests/bench/run speed` makes a table of them. It needs
# root and an idle host.
#
#   tests/bench/wg/speed.sh NAME=PROGRAM...    PROGRAM is a node-agent or wireguard-go; the first one is ours
#
# BENCH_ROUNDS is the number of rounds (7), and BENCH_SECONDS the length of each run (4).
set -euo pipefail
# shellcheck source=tests/kit/check.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../kit/check.sh"
# shellcheck source=tests/kit/network.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../kit/network.sh"
rounds=${BENCH_ROUNDS:-7} seconds=${BENCH_SECONDS:-4}
[ $# -gt 0 ] || { sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//;p}' "$0"; exit 64; }
for command in ip wg iperf3 jq; do
    command -v "$command" >/dev/null || {
        echo "speed: error: unable to find $command: apt-get install iproute2 wireguard-tools iperf3 jq" >&2
        exit 69
    }
done
umask 077
dir=$(mktemp -d)
ends=("speed-$$-a" "speed-$$-b")
pids=()
# Stops the processes of the last run.
stop() {
    [ ${#pids[@]} = 0 ] || kill "${pids[@]}" 2>/dev/null || true
    wait "${pids[@]}" 2>/dev/null || true
    pids=()
}
trap 'stop; for end in "${ends[@]}"; do remove_host "$end" 2>/dev/null || true; done; rm -rf "$dir" "$checks"' EXIT
trap 'exit 130' INT TERM
for end in "${ends[@]}"; do add_network "$end"; done
ip link add "wire$$" netns "${ends[0]}" type veth peer name "wire$$" netns "${ends[1]}"
for at in 0 1; do
    ip -n "${ends[at]}" address add "192.0.2.$((at + 1))/24" dev "wire$$"
    ip -n "${ends[at]}" link set "wire$$" up
    wg genkey >"$dir/key$at"
done

# Prints the total CPU time of both WireGuard processes, in clock ticks.
cpu_ticks() {
    for pid in "${pids[@]}"; do cut -d ' ' -f 14,15 "/proc/$pid/stat"; done | awk '{ sum += $1 + $2 } END { print sum }'
}

# `device_answers NAMESPACE NAME` succeeds if the WireGuard device NAME answers `wg show`.
device_answers() { ip netns exec "$1" wg show "$2" >/dev/null 2>&1; }
# Succeeds if the iperf3 server is listening.
iperf_listens() { [ -n "$(ip netns exec "${ends[1]}" ss -Hltn 'sport = :5201')" ]; }

# `start_device PROGRAM INDEX NAME` starts PROGRAM in namespace INDEX (0 or 1), and waits for its device NAME.
start_device() {
    local root=$dir/$3
    if [[ $1 == *wireguard-go ]]; then
        ip netns exec "${ends[$2]}" "$1" -f "$3" >"$root.log" 2>&1 &
    else
        mkdir -p "$root/etc/cluster-os"
        printf 'discovery:\n  advertise: 192.0.2.%s\nnetworking:\n  interface: %s\n' "$(($2 + 1))" "$3" >"$root/etc/cluster-os/node.yaml"
        local node=(env NODE_NAME="$3" CLUSTER_AUTH_KEY=AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA= ip netns exec "${ends[$2]}" "$1" --root "$root")
        "${node[@]}" init >"$root.log" 2>&1
        "${node[@]}" wg0 >>"$root.log" 2>&1 &
    fi
    pids+=($!)
    within "$generous" device_answers "${ends[$2]}" "$3" || { cat "$root.log" >&2; exit 1; }
}

# `run NAME PROGRAM ROLE` measures one transfer through PROGRAM, and prints the samples labelled with NAME and ROLE.
run() {
    local name=$1 program=$2 role=$3 at other before ticks result
    for at in 0 1; do start_device "$program" "$at" "w$$n$at"; done
    for at in 0 1; do
        other=$((1 - at))
        ip netns exec "${ends[at]}" wg set "w$$n$at" private-key "$dir/key$at" listen-port 51820 peer "$(wg pubkey <"$dir/key$other")" \
            allowed-ips 203.0.113.0/24 endpoint "192.0.2.$((other + 1)):51820"
        ip -n "${ends[at]}" link set "w$$n$at" mtu 1420 up
        ip -n "${ends[at]}" address add "203.0.113.$((at + 1))/24" dev "w$$n$at"
    done
    ip netns exec "${ends[0]}" ping -q -c 1 -W 10 203.0.113.2 >/dev/null

    ip netns exec "${ends[1]}" iperf3 -s -1 >/dev/null &
    local server=$!
    within "$generous" iperf_listens

    before=$(cpu_ticks)
    result=$(ip netns exec "${ends[0]}" iperf3 -J -c 203.0.113.2 -t "$seconds")
    ticks=$(($(cpu_ticks) - before))
    wait "$server"
    stop

    jq -c --arg program "$name" --arg role "$role" --argjson ticks "$ticks" --argjson hertz "$(getconf CLK_TCK)" '
        .end.sum_received | (.bytes / 1e9) as $gb
        | ["time per GB, s", .seconds], ["CPU time per GB, both ends, s", $ticks / $hertz]
        | {table: "TCP through the tunnel", row: .[0], $program, $role, samples: [(.[1] / $gb * 1e4 | round) / 1e4]}' <<<"$result"
}

for ((round = 0; round < rounds; round++)); do
    role=ours
    for variant; do
        run "${variant%%=*}" "${variant#*=}" "$role"
        role=peer
    done
done
