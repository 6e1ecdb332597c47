#!/usr/bin/env bash
# Tests a cluster of the real programs, in the lab of images/lab.sh. It needs root.
#
#   tests/lab/run.sh               LAB_BIN names prebuilt programs; without it, cargo builds debug ones
#   CHECKS='@(up|kill*)'           only the checks whose name matches; most need `up`
#   LAB_KEEP=1                     reuse the lab of an earlier run, and do not remove it on exit
#   LAB_NIGHTLY=1                  also test a mesh of 20 nodes
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/network.sh
. "$repo/tests/kit/network.sh"
# shellcheck source=tests/kit/api-server.sh
. "$repo/tests/kit/api-server.sh"

if [ "$(id -u)" != 0 ]; then
    skip lab "not root: namespaces and links cannot be made"
    summary
    exit
fi

export LAB_STATE=${LAB_STATE:-/var/lib/clusteros-lab-test} LAB_BRIDGE=${LAB_BRIDGE:-clostest} LAB_NET=${LAB_NET:-198.18.87.0/24} LAB_WAIT=${LAB_WAIT:-60}
lab() { "$repo/images/lab.sh" "$@"; }
if [ -z "${LAB_BIN:-}" ]; then
    (cd "$repo" && cargo build --bins) || exit 1
    LAB_BIN=${CARGO_TARGET_DIR:-$repo/target}/$(rustc -vV | sed -n 's/^host: //p')/debug
fi
export LAB_BIN
nodes=(1 2 3 4 5)
# Descriptor 3 is for output that is not the result of a check.
exec 3>&1
[ -n "${LAB_KEEP:-}" ] || trap 'lab down --purge >/dev/null 2>&1' EXIT

# --- querying the nodes --------------------------------------------------------------------------------------------

pid1() {
    local pid
    read -r pid _ <"$LAB_STATE/node$1/pid" || return
    [ -d "/proc/$pid" ] || return
    echo "$pid"
}

console() { echo "$LAB_STATE/node$1/console.log"; }
log_of() { echo "$LAB_STATE/node$1/log/$2.log"; }
node_id_of() { jq -er .node_id "$LAB_STATE/node$1/lib/identity.json"; }
mesh_address_of() { lab exec "$1" ip -4 -o address show dev wg0 2>/dev/null | sed -n 's/.*inet \([0-9.]*\).*/\1/p'; }
# `unit K UNIT FIELD` prints a field of UNIT from node K's status.json, or "null" if the unit has no such field.
unit() {
    jq -r --arg unit "$2" --arg field "$3" '.units[] | select(.name == $unit) | .[$field]' "/proc/$(pid1 "$1")/root/run/cluster-os/status.json" 2>/dev/null
}

unit_is() { [ "$(unit "$1" "$2" state)" = "$3" ]; }
unit_settled() { case $(unit "$1" "$2" state) in up | done) ;; *) false ;; esac; }

peers() {
    jq -r '[.peers[] | select(.verified)] | length' "/proc/$(pid1 "$1")/root/run/cluster-os/peers.json" 2>/dev/null
}

peers_are() { [ "$(peers "$1")" = "$2" ]; }
file_has() { grep -Eqs -- "$2" "$1"; }
file_sum() { sha256sum <"$1"; }
# `size FILE` prints the size of FILE in bytes, so that a check can read only what is appended later.
size() { stat -c %s "$1" 2>/dev/null || echo 0; }
# `since FILE OFFSET` prints what follows the first OFFSET bytes of FILE.
since() { tail -c "+$(($2 + 1))" "$1" 2>/dev/null; }
# `new_says FILE OFFSET PATTERN` succeeds if that part of FILE matches PATTERN.
new_says() { since "$1" "$2" | grep -E -- "$3" >/dev/null; }

