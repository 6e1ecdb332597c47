# The three servers of the first guide come back from their backups: after the loss of one disk, and after that of all.
# Each time etcd has three voters, and a pod has its file. In the second restore, the owner first chooses the wrong
# option, and the backup of another volume is damaged.
#
# Bed: BED_SERVERS=3 BED_EXPECT=1
# shellcheck shell=bash disable=SC2154

# shellcheck source=tests/kubernetes/backups.sh
. "$bed_sources/backups.sh"

cache=/var/lib/rancher/k3s/storage/pvc-0_default_cache

has_file() { [ "$(kube exec deployment/db -- cat /data/file)" = "$1" ]; }
write_pod_file() { kube exec deployment/db -- sh -c "echo $1 >/data/file"; }

# `await_whole_cluster TEXT K...` waits until the cluster of these computers works, and the pod's file has TEXT.
await_whole_cluster() {
    local k
    eventually "$generous" has_file "$1" ||
        because "$(for k in "${@:2}"; do on "$k" node-agent status || true; done; kube get nodes,pods -o wide)" || return
    for k in "${@:2}"; do
        eventually "$generous" sees_three_voters "$k" &&
            eventually "$generous" on "$k" node-agent status --check &&
            is_one_of_three "$k" ||
            because "$(on "$k" node-agent status)" || return
    done
}

back_up_nodes() { for k; do on "$k" node-agent backup now || return; done; }

pod_has_a_file() {
    local_volume 1 || return
    kube create deployment db --image=bed.invalid/busybox:1 --replicas=0 -- sleep 99999 || return
    kube patch deployment db -p 'spec: {replicas: 1, template: {spec: {volumes: [{name: db, persistentVolumeClaim: {claimName: db}}],
        containers: [{name: busybox, volumeMounts: [{name: db, mountPath: /data}]}]}}}' || return
    eventually "$generous" write_pod_file first || return
    await_whole_cluster first 1 2 3 || return
    turn_backups_on || return
    back_up_nodes 1 2 3 || return
    ! agent_prints 1 status 'no backup has'
}

# A real k3s sometimes fails to remove this finalizer from a Node. The bed has no controller that removes it.
one_disk() {
    kube patch node node1 -p 'metadata: {finalizers: [wrangler.cattle.io/node]}' || return
    kube --namespace=kube-system create secret generic node1.node-password.k3s || return
    bed_kill 1 || return
    rm -rf "$LAB_STATE/node1" || return
    new_node 4 || return
    eventually "$generous" is_accepted 4 node1 || return
    await_whole_cluster first 2 3 4 || return
    refuses NotFound kube --namespace=kube-system get secret node1.node-password.k3s || return
    write_pod_file second
}

# Backs up a file of 3 MB, and deletes the pack of the repository that has about its size.
damages_a_backup() {
    on 4 sh -c "mkdir $cache && head -c 3000000 /dev/urandom >$cache/file" || return
    back_up_nodes 2 3 4 || return
    find "$checks/backups/node1/data" -type f -size +2900k -size -2960k -print -delete | grep .
}

# Each node gets another computer's address, and the server with etcd comes last.
all_disks() {
    local lan='discovery: {lan: true}'
    bed_kill 2 || return
    bed_kill 3 || return
    bed_kill 4 || return
    rm -rf "$LAB_STATE/node4" || return
    new_node 3 "$lan" || return
    is_accepted 3 node2 || return
    new_node 2 "$lan" || return
    is_accepted 2 node3 || return
    new_node 1 "$lan" || return
    is_accepted 1 node1 || return

    eventually "$generous" agent_prints 1 status 'default/cache is not restored' || return
    on 1 node-agent restore --cancel || return
    eventually "$generous" agent_prints 1 status 'no server of k3s is alive' || return
    on 1 node-agent restore --cancel || return
    ! kube get nodes || return

    is_accepted 1 node1 --new-cluster --at 2999-01-01 || return
    eventually "$generous" agent_prints 1 status 'default/cache is not restored' || return
    on 1 node-agent restore --cancel || return
    await_whole_cluster second 1 2 3 || return
    had_no_stale_address || return
    ! agent_prints 1 status 'started unchecked'
}

check restored-servers-pod-has-a-file pod_has_a_file
step restored-servers-one-disk one_disk
step restored-servers-damages-a-backup damages_a_backup
step restored-servers-all-disks all_disks
