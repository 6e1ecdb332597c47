# node2 runs one of two replicas, the only replica of another Service, and a pod with a volume that node3 can mount too.
# A false suspicion of node2 loses no request. After its power cut, the requests avoid it before Kubernetes has noticed.
# The pod with data waits until the owner frees it.
# shellcheck shell=bash disable=SC2154

shared_volume() {
    on 2 mkdir -p /var/lib/rancher/share || return
    on 3 mkdir -p /var/lib/rancher/share || return
    kube apply -f - <<'END'
apiVersion: v1
kind: PersistentVolume
metadata: {name: share}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /var/lib/rancher/share}
  claimRef: {namespace: default, name: share}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node2, node3]}]}]}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: share}
spec: {accessModes: [ReadWriteOnce], volumeName: share, resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: db}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      volumes: [{name: data, persistentVolumeClaim: {claimName: share}}]
      containers: [{name: db, image: 'bed.invalid/busybox:1', volumeMounts: [{name: data, mountPath: /data}]}]
END
}

# `is_on NAME NODE...` succeeds if the pods of that Deployment are on exactly these nodes.
is_on() { [ "$(pods_of "$1" | cut -d ' ' -f 2 | sort | xargs)" = "${*:2}" ]; }

# `answers_all NAME` sends 20 requests from node3 to that Service.
answers_all() {
    on 3 sh -c "for _ in \$(seq 20); do timeout 2 wget -q -O /dev/null http://$(service_address "$1")/ || exit; done"
}

workloads() {
    kube cordon node1 || return
    web_up web 2 || return
    kube cordon node3 || return
    shared_volume || return
    web_up web-only 1 || return
    kube rollout status deployment/db --timeout=120s || return
    kube uncordon node3 || return
    is_on web node2 node3 || return
    eventually "$generous" answers_all web || return
    eventually "$generous" answers_all web-only
}

has_withdrawn() { grep 'sending no more requests' <<<"$(on 1 initctl logs node-agent)"; }

suspect_falsely() {
    local gossip
    gossip=$(unit 2 gossip pid) || return
    on 2 kill -STOP "$gossip" || return
    # The waits in this file are shorter than the five minutes after which Kubernetes itself evicts the pods.
    eventually 60 has_withdrawn || return
    kube wait pods --all --for=condition=Ready --timeout=30s || return
    on 2 kill -CONT "$gossip" || return
    eventually "$generous" agent_prints 1 peers 'node2.*alive'
}

suspicion_loses_nothing() {
    local name status=0 senders=() log=$LAB_STATE/node3/requests
    for name in web web-only; do
        nsenter -t "$(pid1 3)" -n "$bed_sources/requests.pl" "$(service_address "$name")" >>"$log" &
        senders+=($!)
    done
    suspect_falsely || status=$?
    end_jobs "${senders[@]}"
    [ "$status" = 0 ] || return
    grep -qx ok "$log" || return
    ! grep -vx ok "$log"
}

requests_avoid_it() {
    bed_kill 2 || return
    eventually 30 answers_all web || return
    # Kubernetes must still take node2 for Ready, which shows that the requests avoid it before Kubernetes has noticed.
    is_ready 2
}

# A server replaces all pods of a node in one round, so the pod without data shows that the round has passed.
data_waits() {
    eventually 120 answers_all web-only || because "the pods are: $(kube get pods -o wide)" || return
    is_on db node2 || return
    kube get pods -l app=db -o json | jq -e '.items[0].metadata.deletionTimestamp == null'
}

data_is_freed() {
    local line
    line=$(eventually 60 agent_prints 1 status 'wait for node2.*default/db-') || return
    on 1 sh -c "k3s kubectl ${line##*k3s kubectl }" || return
    eventually 120 is_on db node3 || return
    kube rollout status deployment/db --timeout=120s
}

check lost-node-workloads workloads
[ "$failed" = 0 ] || return
check lost-node-a-false-suspicion-loses-nothing suspicion_loses_nothing
check lost-node-requests-avoid-it requests_avoid_it
check lost-node-a-pod-with-data-waits data_waits
check lost-node-the-owner-frees-it data_is_freed
