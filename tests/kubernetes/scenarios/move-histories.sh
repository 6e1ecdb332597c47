# A PostgreSQL that writes moves from agent to agent. In each move, a seeded choice cuts the power of the source, the
# heir or the server at a random moment. Before the last one, the source's k3s dies, and its pod goes on writing.
# No committed row may be lost, and no two nodes may ever run the database. BACKUP_SEED is the seed.
#
# Bed: BED_AGENTS=4
# shellcheck shell=bash disable=SC2154

# shellcheck source=tests/kubernetes/moves.sh
. "$bed_sources/moves.sh"

# The seconds of an undisturbed move, within which the power fails.
move_seconds=15

# Prints the nodes that run the database, by the cgroups of its processes. A command in a node that is just starting
# would see the processes of the host.
writers() { pgrep -x postgres | xargs -I {} grep -shoE "${LAB_BRIDGE}n[0-9]" /proc/{}/cgroup | sort -u | xargs; }

watch_writers() { while sleep 0.3; do writers || true; done >"$checks/writers"; }

power_cycle() { bed_kill "$1" && lab start "$1"; }

# `begin_move SOURCE HEIR` returns when the removal is recorded.
begin_move() {
    on 1 node-agent remove "node$1" --move-to "node$2" --yes >"$checks/said" 2>&1 &
    eventually "$generous" removal_is_recorded || because "$(<"$checks/said")"
}

has_arrived_on() {
    eventually "$very_generous" runs_on "node$1" || because "$(on 1 node-agent status; on "$1" node-agent status)" || return
    eventually "$generous" has_rows_until "$(last_committed)" || return
    eventually "$generous" grep -qx "${LAB_BRIDGE}n$1" "$checks/writers" || return
    ! grep ' ' "$checks/writers" || because 'two nodes have run the database' || return
    claims | diff "$checks/claims" -
}

# `move SOURCE HEIR FUNCTION...` moves the database while FUNCTION disturbs that.
move() {
    local watcher
    write_rows || return
    watch_writers &
    watcher=$!
    "${@:3}" "$1" "$2" && has_arrived_on "$2"
    local status=$?
    kill "$watcher"
    bed_kill "$1"
    return "$status"
}

# `power_fails VICTIM SECONDS SOURCE HEIR`
power_fails() {
    local -A node=([server]=1 [source]=$3 [heir]=$4)
    begin_move "$3" "$4" || return
    sleep "$2"
    power_cycle "${node[$1]}"
}

status_says() { [[ $(on 1 node-agent status) == *"$1"* ]]; }

# The writer runs in the pod, since `kubectl exec` ends with kubelet.
k3s_dies() {
    local log=${volume%/*}/pvc-1_default_db/committed
    kube exec postgresql-0 -- sh -c "while psql -XqAt -h /data -U postgres -c \
        'insert into rows select max(id) + 1 from rows returning id'; do sleep 1; done >/data/committed 2>&1 &" || return
    printf '%s\n' 'apiVersion: kubelet.config.k8s.io/v1beta1' 'kind: KubeletConfiguration' 'maxPods: -1' \
        >"$LAB_STATE/node$1/rancher/lib/k3s/agent/etc/kubelet.conf.d/wrong.conf" || return
    on "$1" systemctl restart --no-block k3s || return
    eventually "$generous" is_not_ready "$1" || return

    begin_move "$1" "$2" || return
    eventually "$very_generous" status_says 'nothing stops its pods' || because "$(on 1 node-agent status)" || return
    [ "$(writers)" = "${LAB_BRIDGE}n$1" ] || because 'the pod has ended by itself' || return
    on "$1" initctl stop k3s-pods --wait=300 || return
    on "$1" cat "$log" >"$checks/committed"
}

RANDOM=${BACKUP_SEED:-1}
victims=(server source heir)
first=$RANDOM

check move-histories-database-runs database_runs 5
for source in 2 3 4; do
    victim=${victims[(first + source) % 3]} seconds=$((RANDOM % move_seconds))
    step "move-histories-$victim-fails-after-$seconds-s" move "$source" $((source + 1)) power_fails "$victim" "$seconds"
done
step move-histories-k3s-dies-on-the-source move 5 1 k3s_dies
