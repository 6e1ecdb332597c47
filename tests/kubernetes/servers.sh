#!/usr/bin/env bash
# Tests restores of etcd and removals of servers with a real k3s, on three servers and an agent. It needs root, and no
# image.
#
# A snapshot is restored, also with a power cut, and a lost quorum is recovered. One server loses its disk and is
# replaced, the cluster shrinks to one server, and the agent is reinstalled.
#
#   K3S=/path tests/kubernetes/servers.sh
#   CHECKS='restore*'     only the checks whose name matches
#   LAB_BIN=DIR           our programs. Use a release build: a new member of etcd may never catch up through debug WireGuard
#   BED_KEEP=1            reuse the lab of an earlier run, and do not remove it on exit
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
BED=${BED:-closetcd}
# shellcheck source=tests/kubernetes/bed.sh
. "$repo/tests/kubernetes/bed.sh"
snapshot=$LAB_STATE/node1/snapshot

up() {
    local k
    for k in 1 2 3 4; do
        mkdir -p "$LAB_STATE/node$k/etc"
        echo 'k3s: {server: {disable: [coredns, local-storage, metrics-server, traefik]}}' >"$LAB_STATE/node$k/etc/node.yaml"
        printf '%s\n' private-sysctls NODE_K3S_IGNORE=cgroup-v2,oom-score >"$LAB_STATE/node$k/knobs"
        [ "$k" = 4 ] || echo NODE_ROLES=server >>"$LAB_STATE/node$k/knobs"
    done
    LAB_WAIT=600 lab up 4 --k3s "${K3S:?name the program of k3s}"
}

# `note K NAME` writes through the API of node K, and `has K NAMES` succeeds if that API has exactly these notes.
note() { eventually 200 apply "$1" "{apiVersion: v1, kind: ConfigMap, metadata: {name: note-$2}}"; }
apply() { on "$1" k3s kubectl apply --validate=false --request-timeout=20s -f - <<<$'---\n'"$2"; }
has() { [ "$(on "$1" k3s kubectl get configmaps -o name --request-timeout=10s | sed -n 's,.*/note-,,p' | paste -sd ' ')" = "$2" ]; }
all_have() {
    local k
    for k in 1 2 3; do eventually 400 has "$k" "$1" || because "node$k does not have exactly: $1" || return; done
}

# `follows K J` succeeds if node K has followed the last restore of node J.
last_restore() { jq -e .current.epoch "$LAB_STATE/node$1/lib/k3s-etcd.json"; }
follows() { last_restore "$2" && [ "$(last_restore "$1")" = "$(last_restore "$2")" ]; }

save() { note 1 a && on 2 node-agent etcd save - >"$snapshot" && note 1 b; }

mistakes() {
    refuses checksum on 1 node-agent etcd restore - --yes < <(head -c 100000 "$snapshot") &&
        refuses 'not a snapshot' on 1 node-agent etcd restore /etc/hosts --yes &&
        refuses 'not a snapshot' on 1 node-agent etcd verify /etc/hosts && on 1 node-agent etcd verify - <"$snapshot" &&
        refuses 'add --yes' on 1 node-agent etcd restore - <"$snapshot" &&
        refuses 'has its quorum' on 1 node-agent etcd restore --own-data --yes &&
        refuses 'run this on node1 or node2 or node3' on 4 node-agent etcd save &&
        has 1 'a b'
}

restore() {
    on 2 node-agent etcd restore - --yes <"$snapshot" && all_have a || return
    eventually 200 follows 4 2 || because "the agent has not restarted k3s" || return
    compgen -G "$LAB_STATE/node3/rancher/lib/k3s/server/db/etcd.before-*/member/wal" || because "node3 has lost its old data"
}

is_resetting() { on "$1" test -s /run/cluster-os/k3s-etcd.lock; }

# The second restore on one server gives etcd the cluster id of the first.
power_cut_in_the_reset() {
    note 1 c || return
    on 2 node-agent etcd restore - --yes <"$snapshot" &
    within 300 is_resetting 2 || because "no reset began" || return
    bed_kill 2 && lab start 2 && all_have a
}

