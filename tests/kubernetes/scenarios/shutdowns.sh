# At a shutdown the pods that stay lose no request, and no pod stays Terminating. After all nodes were off, the pods do
# not all stay on one node.
# shellcheck shell=bash disable=SC2154

# `stubborn_workloads K` creates a DaemonSet without a preStop hook, and a StatefulSet on node K, which is 1 or 2.
# The StatefulSet's pod needs longer to stop than a drain, and mounts a file of the host. On the agent, the stop timeout
# is too short for that pod, as with a short budget.
stubborn_workloads() {
    local other=$((3 - $1)) table=$LAB_STATE/node$1/etc/units.d/bed.toml
    rm -f "$table"
    [ "$1" = 1 ] || printf '[unit.k3s-node]\nstop-timeout = "45s"\n' >"$table"
    on "$1" initctl reload || return

    kube cordon "node$other" node3 || return
    kube apply -f - <<'END' || return
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web-all}
spec:
  selector: {matchLabels: {app: web-all}}
  template:
    metadata: {labels: {app: web-all}}
    spec:
      containers:
      - name: web
        image: bed.invalid/busybox:1
        command: [sh, -c, 'hostname >/tmp/index.html; trap exit TERM; httpd -f -h /tmp & wait']
---
apiVersion: v1
kind: Service
metadata: {name: web-all}
spec: {selector: {app: web-all}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: slow}
spec:
  selector: {matchLabels: {app: slow}}
  template:
    metadata: {labels: {app: slow}}
    spec:
      terminationGracePeriodSeconds: 120
      volumes: [{name: zone, hostPath: {path: /etc/localtime, type: FileOrCreate}}]
      containers:
      - name: db
        image: bed.invalid/busybox:1
        command: [sh, -c, 'trap "trap \"\" TERM; sleep 50; exit" TERM; sleep 100000 & wait']
        volumeMounts: [{name: zone, mountPath: /etc/localtime}]
END

    kube rollout status statefulset/slow --timeout=120s || return
    kube uncordon "node$other" node3
}

has_lines() { [ "$(wc -l <"$1")" -ge "$2" ]; }

# `stop_loses_no_request K` sends requests from node3 until 100 of them have followed the stop of node K.
stop_loses_no_request() {
    local address client log=$checks/requests status=0
    kube rollout status daemonset/web-all --timeout=120s || return
    address=$(service_address web-all) || return
    # After an outage of the API, kube-proxy's watches back off for up to a minute, and it knows no new endpoint until then.
    eventually "$generous" three_answer "$address" on 3 || because "node3 does not reach all three pods" || return
    nsenter -t "$(pid1 3)" -n "$bed_sources/requests.pl" "$address" >"$log" &
    client=$!
    lab stop "$1" &&
        within 30 has_lines "$log" $(($(wc -l <"$log") + 100)) || status=1
    end_jobs "$client"
    uniq -c "$log"
    [ "$status" = 0 ] || because "the stop has failed, or a request hangs" || return
    ! grep -qv '^ok$' "$log" || because "requests were lost"
}

slow_has_moved() { [[ $(pods_of slow) == *' node'[13]' '* ]]; }

slow_pod_is_replaced() {
    # The waits from here on are shorter than the timers of Kubernetes and of the server, which also move pods.
    eventually 30 slow_has_moved || because "the pods are: $(kube get pods -o wide)" || return
    kube delete statefulset slow --cascade=orphan || return
    kube delete pod slow-0 --grace-period=1 || return
    lab start 2
}

all_on_node3() {
    within "$generous" unit_is 2 k3s-node 'done' || return
    kube cordon node1 node2 || return
    web_up web 3 || return
    kube uncordon node1 node2
}

# The API is off, so only the processes show the replacement.
slow_runs_on_an_agent() {
    grep 'sleep 100000' <<<"$(on 2 ps -o args && on 3 ps -o args)" | grep trap
}

is_spread() {
    [ "$(pods_of web | cut -d ' ' -f 2 | sort -u | xargs)" = 'node1 node2 node3' ] &&
        all_answer 1 web
}

agents_boot_first() {
    bed_kill 2 || return
    bed_kill 3 || return
    lab start 3 || return
    lab start 2 || return
    eventually "$generous" agent_prints 2 status '^kubernetes not known; every k3s server is off' ||
        because "$(on 2 node-agent status)"
}

pods_are_spread() {
    lab start 1 &&
        eventually 180 is_spread ||
        because "the pods are: $(kube get pods -o wide)" || return
    kube delete statefulset slow --cascade=orphan || return
    kube delete pod slow-0 --grace-period=1
}

all_on_the_server() { [ "$(pods_of web | grep -c ' node1 ')" = 3 ]; }

server_outlives_the_agents() {
    bed_kill 2 &&
        bed_kill 3 &&
        eventually 120 all_on_the_server &&
        lab start 2 &&
        lab start 3 &&
        eventually 180 is_spread || because "the pods are: $(kube get pods -o wide)" || return
    web_down web || return
    kube delete daemonset,service web-all
}

check shutdown-workloads stubborn_workloads 2
[ "$failed" = 0 ] || return
check shutdown-of-an-agent-withdraws-its-pods stop_loses_no_request 2
check shutdown-leaves-no-pod-terminating slow_pod_is_replaced
check shutdown-one-node-has-all-pods all_on_node3
check shutdown-workloads-on-the-server stubborn_workloads 1
check shutdown-of-the-only-server-withdraws-its-pods stop_loses_no_request 1
check shutdown-of-the-only-server-replaces-a-slow-pod eventually "$generous" slow_runs_on_an_agent
check shutdown-an-agent-names-the-missing-server agents_boot_first
check shutdown-pods-are-spread-afterwards pods_are_spread
check shutdown-pods-leave-a-server-that-outlived-the-agents server_outlives_the_agents
