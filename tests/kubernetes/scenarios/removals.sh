# node2 is removed while it has the virtual IP, a replica, and a StatefulSet's pod with a local volume and a budget. The
# budget delays the removal, which is cancelled and repeated. Then node3 is removed while it is dead. Run this scenario
# last, since the nodes do not come back.
# shellcheck shell=bash disable=SC2154

virtual_ip=${LAB_NET%.*}.50 said=$LAB_STATE/node3/remove.said
record=(configmap clusteros-removals --namespace=kube-system)

cordon_is() {
    local unschedulable
    unschedulable=$(kube get node node2 -o 'jsonpath={.spec.unschedulable}') || return
    [ "$unschedulable" = "$1" ]
}

has_no_removal() { kube get "${record[@]}" -o json | jq -e '.data["removals.json"] | fromjson | .removals == []'; }
db_runs() { on 2 ps -o args | grep -x 'sleep 86400'; }
web_is_on() { [ "$(pods_of web | cut -d ' ' -f 2 | xargs)" = "$1" ]; }

set_virtual_ip() {
    echo "virtual_ip: $virtual_ip" >>"$LAB_STATE/node$1/etc/node.yaml"
    on "$1" initctl restart identity node-agent || return
    eventually "$generous" agent_prints "$1" status '^virtual ip.*held by'
}

node2_has_work() {
    on 2 mkdir -p /var/lib/rancher/db || return
    kube create -f - <<END || return
apiVersion: v1
kind: PersistentVolume
metadata: {name: db}
spec:
  capacity: {storage: 1Mi}
  accessModes: [ReadWriteOnce]
  local: {path: /var/lib/rancher/db}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node2]}]}]}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: db}
spec: {minAvailable: 1, selector: {matchLabels: {app: db}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 2
      containers: [{name: db, image: 'bed.invalid/busybox:1', command: [sleep, '86400'], volumeMounts: [{name: data, mountPath: /data}]}]
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}]
END
    set_virtual_ip 2 || return
    set_virtual_ip 3 || return
    web_up web 3 || return
    kube rollout status statefulset/db --timeout=120s || return
    holds_address 2 "$virtual_ip"
}

a_terminal_is_asked_first() {
    local asked
    ! asked=$(echo n | script -qec "$bed_sources/../../images/lab.sh exec 3 node-agent remove node2" /dev/null) &&
        [[ $asked == *'will be lost: db'*'[y/N]'*'nothing was changed'* ]] || because "it said: $asked" || return
    refuses 'repeat the command with --yes' on 3 node-agent remove node2 --json </dev/null || return
    refuses 'not being removed' on 1 node-agent remove --cancel node2 || return
    db_runs
}

the_address_moves_before_the_drain() {
    on 3 node-agent remove node2 --yes >"$said" 2>&1 &
    # The waits in this file are shorter than the five minutes after which the server would check anyway.
    eventually 120 cordon_is true || because "it said: $(cat "$said")" || return
    holds_address 3 "$virtual_ip" &&
        ! holds_address 2 "$virtual_ip" ||
        because "node2 is cordoned, and holds the address" || return
    grep 'will be lost: db, claimed by default/data-db-0, in /var/lib/rancher/db' "$said"
}

a_removal_that_waits_is_cancelled() {
    eventually 150 grep 'disruption budget.*db-0' "$said" || because "it said: $(cat "$said")" || return
    kube get "${record[@]}" -o json | jq '{data}' >"$LAB_STATE/node1/record.json"
    on 3 node-agent remove --cancel node2 || return
    eventually 120 cordon_is '' || return
    eventually 60 has_no_removal || return
    db_runs || return
    eventually 60 grep 'the removal was cancelled' "$said"
}

# A backup tool might restore an old copy of the record.
an_earlier_record_removes_nothing() {
    kube delete pdb db || return
    kube patch "${record[@]}" --type=merge -p "$(cat "$LAB_STATE/node1/record.json")" || return
    # The request makes the server check the record now.
    refuses 'not being removed' on 1 node-agent remove --cancel node3 || return
    eventually 60 has_no_removal || return
    db_runs
}

no_pod_outlives_its_node() {
    on 3 node-agent remove node2 --json --yes | jq -e '.state == "removed" and .lost_volumes[0].name == "db"' || return
    ! db_runs || return
    ! web_pids 2 || return
    refuses NotFound kube get node node2 || return
    all_answer 1 web
}

# The status names a command that removes the finalizer, and it works when it is typed unchanged.
a_foreign_finalizer_is_named() {
    local line
    kube patch node node3 -p 'metadata: {finalizers: [example.com/disks]}' || return
    bed_kill 3 || return
    on 1 node-agent remove node3 --yes >"$said" 2>&1 &
    line=$(eventually "$generous" agent_prints 1 status 'the finalizer example.com/disks holds the Node node3') ||
        because "it said: $(cat "$said")" || return
    on 1 sh -c "k3s kubectl ${line##*k3s kubectl }" || return
    wait $!
}

a_dead_node_is_removed() {
    refuses NotFound kube get node node3 &&
        eventually 150 web_is_on 'node1 node1 node1'
}

for name in node2_has_work a_terminal_is_asked_first the_address_moves_before_the_drain a_removal_that_waits_is_cancelled \
    an_earlier_record_removes_nothing no_pod_outlives_its_node a_foreign_finalizer_is_named a_dead_node_is_removed; do
    step "${name//_/-}" "$name"
done