sees_no_server() { on 3 node-agent peers --json | jq -e '[.peers[] | select(.k3s and .status == "alive")] == []'; }

lost_quorum() {
    note 3 d && bed_kill 1 && bed_kill 2 || return
    eventually 120 sees_no_server && on 3 node-agent etcd restore --own-data --yes && note 3 e || return
    lab start 1 && lab start 2 && all_have 'a d e'
}

# `nodes_are K TEXT` succeeds if the API of node K has exactly these Nodes, and all are Ready.
nodes_are() {
    [ "$(on "$1" k3s kubectl get nodes --no-headers --request-timeout=10s | awk '{ print $2 == "Ready" ? $1 : $2 }' | paste -sd ' ')" = "$2" ]
}

# Prints the command with which the status of node K says to remove its earlier installation.
advice() { on "$1" node-agent status | sed -n 's/.*if this node replaces it, type: //p' | grep .; }

# Follows "Without backups" in guide/recovery.md.
leave_lost_disk() {
    note 1 f && bed_kill 3 || return
    refuses 'its quorum is 2' on 4 node-agent remove node2 && refuses 'would stop' on 4 node-agent expel node2 || return
    rm -rf "$LAB_STATE"/node3/{lib,log,over,rancher}
    lab start 3 && eventually 120 advice 3 || because "the status of node3 names no command" || return
    refuses 'several nodes have that name' on 1 node-agent remove node3 && on 3 sh -c "$(advice 3)" || return
    eventually 400 nodes_are 3 'node1 node2 node3 node4' || because "node3 is not a Ready server"
}

# Follows "Shrink to one server" in guide/nodes.md. The server that stays is not the one that began the cluster.
leave_one_server() {
    on 2 node-agent etcd save - >"$snapshot" && on 2 node-agent remove node3 || return
    refuses 'would stop' on 2 node-agent expel node1 && on 2 node-agent remove node1 || return
    on 1 initctl restart k3s
    eventually 200 refuses_to_rejoin 1 || because "k3s on node1 has not stopped" || return
    bed_kill 1 && bed_kill 3 && note 2 g || return
    eventually 200 nodes_are 2 'node2 node4' || because "the Nodes are: $(on 2 k3s kubectl get nodes)" || return
    refuses 'needs a server that stays' on 4 node-agent remove node2 || return
    on 2 initctl restart k3s && note 2 h && on 2 k3s kubectl get configmap note-f &&
        eventually 200 on 2 node-agent status --check && eventually 200 on 4 node-agent status --check
}

# Follows "Without backups" in guide/recovery.md for the agent, whose new password k3s refuses.
leave_reinstalled_agent() {
    bed_kill 4 && rm -rf "$LAB_STATE"/node4/{lib,log,over,rancher} || return
    on 2 node-agent invite --env | grep -E '^(CLUSTER_AUTH_KEY|NODE_JOIN)=' >>"$LAB_STATE/node4/knobs"
    lab start 4 && eventually 120 advice 4 || because "the status of node4 names no command" || return
    on 4 sh -c "$(advice 4)" && eventually 300 nodes_are 2 'node2 node4'
}

leave_by_force() { refuses 'would stop' on 4 node-agent expel node2 && on 4 node-agent expel node2 --force; }

refuses_to_rejoin() { grep -q 'this server was removed from the cluster' "$LAB_STATE/node$1/log/k3s.log"; }

if [ -z "${BED_KEEP:-}" ]; then
    trap 'bed_down >/dev/null 2>&1' EXIT
    trap 'exit 143' TERM INT HUP
    bed_down >/dev/null 2>&1
fi
for step in up save mistakes restore power_cut_in_the_reset lost_quorum leave_lost_disk leave_one_server \
    leave_reinstalled_agent leave_by_force; do
    # Each check continues from the state that the one before has left.
    [ "$failed" != 0 ] || check "${step//_/-}" "$step"
done
summary
