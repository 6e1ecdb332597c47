# CoreDNS and Traefik get two replicas on different nodes, and keep them through a restart of k3s with newer manifests.
# With two nodes, a drain leaves no pod Pending and causes no finding, and the replicas part again afterwards. The last
# node runs one of each. What the owner has set stays when a second node is back.
#
# Bed: BED_ADDONS=1
# shellcheck shell=bash disable=SC2154

coredns=k8s-app=kube-dns traefik=app.kubernetes.io/name=traefik

kube_system() { kube --namespace=kube-system "$@"; }
run_on() { [[ $(replicas "$coredns") == "$1" && $(replicas "$traefik") == "$1" ]]; }
# Fails the check, and shows where the pods are.
fail_with_pods() { because "the pods are: $(kube_system get pods -o wide)"; }

both_are_spread() {
    { eventually 240 are_apart "$coredns" && eventually 120 are_apart "$traefik"; } || fail_with_pods
}

# A server checks the add-ons soon after its node-agent starts, and otherwise perhaps only after ten minutes. So
# `hasten` restarts the agent, and the waits for its work are shorter than ten minutes.
hasten() { on 1 initctl restart node-agent; }
count_repairs() { grep -cE 'CoreDNS|Traefik' <<<"$(on 1 initctl logs node-agent)"; }

pods_are_newer() { [ "$(kube_system get pods -l "$1" -o 'jsonpath={.items[*].metadata.annotations.release}')" = 'newer newer' ]; }

# Neither Deployment needs a repair by the server.
an_upgrade_keeps_them() {
    local before files=$LAB_STATE/node1/rancher/lib/k3s/data/parts/node
    before=$(count_repairs)
    sed -i 's/^    metadata: {labels: /    metadata: {annotations: {release: newer}, labels: /' "$files"/{addons/coredns,chart/traefik}.yaml
    on 1 initctl restart k3s --wait=300 &&
        eventually "$generous" pods_are_newer "$coredns" &&
        eventually "$generous" pods_are_newer "$traefik" || fail_with_pods || return
    [ "$(count_repairs)" = "$before" ] || because "the server has had to repair them" || return
    hasten || return
    both_are_spread
}

# `delete_node K` takes an agent out of Kubernetes, until its k3s starts again.
delete_node() { on "$1" initctl stop k3s --wait=200 && kube delete node "node$1"; }

two_nodes() {
    delete_node 3 || return
    hasten || return
    eventually 240 run_on 'node1 node2' || fail_with_pods
}

a_drain_leaves_none_pending() {
    on 2 initctl stop k3s-node --wait=150 &&
        eventually 120 run_on 'node1 node1' || fail_with_pods || return
    ! agent_prints 1 status 'coredns|traefik'
}

they_part_again() {
    on 2 initctl start k3s-node || return
    hasten || return
    eventually 240 run_on 'node1 node2' || fail_with_pods
}

one_node_runs_one() {
    delete_node 2 || return
    hasten || return
    eventually 240 run_on node1 || fail_with_pods
}

configure_traefik() {
    kube_system apply -f - <<'END'
apiVersion: helm.cattle.io/v1
kind: HelmChartConfig
metadata: {name: traefik}
spec: {valuesContent: 'deployment: {replicas: 1}'}
END
}

# A server decides on CoreDNS and Traefik in the same pass. So once it has changed one, it has chosen to leave the other
# alone.
the_owners_config_stays() {
    configure_traefik &&
        on 2 initctl start k3s k3s-node --wait=300 &&
        hasten &&
        eventually 240 are_apart "$coredns" || fail_with_pods || return
    [ "$(kube_system get helmchartconfig traefik -o 'jsonpath={.spec.valuesContent}')" = 'deployment: {replicas: 1}' ]
}

the_owners_scale_stays() {
    kube_system scale deployment coredns --replicas=1 || return
    kube_system delete helmchartconfig traefik || return
    hasten || return
    eventually 240 are_apart "$traefik" || fail_with_pods || return
    [ "$(kube_system get deployment coredns -o 'jsonpath={.spec.replicas}')" = 1 ]
}

node3_is_back() { on 3 initctl start k3s k3s-node --wait=300 && eventually "$generous" is_ready 3; }

for name in both_are_spread an_upgrade_keeps_them two_nodes a_drain_leaves_none_pending they_part_again one_node_runs_one \
    the_owners_config_stays the_owners_scale_stays node3_is_back; do
    step "addons-${name//_/-}" "$name"
done
