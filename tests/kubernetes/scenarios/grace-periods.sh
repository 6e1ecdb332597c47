# A shutdown gives each pod its grace period, on an agent and on the only server. A pod that was killed is a finding after
# the next boot, and the status names one for which the container's budget is too short.
# shellcheck shell=bash disable=SC2154

storage=/var/lib/rancher/k3s/storage
# Traps for the apps. `slow` needs 50 s to stop, and logs each second. `deaf` ignores SIGTERM.
# shellcheck disable=SC2016 # the pod's shell expands it
slow='stop() { for i in `seq 50`; do echo $i >/data/log; sleep 1; done; echo clean >/data/log; exit; }; trap stop TERM'
deaf='trap "" TERM'

app_log_of() { echo "$LAB_STATE/node$1/rancher/lib/k3s/storage/$2/log"; }

# `app NAME GRACE TRAP K...` runs a StatefulSet on the first of these nodes. Each of them can mount its volume.
app() {
    local k
    for k in "${@:4}"; do mkdir -p "$(dirname "$(app_log_of "$k" "$1")")"; done
    kube apply -f - <<END || return
apiVersion: v1
kind: PersistentVolume
metadata: {name: $1, labels: {scenario: grace}}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $storage/$1}
  claimRef: {namespace: default, name: $1}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [$(printf 'node%s,' "${@:4}")]}]}]}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1, labels: {scenario: grace}}
spec: {accessModes: [ReadWriteOnce], volumeName: $1, resources: {requests: {storage: 1Gi}}}
END
    kube wait "pvc/$1" --for='jsonpath={.status.phase}=Bound' --timeout=120s || return

    kube cordon node1 node2 node3 || return
    kube uncordon "node$4" || return
    kube apply -f - <<END || return
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: $1, labels: {scenario: grace}}
spec:
  selector: {matchLabels: {app: $1}}
  template:
    metadata: {labels: {app: $1, scenario: grace}}
    spec:
      terminationGracePeriodSeconds: $2
      volumes: [{name: data, persistentVolumeClaim: {claimName: $1}}]
      containers:
      - name: app
        image: bed.invalid/busybox:1
        command: [sh, -c, '$3; echo up >/data/log; sleep 100000 & wait']
        volumeMounts: [{name: data, mountPath: /data}]
END

    within "$generous" app_has_written "$4" "$1" up || return
    kube uncordon node1 node2 node3
}

# `app_has_written K NAME PATTERN` succeeds if that is what the app has last written on node K.
app_has_written() { grep -qsx "$3" "$(app_log_of "$1" "$2")"; }
ended_cleanly() { app_has_written "$1" "$2" clean || because "$2 was killed after $(cat "$(app_log_of "$1" "$2")") of its 120 s"; }

# The nodes have the shipped timeouts.
workloads() {
    local k
    for k in 1 2; do
        rm -f "$LAB_STATE/node$k/etc/units.d/bed.toml" || return
        on "$k" initctl reload || return
    done

    app db1 120 "$slow" 1 || return
    app mover 120 "$slow" 1 3 || return
    app db2 120 "$slow" 2 || return
    app patient 600 'trap exit TERM' 2 || return
    app deaf 3 "$deaf" 2 || return
    app deaf-mover 3 "$deaf" 2 3
}

# `pod_stops_are K KEY PODS` succeeds if the findings of node K whose key ends with KEY name exactly PODS. In PODS,
# commas separate the pods of one finding, and spaces separate the findings.
pod_stops_are() {
    local said
    said=$(jq -nr --arg key "$2" '[input.findings[]? |
        select(.kind == "pod_stop" and (.key | endswith($key))) | [.text | scan("default/([a-z0-9-]+)")[]] | join(",")] | join(" ")' \
        <<<"$(on "$1" node-agent status --json)") || return
    [ "$said" = "$3" ] || because "node$1 names '$said' for $2, not '$3'" || return
    if [ -n "$said" ]; then
        echo pod_stop >>"${SEEN_FINDINGS:-/dev/null}"
    fi
}

# `boots K NAME` starts node K, and waits until that app runs there.
boots() {
    lab start "$1" || return
    within "$generous" unit_is "$1" k3s-node 'done' || return
    within "$generous" app_has_written "$1" "$2" up
}

agent_waits() {
    lab stop 2 || return
    ended_cleanly 2 db2 || return
    boots 2 db2
}

kills_are_reported() {
    pod_stops_are 2 grace-period deaf-0,deaf-mover-0 || return
    pod_stops_are 2 cut-short '' || return
    kube delete statefulset deaf deaf-mover patient --cascade=foreground --timeout=120s
}

server_waits() {
    lab stop 1 || return
    ended_cleanly 1 db1 || return
    ended_cleanly 1 mover || return
    within "$generous" app_has_written 3 mover up || because "mover has no replacement while the API is off" || return
    boots 1 db1 || return
    pod_stops_are 1 grace-period '' || return
    pod_stops_are 1 cut-short ''
}

# `interrupt SIGNAL PODS` sends that signal to the PID 1 of node2 while db2 stops. After the next boot, the findings
# must name PODS as cut short.
interrupt() {
    local pid
    pid=$(pid1 2) || return
    kill -INT "$pid" || return
    within "$generous" app_has_written 2 db2 '[0-9]*' || return
    kill "-$1" "$pid" || return
    # This wait is shorter than the grace period of db2.
    within 20 test ! -e "/proc/$pid" || because "node2 still waits" || return
    bed_kill 2
    boots 2 db2 || return
    pod_stops_are 2 cut-short "$2"
}

remove_workloads() {
    kube delete statefulset -l scenario=grace --cascade=orphan || return
    kube delete pods -l scenario=grace --grace-period=1 || return
    kube delete pvc,pv -l scenario=grace
}

check grace-workloads workloads
[ "$failed" = 0 ] || return
check grace-status-names-the-pod-that-needs-more pod_stops_are 2 budget patient-0
check grace-an-agent-waits-for-its-database agent_waits
check grace-killed-pods-are-a-finding kills_are_reported
check grace-the-only-server-waits-for-both-databases server_waits
[ "$failed" = 0 ] || return
check grace-a-second-ctrl-c-hurries interrupt INT db2-0
check grace-the-runtimes-kill-is-a-finding interrupt KILL 'db2-0 db2-0'
check grace-workloads-are-removed remove_workloads
