# The status names the cause of a failure, and its advice works as typed: for a wrong command, a broken pod network, a
# k3s that exits, a volume on a dead node, and a lost quorum. node2 and node3 do not come back.
#
# Bed: BED_SERVERS=2
# shellcheck shell=bash disable=SC2154

# `await_line K PATTERN` waits until the status of node K has a matching line, and prints it.
await_line() { eventually "$generous" agent_prints "$1" status "$2" || because "the status is: $(on "$1" node-agent status)"; }
is_silent_on() { ! agent_prints "$1" status "$2"; }

memory_is_kept() {
    kube get --raw /api/v1/nodes/node3/proxy/configz |
        jq -e '.kubeletconfig | .systemReserved.memory and .evictionHard["memory.available"] and .evictionHard["nodefs.available"]'
}

a_wrong_command() {
    local line
    kube create deployment typo --image=bed.invalid/busybox:1 -- /app/servr || return
    line=$(await_line 1 'default/typo .*keeps exiting') || return
    on 1 sh -c "${line##*on a server: }" | grep 'no such file' || return
    kube delete deployment typo
}

a_lost_link() {
    is_silent_on 1 'out of reach' || return
    on 3 ip link delete flannel.1 || return
    await_line 1 "the pods of node3 are out of reach.*'initctl restart k3s' on node3" || return
    is_silent_on 1 'pods of node[12]' || return
    on 3 initctl restart k3s || return
    eventually "$generous" is_silent_on 1 'out of reach'
}

a_k3s_that_exits() {
    local file=$LAB_STATE/node3/rancher/lib/k3s/agent/etc/kubelet.conf.d/causes.conf
    printf '%s\n' 'apiVersion: kubelet.config.k8s.io/v1beta1' 'kind: KubeletConfiguration' 'maxPods: -1' >"$file" || return
    on 3 systemctl restart --no-block k3s || return
    await_line 3 'k3s keeps failing.*its log says: .*maxPods' || return
    rm "$file" || return
    on 3 systemctl restart --no-block k3s || return
    eventually "$generous" on 3 node-agent status --check
}

a_volume_on_a_dead_node() {
    on 3 mkdir -p /var/lib/rancher/db || return
    kube apply -f - <<'END' || return
apiVersion: v1
kind: List
items:
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: db}
  spec:
    capacity: {storage: 1Gi}
    accessModes: [ReadWriteOnce]
    local: {path: /var/lib/rancher/db}
    nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node3]}]}]}}
- {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: db}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
- apiVersion: v1
  kind: Pod
  metadata: {name: db}
  spec:
    volumes: [{name: data, persistentVolumeClaim: {claimName: db}}]
    containers: [{name: db, image: 'bed.invalid/busybox:1', volumeMounts: [{name: data, mountPath: /data}]}]
END
    kube wait pod/db --for=condition=Ready --timeout=180s || return
    bed_kill 3 || return
    await_line 1 'wait for their volumes on node3.*default/db' || return
    is_silent_on 1 'taint|out of reach'
}

a_lost_quorum() {
    local line
    bed_kill 2 || return
    line=$(await_line 1 '^wrong .*etcd needs 2 of its 2 servers: node2 is missing') || return
    on 1 timeout 600 sh -c "${line##*on node1: }" || return
    eventually "$generous" is_silent_on 1 'etcd needs'
}

for name in memory_is_kept a_wrong_command a_lost_link a_k3s_that_exits a_volume_on_a_dead_node a_lost_quorum; do
    step "causes-${name//_/-}" "$name"
done
