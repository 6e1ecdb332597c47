# Nodes leave Kubernetes and the mesh. This scenario is the last, since they do not come back.
# shellcheck shell=bash disable=SC2154

node_names_are() { [ "$(kube get nodes -o 'jsonpath={.items[*].metadata.name}')" = "$1" ]; }

the_only_server_stays() {
    refuses 'would stop' on 3 node-agent expel node1 &&
        refuses 'needs a server that stays' on 3 node-agent remove node1
}

# `reaches_the_api SECONDS` succeeds if node2 connects to the server's address in the LAN.
reaches_the_api() { in_network_of 2 timeout "$1" bash -c ": </dev/tcp/${LAB_NET%.*}.11/6443"; }

# The command runs on an agent, which may not delete a Node.
expel_deletes_the_node() {
    reaches_the_api 20 || because "the API is closed before the expulsion" || return
    on 2 node-agent expel node3 || return
    # This wait is shorter than the five minutes after which the server would check anyway.
    eventually 60 node_names_are 'node1 node2' || because "the nodes are: $(kube get nodes)" || return
    eventually "$generous" is_ready 2 || because "node2 is not Ready with the new key" || return
    ! reaches_the_api 2 || because "the API is open to the LAN"
}

volume_on() {
    kube create -f - <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: on-$1}
spec:
  capacity: {storage: 1Mi}
  accessModes: [ReadWriteOnce]
  local: {path: /srv/photos}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [$1]}]}]}}
END
}

# The command is killed as soon as the removal is recorded.
remove_completes_by_itself() {
    local said=$LAB_STATE/node2/remove.said
    volume_on node1 || return
    volume_on node2 || return
    # shellcheck disable=SC2016 # the node's shell expands it
    on 2 sh -c 'echo $$ >/run/remove.pid && exec node-agent remove node2 --yes' >"$said" 2>&1 &
    within "$generous" grep -q 'is recorded, and goes on' "$said" &&
        grep -q 'will be lost: on-node2, in /srv/photos' "$said" ||
        because "it said: $(cat "$said")" || return
    on 2 sh -c 'xargs kill -KILL </run/remove.pid'
    ! grep on-node1 "$said" || because "a volume of node1 is named" || return
    # This wait is shorter than the five minutes after which the server would check anyway.
    eventually 240 grep -q ' node2$' "$LAB_STATE/node1/lib/expelled" || because "$(on 1 node-agent status)" || return
    node_names_are node1 || because "the nodes are: $(kube get nodes)"
}

check the-only-server-stays the_only_server_stays
check expel-deletes-the-node expel_deletes_the_node
check remove-completes-by-itself remove_completes_by_itself
