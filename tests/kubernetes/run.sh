#!/usr/bin/env bash
# Tests nodes with real Kubernetes, on the test bed of bed.sh: a server and two agents. It needs root and micromamba.
#
#   tests/kubernetes/run.sh                 all files of scenarios/, in the order of their names
#   tests/kubernetes/run.sh SCENARIO...     only these, such as `restarts` for scenarios/20-restarts.sh
#                                           a file without a number, such as `outages`, runs only by name
#   CHECKS='kill*'                          only the checks whose name matches
#   LAB_BIN=DIR                             prebuilt programs; without it, cargo builds debug ones
#   BED_KEEP=1                              reuse the bed of an earlier run, and do not remove it on exit
#
# Each scenario finds all nodes Ready, and must leave them so. Only the last one takes a node away. The first three
# share the Deployment `web`, which the third removes. A scenario that needs another bed sets the variables of bed.sh in
# a line such as `# Bed: BED_SERVERS=3`.
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kubernetes/bed.sh
. "$repo/tests/kubernetes/bed.sh"

skip_all() {
    CHECKS='*' skip kubernetes "$1"
    summary
    exit
}
[ "$(id -u)" = 0 ] || skip_all "not root: namespaces and links cannot be made"
command -v micromamba >/dev/null || skip_all "micromamba, which fetches Kubernetes, is not installed"

scenarios=()
for name in "${@:-*}"; do
    if [ -e "$bed_sources/scenarios/$name.sh" ]; then
        scenarios+=("$bed_sources/scenarios/$name.sh")
        continue
    fi
    # shellcheck disable=SC2206 # the name may be a pattern
    scenarios+=("$bed_sources"/scenarios/??-$name.sh)
    [ -e "${scenarios[-1]}" ] || { echo "there is no scenario $name; see $bed_sources/scenarios" >&2 && exit 64; }
done

bed_of() { sed -n 's/^# Bed: //p' "$1"; }
for scenario in "${scenarios[@]}"; do
    [ "$(bed_of "$scenario")" = "$(bed_of "${scenarios[0]}")" ] ||
        { echo "${scenarios[0]##*/} and ${scenario##*/} need different beds; run them separately" >&2 && exit 64; }
done
for setting in $(bed_of "${scenarios[0]}"); do declare "$setting"; done

if [ -z "${LAB_BIN:-}" ]; then
    (cd "$repo" && cargo build --bins) || exit 1
    LAB_BIN=${CARGO_TARGET_DIR:-$repo/target}/$(rustc -vV | sed -n 's/^host: //p')/debug
fi
export LAB_BIN

# --- for the scenarios ---------------------------------------------------------------------------------------------

# `web_pids K` prints the pids of the web servers in the pods of node K, and fails if there is none.
web_pids() { on "$1" ps -o pid,args | sed -n 's,^ *\([0-9]*\) httpd -f -h /tmp$,\1,p' | grep .; }

# `web_answer K ADDRESS` prints the answer of that web server to node K.
web_answer() { on "$1" timeout 5 wget -q -O - "http://$2/"; }

# `all_answer K NAME` succeeds if each pod of that Deployment answers node K at its own address.
all_answer() {
    local pods pod address
    pods=$(pods_of "$2") || return
    [ -n "$pods" ] || return
    while read -r pod _ address; do
        [ "$(web_answer "$1" "$address" </dev/null)" = "$pod" ] || return
    done <<<"$pods"
}

# `three_answer ADDRESS COMMAND...` succeeds if three pods answer 30 requests from the shell that COMMAND starts.
three_answer() {
    [ "$("${@:2}" sh -c "for i in \$(seq 30); do timeout 5 wget -q -O - http://$1/ || exit; done" | sort -u | wc -l)" = 3 ]
}

# `agent_prints K COMMAND PATTERN` prints the matching lines of `node-agent COMMAND` on node K, and fails if there is none.
agent_prints() { grep -E "$3" <<<"$(on "$1" node-agent "$2" 2>&1)"; }

# `web_down NAME` removes what `web_up` has created.
web_down() { kube delete deployment,service "$1" --cascade=foreground --timeout=120s; }

# --- the run -------------------------------------------------------------------------------------------------------

# The end of each log, for a failure that happens on another computer.
show_logs() {
    local log
    for log in "$LAB_STATE"/node?/console.log "$LAB_STATE"/node?/rancher/lib/k3s/logs/*.log; do
        if [ -s "$log" ]; then
            tail -n 15 "$log" | cut -c 1-300 | sed "s,^,# ${log#"$LAB_STATE"/}: ,"
        fi
    done
}

nothing_is_left() {
    local left
    bed_down || return
    left=$(
        find /sys/fs/cgroup /sys/class/net -name "${LAB_BRIDGE}n[0-9]" -o -name "$LAB_BRIDGE" 2>/dev/null || true
        grep -F "$LAB_STATE/" /proc/self/mountinfo || true
        ls -d "$LAB_STATE" 2>/dev/null || true
    )
    [ -z "$left" ] || because "left on the host: $left"
}

if [ -z "${BED_KEEP:-}" ]; then
    trap 'bed_down >/dev/null 2>&1' EXIT
    trap 'exit 143' TERM INT HUP
    # A run that was killed may have left its bed.
    bed_down >/dev/null 2>&1
fi
CHECKS='*' check parts "$bed_sources/pack.sh"
CHECKS='*' step all-nodes-are-ready bed_up
for scenario in "${scenarios[@]}"; do
    # After a failure the bed is in an unknown state, and each further check would wait for its timeout.
    [ "$failed" = 0 ] || break
    # shellcheck source=/dev/null
    . "$scenario"
done
[ "$failed" = 0 ] || show_logs
[ -n "${BED_KEEP:-}" ] || CHECKS='*' check nothing-is-left-on-the-host nothing_is_left
summary
