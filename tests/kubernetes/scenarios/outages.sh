# The pods of a node without power run elsewhere, and `status` and `nodes` name what is wrong in Kubernetes. The checks
# type the commands that the status advises.
# shellcheck shell=bash disable=SC2154

# `both_say K PATTERN` waits until the status of node K, and `nodes` on node3, have a matching line.
both_say() {
    eventually "$generous" agent_prints "$1" status "$2" ||
        because "the status is: $(on "$1" node-agent status)" || return
    eventually "$generous" agent_prints 3 nodes "$2" || because "the nodes are: $(on 3 node-agent nodes)"
}

# `follow_advice PATTERN` runs the kubectl command at the end of that warning.
follow_advice() {
    local line
    line=$(eventually "$generous" agent_prints 1 status "$1") || return
    on 1 sh -c "k3s kubectl ${line##*k3s kubectl }"
}

passes_status_check() { on "$1" node-agent status --check; }
fails_status_check() { ! passes_status_check "$1"; }

# `tolerant NAME TOLERATIONS` creates a Deployment with one pod.
tolerant() {
    kube create deployment "$1" --image=bed.invalid/busybox:1 --replicas=0 &&
        kube patch deployment "$1" -p "spec: {replicas: 1, template: {spec: {tolerations: [$2]}}}"
}

workloads_on_node2() {
    kube cordon node1 node3 || return
    kube apply -f - <<'END' || return
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec: {terminationGracePeriodSeconds: 1, containers: [{name: db, image: 'bed.invalid/busybox:1'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: bare}
spec: {containers: [{name: bare, image: 'bed.invalid/busybox:1'}]}
END
    tolerant patient '{key: gpu, operator: Exists}, {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 300}' || return
    tolerant addon '{key: CriticalAddonsOnly, operator: Exists}' || return

    web_up web 2 || return
    kube rollout status statefulset/db --timeout=120s || return
    eventually "$generous" agent_prints 3 status "cordoned until 'kubectl uncordon'" || return
    eventually "$generous" agent_prints 1 nodes '^node3 .* cordoned$' || return
    kube uncordon node1 node3
}

# `runs_elsewhere NAME COUNT` succeeds if so many of its pods are ready on other nodes than node2.
runs_elsewhere() {
    [ "$(kube get pods -l "app=$1" --field-selector 'spec.nodeName!=node2' | grep -c ' 1/1 ')" = "$2" ]
}

# The restarted node-agent of the server has never seen node2 alive.
deployment_moves() {
    # The waits here and below are shorter than the five minutes after which Kubernetes itself evicts the pods.
    local end=$((SECONDS + 90))
    bed_kill 2 || return
    eventually 60 agent_prints 1 peers 'node2.*failed' || return
    on 1 initctl restart node-agent || return
    eventually $((end - SECONDS)) runs_elsewhere web 2 || because "the pods are: $(kube get pods -o wide)" || return
    kube get pod bare -o json | jq -e '.metadata.deletionTimestamp == null' || return
    eventually 30 runs_elsewhere addon 1 || return
    [ "$(pods_of patient | cut -d ' ' -f 2)" = node2 ] || return
    kube delete deployment patient addon
}

statefulset_is_freed() {
    both_say 3 'wait for node2.*default/db-0' || return
    follow_advice 'wait for node2' || return
    eventually 90 runs_elsewhere db 1
}

has_no_taint() { kube get node node2 -o json | jq -e '.spec.taints == null'; }
runs_a_new_pod() {
    kube run "$1" --image=bed.invalid/busybox:1 --overrides='{"spec": {"nodeSelector": {"kubernetes.io/hostname": "node2"}}}' || return
    kube wait "pod/$1" --for=condition=Ready --timeout=90s || return
    kube delete pod "$1" --grace-period=1 --wait=false
}

node2_returns() {
    lab start 2 || return
    eventually 120 has_no_taint || return
    runs_a_new_pod returned
}

# The bed has one server, so labels stand for the other members of etcd. The pod is never scheduled.
objects_are_named() {
    kube label nodes node1 node3 node-role.kubernetes.io/etcd=true || return
    kube apply -f - <<'END' || return
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Node, metadata: {name: ghost}}
- {apiVersion: v1, kind: Service, metadata: {name: vpn}, spec: {type: LoadBalancer, ports: [{port: 51820, protocol: UDP}]}}
- {apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: db}, spec: {maxUnavailable: 0, selector: {matchLabels: {app: db}}}}
- apiVersion: v1
  kind: Pod
  metadata: {name: speaker}
  spec: {hostNetwork: true, schedulerName: none, containers: [{name: a, image: a, ports: [{containerPort: 7946}]}]}
END
    both_say 1 'never allows an eviction.*default/db' || return
    both_say 3 'etcd needs 2 of its 2' || return
    both_say 3 'a Node ghost' || return
    both_say 3 'UDP port 51820 .*Service default/vpn' || return
    both_say 3 'TCP port 7946 .*pod default/speaker'
}

status_has_no_warning() { ! agent_prints 1 status '^warning'; }
warnings_end() {
    follow_advice 'a Node ghost' || return
    kube label nodes --all node-role.kubernetes.io/etcd- || return
    kube delete --wait=false service/vpn pod/speaker pdb/db statefulset/db deployment/web service/web || return
    eventually "$generous" status_has_no_warning
}

deleted_node_returns() {
    kube delete node node2 || return
    both_say 2 "no Node node2.*'initctl restart k3s-pods'" || return
    fails_status_check 2 || return
    on 2 initctl restart k3s-pods || return
    eventually "$generous" passes_status_check 2 || return
    runs_a_new_pod registered
}

# `restart_kubelet [SETTING...]` restarts k3s on node2 with these lines in kubelet's configuration.
restart_kubelet() {
    printf '%s\n' 'apiVersion: kubelet.config.k8s.io/v1beta1' 'kind: KubeletConfiguration' "$@" \
        >"$LAB_STATE/node2/rancher/lib/k3s/agent/etc/kubelet.conf.d/outages.conf"
    on 2 systemctl restart --no-block k3s
}

# kubelet refuses to start if its threshold and the reserved memory add up to more than the node has.
pressure_is_named() {
    restart_kubelet 'evictionHard: {nodefs.available: 99.9%, memory.available: 99.9%}' 'systemReserved: {memory: "0"}' || return
    both_say 2 'DiskPressure.*MemoryPressure' || return
    fails_status_check 2
}

failing_k3s_is_named() {
    restart_kubelet 'maxPods: -1' || return
    both_say 2 'k3s keeps failing' || return
    fails_status_check 2 || return
    restart_kubelet || return
    eventually "$generous" passes_status_check 2
}

check outage-workloads workloads_on_node2
[ "$failed" = 0 ] || return
check outage-a-deployment-moves-within-90-s deployment_moves
check outage-a-statefulset-is-freed statefulset_is_freed
check outage-the-node-works-again node2_returns
check outage-objects-are-named objects_are_named
check outage-warnings-end warnings_end
check outage-a-deleted-node-returns deleted_node_returns
check outage-pressure-is-named pressure_is_named
check outage-a-failing-k3s-is-named failing_k3s_is_named
