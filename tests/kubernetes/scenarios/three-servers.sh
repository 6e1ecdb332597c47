# Three servers are voting members of etcd, a pod resolves a Service by CoreDNS, and an Ingress answers through Traefik.
# Both get two replicas. Then the server with the leading controller manager loses its power. The API must take writes,
# another controller manager must lead, and the agent must run a new pod. The server rejoins, and has what was written
# meanwhile.
#
# Bed: BED_SERVERS=3 BED_ADDONS=1
# shellcheck shell=bash disable=SC2154

# The server whose power is cut.
cut_server=''

servers_have_labels() {
    [ "$(kube get nodes -l node-role.kubernetes.io/etcd=true -o 'jsonpath={.items[*].metadata.name}')" = 'node1 node2 node3' ]
}

three_voters() {
    local k
    for k in 1 2 3; do
        eventually "$generous" sees_three_voters "$k" ||
            because "the etcd of node$k does not have three voters" || return
    done
    eventually "$generous" servers_have_labels || because "the nodes are: $(kube get nodes)"
}

# `on_the_agent NAME` creates a Deployment with one pod on node4, and waits for it.
on_the_agent() {
    kube create deployment "$1" --image=bed.invalid/busybox:1 --replicas=0 || return
    kube patch deployment "$1" -p 'spec: {replicas: 1, template: {spec: {nodeSelector: {kubernetes.io/hostname: node4}}}}' || return
    kube rollout status "deployment/$1" --timeout=180s
}

workloads() {
    web_up web 2 || return
    kube create ingress web '--rule=web.test/*=web:80' || return
    on_the_agent client
}

pod_resolves_web() {
    local address
    address=$(service_address web) || return
    kube exec deployment/client -- nslookup -type=a web.default.svc.cluster.local | grep -Fx "Address: $address"
}

# `ask_ingress K HOST` sends a request from another node to the LAN address of node K.
ask_ingress() { on $(($1 % 4 + 1)) timeout 5 wget -q -O - --header "Host: $2" "http://${LAB_NET%.*}.1$1/"; }
web_answers() { [[ $(ask_ingress "$1" web.test) == web-* ]]; }

# The pods would answer for any host, so the 404 is Traefik's.
ingress_answers() {
    local k
    for k in 1 2 3 4; do
        # After a power cut, the waits are shorter than the five minutes after which Kubernetes itself evicts the pods.
        eventually 120 web_answers "$k" || because "node$k answers: $(ask_ingress "$k" web.test 2>&1)" || return
    done
    refuses '404 Not Found' ask_ingress 4 other.test
}

write_note() {
    kube apply --server-side --validate=false --request-timeout=10s -f - <<<'{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "note"}}'
}

writes_after_a_cut() {
    cut_server=$(leading_server) || return
    bed_kill "$cut_server" || return
    eventually 60 write_note
}

another_server_leads() {
    local leader
    leader=$(leading_server) && [ "$leader" != "$cut_server" ]
}

# The Node may still be Ready from before the cut, but the unit is up only with a new kubelet.
server_rejoins() {
    lab start "$cut_server" || return
    eventually "$generous" unit_is "$cut_server" k3s up || because "k3s is not up on node$cut_server" || return
    on "$cut_server" k3s kubectl get configmap note || return
    three_voters || return
    eventually "$generous" is_ready "$cut_server"
}

addons_answer() { eventually 120 pod_resolves_web && ingress_answers; }

remove_workloads() {
    kube delete ingress/web configmap/note deployment/client deployment/late &&
        web_down web
}

check servers-are-three-voters three_voters
check servers-workloads workloads
# These waits are shorter than the ten minutes after which the server would check anyway.
check servers-coredns-has-two-replicas eventually 240 are_apart k8s-app=kube-dns
check servers-traefik-has-two-replicas eventually 240 are_apart app.kubernetes.io/name=traefik
check servers-a-pod-resolves-a-service eventually "$generous" pod_resolves_web
check servers-an-ingress-answers-on-each-node ingress_answers
[ "$failed" = 0 ] || return
check servers-take-writes-without-the-leader writes_after_a_cut
check servers-elect-another-leader eventually "$generous" another_server_leads
check servers-start-a-pod-on-the-agent on_the_agent late
check servers-the-leader-rejoins server_rejoins
check servers-dns-and-ingress-answer-afterwards addons_answer
check servers-workloads-are-removed remove_workloads