mesh_pings() {
    local wanted=$((${#nodes[@]} * (${#nodes[@]} - 1))) said ended=0
    said=$(lab up "${#nodes[@]}" 2>&1) || ended=$?
    echo "$said"
    if [ $ended != 0 ] || ! grep -q "^$wanted of $wanted pings\$" <<<"$said"; then
        because "no full mesh: $(grep -E 'pings$' <<<"$said" || tail -n 1 <<<"$said")"
    fi
}

# --- the checks ----------------------------------------------------------------------------------------------------

first_up() {
    mesh_pings || return
    local k
    for k in "${nodes[@]}"; do
        [ "$(lab exec "$k" cat /proc/1/comm)" = clusteros-init ] ||
            because "PID 1 of node$k is $(lab exec "$k" cat /proc/1/comm)" || return
    done
}

second_up() {
    local before after
    before=$(for k in "${nodes[@]}"; do pid1 "$k"; done)
    mesh_pings || return
    after=$(for k in "${nodes[@]}"; do pid1 "$k"; done)
    [ "$before" = "$after" ] || because "nodes were started anew: $before became $after"
}

encrypted() {
    # The pings must have gone through WireGuard, so every peer must have a handshake, and bytes in both directions.
    local k dump
    for k in "${nodes[@]}"; do
        dump=$(lab exec "$k" wg show wg0 dump | tail -n +2) || because "wg show fails on node$k" || return
        echo "$dump"
        # Columns 5 to 7 are the time of the last handshake, the bytes received and the bytes sent.
        [ "$(awk '$5 > 0 && $6 > 0 && $7 > 0' <<<"$dump" | wc -l)" = $((${#nodes[@]} - 1)) ] ||
            because "not every peer of node$k has a handshake and bytes both ways" || return
    done
}

# `switches PID` prints the number of context switches of a process.
switches() { awk '/ctxt_switches/ { sum += $2 } END { print sum }' "/proc/$1/status"; }
# `rests PID` succeeds if that process sleeps for a second.
rests() { [ "$(switches "$1")" = "$(sleep 1 && switches "$1")" ]; }
idle() {
    local pid before after
    pid=$(pid1 3)
    # node-agent reports its tunnels some time after they work, and each report wakes PID 1.
    within "$generous" file_has "/proc/$pid/root/run/cluster-os/status.json" '4 peers, 4 connected' &&
        within "$generous" rests "$pid" ||
        because "node3 does not come to rest: $(lab exec 3 initctl status)" || return
    before=$(switches "$pid")
    sleep 20 # the length of the measurement
    after=$(switches "$pid")
    [ "$before" = "$after" ] || because "$((after - before)) context switches in 20 s"
}

# `has_changed_since FILE STAT` succeeds if the mtime, ctime or inode of FILE differs from the earlier STAT.
has_changed_since() { [ "$(stat -c %Y%Z%i "$1" 2>/dev/null)" != "$2" ]; }
# Checks that `systemctl` and `journalctl` work on a node.
habits() {
    local said
    said=$(lab exec 2 systemctl is-active node-agent.service) &&
        [ "$said" = active ] ||
        because "node-agent is ${said:-silent}" || return
    lab exec 2 systemctl status gossip wg0.service | grep 'Active: active (' || because "no status" || return
    lab exec 2 journalctl -u node-agent.service --since -1h -n 5 | grep . || because "no lines of node-agent" || return
    ! lab exec 2 systemctl disable gossip || because "it disables" || return
    [ "$(lab exec 2 systemctl is-system-running)" = running ] || because "it does not run"
}
outside_status() {
    local pid document
    pid=$(pid1 2)
    document=/proc/$pid/root/run/cluster-os/status.json
    local before at
    before=$(stat -c %Y%Z%i "$document" 2>/dev/null) || true
    at=$(size "$(console 2)")
    kill -USR1 "$pid"
    # The wait is short, because any later event also renews the document.
    within 10 has_changed_since "$document" "$before" || because "status.json stayed as it was" || return
    jq -e '.units | length > 3' "$document" || because "status.json is not a status document" || return
    within "$generous" new_says "$(console 2)" "$at" 'gossip.*up' || because "no table on the console"
}

# `is_up_anew K UNIT PID` succeeds if UNIT is up on node K, with a pid other than PID.
is_up_anew() {
    local new
    new=$(unit "$1" "$2" pid)
    [ -n "$new" ] || return
    [ "$new" != null ] || return
    [ "$new" != "$3" ] || return
    unit_is "$1" "$2" up
}

# `killed UNIT` kills UNIT on each node in turn, and checks that it restarts and that the mesh works afterwards.
killed() {
    local k old
    for k in "${nodes[@]}"; do
        old=$(unit "$k" "$1" pid)
        if [ "$old" = null ] || [ -z "$old" ]; then
            unit_is "$k" "$1" "done" || because "$1 on node$k has no process and is $(unit "$k" "$1" state)" || return
            continue
        fi
        lab exec "$k" kill -KILL "$old" || return
        # The wait is short, so that none of PID 1's timers wakes it first.
        within 30 is_up_anew "$k" "$1" "$old" ||
            because "$1 on node$k is $(unit "$k" "$1" state), pid $(unit "$k" "$1" pid) (was $old)" || return
    done
    mesh_pings
}

# `sees K NAME STATUS` succeeds if gossip on node K lists the member NAME with this status.
sees() { serf_of "$1" members -status="$3" -name="$2" | grep -q "^$2 "; }
stop_start() {
    local id address at
    id=$(node_id_of 3) address=$(mesh_address_of 3) at=$(size "$(log_of 1 gossip)")
    # Restarting only the unit gossip must not make the node leave the cluster.
    lab exec 3 initctl restart gossip --wait=30 || because "gossip is $(unit 3 gossip state) after a restart" || return
    # Gossip is up before it has joined, and can tell only the members that it knows of its leave.
    within "$generous" sees 3 node1 alive || because "node3 has not joined again: $(serf_of 3 members)" || return

    lab stop 3 || return
    # These waits end before gossip's next push/pull, and before the agent's next poll.
    within 10 sees 1 node3 left || because "node1 sees of node3: $(serf_of 1 members -name=node3)" || return
    within 10 new_says "$(log_of 1 gossip)" "$at" 'EventMemberLeave: node3' ||
        because "node1's log lacks the leave" || return
    [ "$(since "$(log_of 1 gossip)" "$at" | grep -c 'EventMemberLeave: node3')" = 1 ] ||
        because "node3 left more than once" || return
    within 10 peers_are 1 3 || because "node1 has $(peers 1) peers while node3 is gone" || return
    [ "$(cat "$LAB_STATE/node3/exit")" = 0 ] || because "PID 1 ended with $(cat "$LAB_STATE/node3/exit")" || return

    lab start 3 || return
    mesh_pings || return
    [ "$(node_id_of 3) $(mesh_address_of 3)" = "$id $address" ] ||
        because "came back as $(node_id_of 3) $(mesh_address_of 3), was $id $address"
}

# Checks that a killed node is reported as failed, and stays a peer.
crash() {
    kill -KILL "$(pid1 5)" || return
    within "$generous" sees 1 node5 failed || because "node1 sees of node5: $(serf_of 1 members -name=node5)" || return
    has_four_peers 1 || return
    ! lab status 2>"$checks/said" || because "a lab with a node that died is well" || return
    grep -q 'node5 has died' "$checks/said" || because "status says: $(tail -n 1 "$checks/said")" || return
    lab start 5 || return
    mesh_pings
}
# Checks that a node is unhealthy while its gossip is stopped or hung, or its userspace WireGuard is hung.
old_news() {
    local node=2
    lab exec "$node" node-agent status --check || because "it is not healthy to begin with" || return
    lab exec "$node" initctl stop gossip --wait || return
    # These waits, and those of `recovers_from_hang`, end before the agent's next poll, and before its report is stale.
    within 20 unhealthy "$node" 'gossip has not answered' ||
        because "without gossip: $(lab exec "$node" node-agent status --check 2>&1)" || return
    lab exec "$node" initctl start gossip --wait || return
    within 30 lab exec "$node" node-agent status --check ||
        because "with gossip again: $(lab exec "$node" node-agent status --check 2>&1)" || return
    recovers_from_hang "$node" gossip 'gossip does not answer' || return
    [ "$(unit "$node" wg0 pid)" = null ] || recovers_from_hang "$node" wg0 'wg0 does not answer'
}
# `recovers_from_hang K UNIT TEXT` suspends UNIT on node K with SIGSTOP. The node must be unhealthy, with TEXT as the
# reason, and must recover after SIGCONT.
recovers_from_hang() {
    local pid
    pid=$(unit "$1" "$2" pid)
    lab exec "$1" kill -STOP "$pid" || return
    within 20 unhealthy "$1" "$3" || because "with a hung $2: $(lab exec "$1" node-agent status --check 2>&1)" || return
    lab exec "$1" kill -CONT "$pid" || return
    within 30 lab exec "$1" node-agent status --check ||
        because "with $2 again: $(lab exec "$1" node-agent status --check 2>&1)"
}

unhealthy() {
    ! lab exec "$1" node-agent status --check 2>"$checks/said" &&
        grep -q "$2" "$checks/said"
}

has_four_peers() { peers_are "$1" 4 || because "node$1 has $(peers "$1") peers"; }

zombies() { lab exec "$1" sh -c 'grep -l "^State:.Z" /proc/[0-9]*/status 2>/dev/null | wc -l'; }
no_zombies() { [ "$(zombies "$1")" = 0 ]; }
orphans() {
    local began
    began=$SECONDS
    # shellcheck disable=SC2016 # the variables are the inner shell's
    lab exec 4 sh -c 'for w in 1 2 3 4; do ( i=0; while [ $i -lt 5000 ]; do ( : & ); i=$((i + 1)); done ) & done; wait' || return
    # The wait is short, because any later event also reaps the orphans.
    within 10 no_zombies 4 || because "$(zombies 4) zombies are left" || return
    echo "20,000 orphans in $((SECONDS - began)) s"
    unit_is 4 node-agent up || because "node-agent is $(unit 4 node-agent state)"
}

# `odd_node K KNOB...` stops node K, deletes its state, and writes these settings to its file `knobs` (see
# images/lab.sh).
odd_node() {
    local k=$1
    shift
    lab stop "$k" || return
    rm -rf "$LAB_STATE/node$k"
    mkdir -p "$LAB_STATE/node$k"
    printf '%s\n' "$@" >"$LAB_STATE/node$k/knobs"
}

stranger() {
    local k
    local -A at=()
    odd_node 6 "CLUSTER_AUTH_KEY=$(head -c 32 /dev/urandom | base64)" "NODE_JOIN=$(for k in "${nodes[@]}"; do printf '%s.%d,' "${LAB_NET%.*}" $((10 + k)); done | sed 's/,$//')" || return
    for k in "${nodes[@]}"; do at[$k]=$(size "$(log_of "$k" gossip)"); done

    lab start 6 || return
    for k in "${nodes[@]}"; do
        within "$generous" new_says "$(log_of "$k" gossip)" "${at[$k]}" 'no key here opens it from=' ||
            because "node$k's gossip log says nothing of a message that no key opens" || return
        since "$(log_of "$k" gossip)" "${at[$k]}" | grep -Em 1 'no key here opens it' || true
    done
    within "$generous" file_has "$(log_of 6 gossip)" 'no key here opens it|Failed to join' ||
        because "the stranger's gossip log does not say why it is alone" || return
    grep -Em 3 'no key here opens it|Failed to join' "$(log_of 6 gossip)" || true

    all_have_four_peers || return
    case $(peers 6) in '' | 0) ;; *) because "the stranger has $(peers 6) peers" || return ;; esac
    lab stop 6
}

# `serf_of K ARGUMENT...` runs the host's serf(1) against the RPC port of node K's gossip.
serf_of() {
    local pid password
    pid=$(pid1 "$1") || return
    password=$(jq -r .rpc_auth "/proc/$pid/root/run/cluster-os/serf.json") || return
    shift
    SERF_RPC_AUTH=$password nsenter --target "$pid" --net serf "$@"
}

# `impostor_node NAME` starts node7 as a gossip member named NAME, with the cluster key and node2's tags. It joins every
# node directly, because no node would tell the real node2 about a second node2.
impostor_node() {
    local tags
    odd_node 7 || return
    tags=$(serf_of 1 members -format=json | jq -c '.members[] | select(.name == "node2") | .tags')
    [ -n "$tags" ] || because "serf members knows no node2" || return
    mkdir -p "$LAB_STATE/node7/etc" "$LAB_STATE/node7/lib"
    jq -n --argjson tags "$tags" --arg name "$1" --arg key "$(<"$LAB_STATE/cluster.key")" --arg net "${LAB_NET%.*}" --arg self "${LAB_NET%.*}.17" \
        '{node_name: $name, tags: $tags, encrypt_key: $key, retry_join: [range(11; 16) | "\($net).\(.)"], bind: "0.0.0.0:7946", advertise: ($self + ":7946")}' >"$LAB_STATE/node7/lib/serf.json"
    printf '[unit.gossip]\nexec = ["gossipd", "-config-file=/var/lib/cluster-os/serf.json"]\n' >"$LAB_STATE/node7/etc/units.toml"
    lab start 7
}

all_have_four_peers() {
    local k
    for k in "${nodes[@]}"; do
        has_four_peers "$k" || return
    done
}

impostor_other_name() {
    local k
    local -A at=()
    for k in "${nodes[@]}"; do at[$k]=$(size "$(log_of "$k" node-agent)"); done
    impostor_node intruder || return
    for k in "${nodes[@]}"; do
        within "$generous" new_says "$(log_of "$k" node-agent)" "${at[$k]}" 'node-agent: (warning|error): .*intruder' ||
            because "node$k's node-agent says nothing of the intruder" || return
        since "$(log_of "$k" node-agent)" "${at[$k]}" | grep -m 1 intruder || true
    done
    all_have_four_peers || return
    lab stop 7 || return
    mesh_pings
}

impostor_same_name() {
    local k
    local -A at=()
    for k in "${nodes[@]}"; do at[$k]=$(size "$(console "$k")"); done
    impostor_node node2 || return
    for k in "${nodes[@]}"; do
        within "$generous" new_says "$(console "$k")" "${at[$k]}" 'Node name conflicts with another|Name conflict for .node2' ||
            because "node$k's log says nothing of two nodes named node2" || return
        since "$(console "$k")" "${at[$k]}" | grep -Em 1 '[Cc]onflict' || true
    done
    within "$generous" file_has "$(console 7)" 'minority in name conflict' ||
        because "the impostor was not voted down" || return
    all_have_four_peers || return
    lab stop 7 || return
    mesh_pings
}

# `error_line K PATTERN` waits until node K's console has an error or warning that matches PATTERN.
error_line() {
    within "$generous" file_has "$(console "$1")" "(error|warning): unable to .*$2" ||
        because "node$1's log has no line 'unable to ... $2'"
}

damaged_identity() {
    local file=$LAB_STATE/node4/lib/identity.json before
    lab stop 4 || return
    cp -a "$file" "$file.kept"
    head -c 40 "$file.kept" >"$file"
    before=$(file_sum "$file")
    : >"$(console 4)"

    lab start 4 || return
    error_line 4 'identity.json' || return
    grep -m 1 'identity.json' "$(console 4)" || return
    # The waits of 20 s, here and below, are shorter than PID 1's timers of 30 s.
    within 20 unit_is 4 identity failed || because "identity is $(unit 4 identity state)" || return
    within 20 unit_is 4 logd up || because "logd is $(unit 4 logd state)" || return
    [ "$(file_sum "$file")" = "$before" ] || because "the damaged file was overwritten" || return

    lab stop 4 || return
    mv "$file.kept" "$file"
    mesh_pings
}

four_mistakes() {
    local file=$LAB_STATE/node4/etc/units.toml before ended
    lab stop 4 || return
    cp -a "$file" "$file.kept"
    cat >"$file" <<'TOML'
[unit.one]
exce = ["true"]
exec = ["true"]
[unit.two]
exec = "true"
[unit.three]
exec = ["true"]
needs = ["for"]
[unit.four]
exec = ["true"]
restart = "sometimes"
TOML
    before=$(file_sum "$file")
    : >"$(console 4)"
    rm -f "$LAB_STATE/node4/exit"

    lab start 4 || true # PID 1 may exit before or after this command returns
    within 20 test -s "$LAB_STATE/node4/exit" || because "PID 1 did not end" || return
    cat "$(console 4)"
    ended=$(cat "$LAB_STATE/node4/exit")

    for line in 2 5 8 11; do
        file_has "$(console 4)" "units.toml:$line:" || because "the mistake in line $line is not named" || return
    done
    [ "$ended" = 78 ] || because "PID 1 ended with $ended, not 78" || return
    [ "$(file_sum "$file")" = "$before" ] || because "units.toml was overwritten" || return
    if lab exec 4 true 2>/dev/null; then
        because "node4 still runs"
        return
    fi

    mv "$file.kept" "$file"
    mesh_pings
}

missing_key() {
    odd_node 8 -CLUSTER_AUTH_KEY || return
    lab start 8 || return
    error_line 8 'CLUSTER_AUTH_KEY' || return
    grep -m 1 'CLUSTER_AUTH_KEY' "$(console 8)" || return
    within 20 unit_is 8 identity failed || because "identity is $(unit 8 identity state)" || return
    within 20 unit_is 8 logd up || because "logd is $(unit 8 logd state)" || return
    lab stop 8
}

# `without_wg0 K PATTERN` checks that wg0 on node K fails with an error that matches PATTERN, and that gossip starts
# anyway. It then stops the node.
without_wg0() {
    error_line "$1" "$2" || return
    grep -Em 1 "unable to .*$2" "$(console "$1")" || return
    within "$generous" unit_settled "$1" gossip || because "gossip is $(unit "$1" gossip state)" || return
    if unit_settled "$1" wg0; then
        because "wg0 is $(unit "$1" wg0 state) nevertheless"
        return
    fi
    lab stop "$1"
}

taken_port() {
    odd_node 9 || return
    mkdir -p "$LAB_STATE/node9/etc/units.d"
    cat >"$LAB_STATE/node9/etc/units.d/50-squatter.toml" <<'TOML'
[unit.squatter]
exec = ["gossipd", "-node=squatter", "-bind=0.0.0.0:51820", "-rpc-addr=127.0.0.1:7399"]
ready = "notify"
[unit.wg0]
needs = ["identity", "squatter"]
TOML
    lab start 9 || return
    without_wg0 9 51820
}

no_tun() {
    odd_node 10 no-tun || return
    # wg0 is forced into user space, because the kernel's WireGuard would need no TUN device.
    mkdir -p "$LAB_STATE/node10/etc/units.d"
    printf '[unit.wg0]\nexec = ["node-agent", "wg0", "--userspace"]\n' >"$LAB_STATE/node10/etc/units.d/50-userspace.toml"
    lab start 10 || return
    without_wg0 10 /dev/net/tun
}

no_net_admin() {
    odd_node 11 no-net-admin || return
    lab start 11 || return
    without_wg0 11 CAP_NET_ADMIN
}

# Prints the namespaces of all running nodes, and the pids of the parent and grandparent of each node's PID 1. It holds
# each namespace open by a descriptor in $held, because the kernel gives a free inode number to the next namespace.
belongings() {
    local dir pid parent namespace fd
    for dir in "$LAB_STATE"/node*/; do
        pid=$(pid1 "$(basename "${dir%/}" | tr -dc 0-9)") || continue
        parent=$(awk '/^PPid/ { print $2 }' "/proc/$pid/status")
        for namespace in "/proc/$pid/ns"/{pid,mnt,uts,ipc}; do
            exec {fd}<"$namespace" || return
            held+=("$fd")
            readlink "$namespace" || return
        done
        # The network namespace is not held open, because `lab down` waits for its end. A veth vanishes with it, and so
        # shows that it has ended.
        ip link add "${LAB_BRIDGE}w${#held[@]}" type veth peer name witness netns "$pid" || return
        printf '%s\n' "process:$parent" "process:$(awk '/^PPid/ { print $2 }' "/proc/$parent/status")"
    done
}

# Prints the processes in $checks/before that still exist, and its namespaces that a process or a mount still uses.
remaining_namespaces() {
    {
        # A process may end meanwhile.
        readlink /proc/[0-9]*/ns/{pid,mnt,uts,ipc,pid_for_children} 2>/dev/null || true
        printf '%s\n' /proc/[0-9]* | sed 's,/proc/,process:,'
        cut -d ' ' -f 4 /proc/self/mountinfo
    } | sort -u | grep -Fxf "$checks/before"
}
remaining_links_and_mounts() {
    ip -o link | grep -o "${LAB_BRIDGE}[^ @:]*" || true
    grep "$LAB_STATE" /proc/mounts
}
prints_nothing() { [ -z "$("$1")" ]; }
# `vanish FUNCTION` waits until FUNCTION lists nothing.
vanish() { within "$generous" prints_nothing "$1" || because "left behind: $("$1" | sort -u | tr '\n' ' ')"; }

down_leaves_nothing() {
    local held=() fd status=0
    belongings >"$checks/before" || status=1
    lab down && vanish remaining_namespaces || status=1
    for fd in "${held[@]}"; do exec {fd}<&-; done

    [ "$(grep -c process: "$checks/before")" -ge $((2 * ${#nodes[@]})) ] ||
        because "the lab's processes are not all to be found" || return
    [ "$status" = 0 ] || return
    vanish remaining_links_and_mounts
}

down_up() {
    [ "$(for k in "${nodes[@]}"; do node_id_of "$k"; done)" = "$ids" ] ||
        because "identities changed while the lab was down" || return
    mesh_pings || return
    [ "$(for k in "${nodes[@]}"; do node_id_of "$k"; done)" = "$ids" ] || because "node ids changed" || return
    [ "$(for k in "${nodes[@]}"; do mesh_address_of "$k"; done)" = "$addresses" ] ||
        because "addresses changed: $addresses"
}

# Checks that the lab works when the policy of FORWARD is DROP, as Docker sets it. The policy is set in a new network
# namespace, not on the host.
firewall() {
    # shellcheck disable=SC2016 # the variables are the inner shell's
    LAB_STATE=$checks/firewall "${own_network[@]}" sh -c '
        mount -t sysfs sysfs /sys || exit
        iptables -P FORWARD DROP || exit
        before=$(iptables -S FORWARD) || exit
        ended=0
        # Docker may also start later, and flushes the chain.
        "$0" up 2 &&
            iptables -F FORWARD &&
            "$0" status || ended=$?
        "$0" down --purge
        [ "$ended" = 0 ] && [ "$(iptables -S FORWARD)" = "$before" ]' "$repo/images/lab.sh"
}

# Checks that `down --purge` keeps unrelated files in the lab's state directory.
purge() {
    local state=$checks/purge kept
    mkdir -p "$state"/{node1,node_modules,image-0123456789ab,image-editor,images}
    LAB_STATE=$state LAB_BRIDGE=clospurge lab down --purge || return
    kept=$(cd "$state" && echo *)
    [ "$kept" = 'image-editor images node_modules' ] || because "kept: $kept"
}

# Checks that a lab with another LAB_STATE does not delete this lab's interfaces, even if LAB_BRIDGE names this lab's
# bridge. Also checks that LAB_NET cannot be changed while nodes run.
other_state() {
    local state=$checks/other
    LAB_STATE=$state LAB_BRIDGE=closother LAB_NET=198.18.88.0/24 lab up 1 || return
    LAB_STATE=$state lab down --purge || return
    [ -e "/sys/class/net/${LAB_BRIDGE}n1" ] || because "the link of this lab's node1 is gone" || return
    [ ! -e /sys/class/net/closother ] || because "the other bridge is left" || return
    ! LAB_NET=198.18.88.0/24 lab up "${#nodes[@]}" 2>"$checks/said" || because "it is up in two networks" || return
    grep -q 'and would not be reached' "$checks/said" ||
        because "up in another network says: $(tail -n 1 "$checks/said")"
}

# Enables the example gossip-serf.toml on node2, and checks that Serf's agent forms a mesh with gossipd on the other
# nodes.
real_serf() {
    local directory=$LAB_STATE/node2/etc/units.d serf_pid
    lab down || return
    nodes=(1 2 3)

    [ -e "$directory/gossip-serf.toml.example" ] || because "node2 has no example" || return
    cp "$directory/gossip-serf.toml.example" "$directory/gossip-serf.toml"
    LAB_WITH=serf mesh_pings || return
    [ "$(gossip_program 1) $(gossip_program 2) $(gossip_program 3)" = 'gossipd serf gossipd' ] ||
        because "gossip is $(gossip_program 1), $(gossip_program 2) and $(gossip_program 3)" || return

    rm "$directory/gossip-serf.toml"
    serf_pid=$(unit 2 gossip pid)
    lab exec 2 initctl reload || return
    within 30 is_up_anew 2 gossip "$serf_pid" ||
        because "gossip is $(unit 2 gossip state) after it is gossipd again" || return
    [ "$(gossip_program 2)" = gossipd ] || because "gossip of node2 is still $(gossip_program 2)" || return
    within "$generous" sees_all 2 3 || because "node2 sees $(serf_of 2 members)" || return
    mesh_pings
}
# `gossip_program K` prints the name of the program that the unit gossip runs on node K.
gossip_program() { lab exec "$1" cat "/proc/$(unit "$1" gossip pid)/comm"; }
# `sees_all K N` succeeds if gossip on node K lists N members as alive.
sees_all() { [ "$(serf_of "$1" members -status=alive | wc -l)" = "$2" ]; }

# Checks that ten nodes form a mesh from the cluster key alone, without join addresses or a bootstrap node. It prints
# how long that took.
key_alone() {
    local state=$checks/lan k started ended up_status=0
    lab down || return
    for k in {1..10}; do
        mkdir -p "$state/node$k"
        printf '%s\n' -NODE_BOOTSTRAP -NODE_ADVERTISE NODE_JOIN=lan >"$state/node$k/knobs"
    done

    LAB_STATE=$state lab up 10 | tee "$checks/lan.said" || up_status=1
    [ "$up_status" = 0 ] || tail -n 20 "$state"/node*/log/gossip.log
    started=$(stamp <"$state/node10/log/identity.log" | head -n 1)
    ended=$(cat "$state"/node*/log/node-agent.log | grep 'authenticated successfully' | stamp | sort -n | tail -n 1)
    LAB_STATE=$state lab down --purge

    grep -q '^90 of 90 pings$' "$checks/lan.said" || because "$(tail -n 1 "$checks/lan.said")" || return
    echo "# all ten are peers of each other $((ended - started)) ms after the start of the last" >&3
}
# Prints the timestamp of each log line on standard input, in milliseconds since the epoch.
stamp() { cut -d ' ' -f 1 | date -f - +%s%3N; }

# `k3s_knobs STATE K [KNOB...]` writes the knobs of a node with the fake k3s, which must leave the host's sysctls alone.
# It ignores two preflight checks, since the fake accepts cgroup v1, and starts no pod.
k3s_knobs() {
    mkdir -p "$1/node$2" || return
    printf '%s\n' private-sysctls NODE_K3S_IGNORE=cgroup-v2,oom-score "${@:3}" >"$1/node$2/knobs"
}

shared_values() {
    (cd /proc/sys && cat vm/overcommit_memory vm/panic_on_oom kernel/panic{,_on_oops} kernel/keys/root_max* fs/inotify/max_user_*)
}

# `ready_are STATE N` succeeds if the lab in the directory STATE reports all its N nodes as Ready in Kubernetes.
ready_are() {
    LAB_STATE=$1 lab status >"$checks/k3s.said" 2>&1 &&
        grep -q "^$2 of $2 nodes Ready in Kubernetes\$" "$checks/k3s.said"
}

# `killed_k3s STATE K` kills k3s on node K of the lab in STATE. It checks that k3s restarts, and that its old containerd
# is gone.
killed_k3s() {
    local LAB_STATE=$1 pid containerd
    pid=$(unit "$2" k3s pid)
    # pidof may also find k3s under the name containerd, so its pid is filtered out.
    containerd=$(lab exec "$2" pidof containerd | tr ' ' '\n' | grep -vx "$pid") ||
        because "k3s on node$2 has no containerd" || return
    lab exec "$2" kill -9 "$pid" || return
    within "$generous" is_up_anew "$2" k3s "$pid" ||
        because "k3s on node$2 is not back: $(unit "$2" k3s state)" || return
    lab exec "$2" test ! -d "/proc/$containerd" || because "the containerd of a killed k3s still runs on node$2"
}

# Checks that one command starts a k3s server and two agents, and that a restarted node becomes Ready again. Afterwards
# no cgroups or changed sysctls may remain on the host.
kubernetes() {
    local state=$checks/k3s k before ended=0 said
    fake_k3s "$checks/fake-k3s" || return
    lab down || return
    before=$(shared_values)
    for k in 1 2 3; do k3s_knobs "$state" "$k"; done

    said=$(LAB_WAIT="" LAB_STATE=$state lab up 3 --k3s "$checks/fake-k3s" 2>&1) || ended=1
    echo "$said"
    if [ "$ended" != 0 ]; then
        LAB_STATE=$state lab down --purge
        because "not every node is Ready: $(tail -n 1 <<<"$said")"
        return
    fi
    grep -q '^3 of 3 nodes Ready in Kubernetes$' <<<"$said" || ended=1

    killed_k3s "$state" 3 || { LAB_STATE=$state lab down --purge; return 1; }
    LAB_STATE=$state lab stop 2 &&
        LAB_STATE=$state lab start 2 &&
        within "$generous" ready_are "$state" 3 || ended=1
    LAB_STATE=$state lab down --purge
    [ "$ended" = 0 ] || because "node2 is not back: $(cat "$checks/k3s.said")" || return

    [ "$(shared_values)" = "$before" ] || because "values of the kernel are not as before" || return
    [ -z "$(find /sys/fs/cgroup -name "${LAB_BRIDGE}n*")" ] ||
        because "cgroups are left: $(find /sys/fs/cgroup -name "${LAB_BRIDGE}n*" | head -n 3)"
}

# A Node that is Ready from before its restart may become NotReady at kubelet's first report, so `lab up` waits for that.
# Here the report comes before the third question.
kubernetes_reports_late() {
    local state=$checks/late k ended=0 asked
    # shellcheck disable=SC2016 # the node's shell expands it
    fake_k3s "$checks/fake-k3s" 'last_heartbeat() {
        echo >>/run/asked
        if [ "$(wc -l </run/asked)" -lt 3 ]; then age=1800; else age=0; fi
        date -u -d "@$(($(date +%s) - age))" +%Y-%m-%dT%H:%M:%SZ
    }' || return
    lab down || return
    for k in 1 2; do k3s_knobs "$state" "$k"; done

    # This zone has daylight saving time all year.
    TZ=XST0XDT,0/0,J365/25 LAB_WAIT="" LAB_STATE=$state lab up 2 --k3s "$checks/fake-k3s" || ended=1
    asked=$(LAB_STATE=$state lab exec 1 grep -c '' /run/asked) || true
    LAB_STATE=$state lab down --purge

    [ "$ended" = 0 ] || because "not every node is Ready" || return
    [ "$asked" = 3 ] || because "the lab was up after ${asked:-no} questions"
}

# Checks that `lab up` stops waiting and shows the reason when the k3s server fails permanently. The agents would wait
# for it for ever.
kubernetes_refused() {
    local state=$checks/refused began=$SECONDS k said ended=0
    fake_k3s "$checks/fake-k3s" || return
    lab down || return
    for k in 1 2; do k3s_knobs "$state" "$k"; done
    mkdir -p "$state/node1/etc"
    echo 'k3s: {server: {disabel: [traefik]}}' >"$state/node1/etc/node.yaml"

    said=$(LAB_WAIT="" LAB_STATE=$state lab up 2 --k3s "$checks/fake-k3s" 2>&1) || ended=1
    LAB_STATE=$state lab down --purge
    echo "$said"

    [ "$ended" = 1 ] || because "the lab is up with a k3s that was refused" || return
    grep -q 'k3s on node1 is failed' <<<"$said" &&
        grep -q 'did you mean disable?' <<<"$said" ||
        because "the reason is not shown" || return
    [ $((SECONDS - began)) -lt 100 ] || because "it waited for $((SECONDS - began)) s"
}

# Starts three k3s servers with NODE_EXPECT=3 and no bootstrap node. Exactly one must initialise the k3s cluster, and
# the others must join it.
expect() {
    local state=$checks/expect k founder_config ended=0
    fake_k3s "$checks/fake-k3s" || return
    lab down || return
    for k in 1 2 3; do k3s_knobs "$state" "$k" -NODE_BOOTSTRAP NODE_JOIN=lan NODE_EXPECT=3; done

    LAB_STATE=$state lab up 3 --k3s "$checks/fake-k3s" || ended=1
    within "$generous" all_init_or_join "$state" || ended=1
    founder_config=$(grep -lx 'cluster-init: true' "$state"/node*/rancher/etc/k3s/config.yaml)
    # The path of the founder's config.yaml is $state/nodeK/..., from which this takes K.
    k=${founder_config#"$state/node"}
    LAB_STATE=$state mesh_address_of "${k%%/*}" >"$checks/first"
    grep -h 'servers of k3s' "$state"/node*/log/k3s.log || true
    [ "$ended" = 0 ] || tail -n 5 "$state"/node*/log/k3s.log
    LAB_STATE=$state lab down

    [ "$ended" = 0 ] || because "not every server has begun or joined" || return
    [ "$(wc -l <<<"$founder_config")" = 1 ] &&
        [ -n "$founder_config" ] ||
        because "the cluster was begun by: ${founder_config:-no server}" || return
    [ "$(cat "$state"/node*/rancher/etc/k3s/config.yaml | grep -cx "server: \"https://$(<"$checks/first"):6443\"")" = 2 ] ||
        because "the others join: $(grep -h ^server: "$state"/node*/rancher/etc/k3s/config.yaml | tr '\n' ' ')"
}
# `all_init_or_join STATE` succeeds once the k3s config.yaml of all three nodes in STATE has either `cluster-init` or
# `server`.
all_init_or_join() {
    [ "$(grep -lE '^(cluster-init|server):' "$1"/node[123]/rancher/etc/k3s/config.yaml 2>/dev/null | wc -l)" = 3 ]
}

alone() {
    lab down || return
    nodes=(1)
    mesh_pings
}

grow_after_a_rotation() {
    lab down --purge || return
    nodes=(1)
    mesh_pings || return

    lab exec 1 node-agent keys rotate || return
    nodes=(1 2)
    mesh_pings
}

lost_disk_after_a_rotation() {
    lab down --purge || return
    nodes=(1 2)
    mesh_pings || return
    lab exec 1 node-agent keys rotate || return

    lab stop 2 || return
    rm -rf "$LAB_STATE"/node2/{lib,log,over,rancher}
    lab start 2 || return

    mesh_pings
}

# The node's key is in a variable, which `lab exec` does not pass on. A key in node.yaml would have no effect.
expelled_node_returns() {
    lab down --purge || return
    nodes=(1 2)
    mesh_pings || return
    lab exec 1 node-agent expel node2 || return
    within "$generous" advises 2 "invite --env' on a member, then create its container anew with that CLUSTER_AUTH_KEY" || return

    lab stop 2 || return
    rm -r "$LAB_STATE/node2/lib" || return
    lab start 2 || return

    mesh_pings
}
advises() { has "$(lab exec "$1" node-agent status)" "$2"; }

many() {
    lab down || return
    mapfile -t nodes < <(seq 20)
    mesh_pings
}

# --- the order matters, since nearly all checks share one lab -------------------------------------------------------

[ -n "${LAB_KEEP:-}" ] || lab down --purge >/dev/null 2>&1
check up first_up
if [ "$failed" != 0 ]; then
    printf 'not ok lab: without a mesh there is nothing more to look at\n'
    summary
    exit 1
fi
# No node exists if CHECKS has left out `up`.
ids=$(for k in "${nodes[@]}"; do node_id_of "$k"; done 2>/dev/null)
addresses=$(for k in "${nodes[@]}"; do mesh_address_of "$k"; done)
check up-again second_up
check handshakes encrypted
check idle-pid1 idle
check status-from-outside outside_status
check habits habits
for unit in gossip node-agent wg0 logd; do check "kill-$unit" killed "$unit"; done
check stop-start stop_start
check crash crash
check old-news old_news
check orphans orphans
check stranger stranger
check impostor-other-name impostor_other_name
check impostor-same-name impostor_same_name
check damaged-identity damaged_identity
check four-mistakes four_mistakes
check missing-key missing_key
check taken-port taken_port
check no-tun no_tun
check no-net-admin no_net_admin
check firewall firewall
check purge purge
check other-state other_state
check down-leaves-nothing down_leaves_nothing
check down-up down_up
check real-serf real_serf
check alone alone
check key-alone key_alone
check kubernetes kubernetes
check kubernetes-reports-late kubernetes_reports_late
check kubernetes-refused kubernetes_refused
check expect expect
check grow-after-a-rotation grow_after_a_rotation
check lost-disk-after-a-rotation lost_disk_after_a_rotation
check expelled-node-returns expelled_node_returns
if [ -n "${LAB_NIGHTLY:-}" ]; then check twenty many; fi
summary
