# Pods on three nodes reach each other through the mesh, and each node reports its state with its own credentials.
# shellcheck shell=bash disable=SC2154

all_take_pods() {
    kube get nodes -o json | jq -e 'all(.items[].spec.taints[]?; .key != "node.kubernetes.io/not-ready")'
}

one_pod_on_each_node() {
    # A controller removes the taint some time after the node has become Ready.
    eventually "$generous" all_take_pods || because "a node keeps the taint not-ready" || return
    web_up web 3 || return
    [ "$(pods_of web | cut -d ' ' -f 2 | sort | paste -sd ' ')" = 'node1 node2 node3' ] ||
        because "the pods are: $(pods_of web)"
}

received_by_wg0() { on "$1" cat /sys/class/net/wg0/statistics/rx_bytes; }

# A megabyte needs packets of the full MTU.
pod_to_pod() {
    local client server address before bytes
    read -r client _ < <(pods_of web | grep ' node2 ')
    read -r server _ address < <(pods_of web | grep ' node3 ')
    eventually "$generous" all_answer 2 web || because "node2 does not reach every pod" || return
    kube exec "$server" -- dd if=/dev/urandom of=/tmp/large bs=1000 count=1000 || return
    before=$(received_by_wg0 2)
    bytes=$(kube exec "$client" -- sh -c "timeout 60 wget -q -O - http://$address/large | wc -c")
    [ "$bytes" = 1000000 ] || because "the pod on node2 got $bytes bytes" || return
    [ $(($(received_by_wg0 2) - before)) -gt 1000000 ] || because "the bytes did not pass wg0"
}

service_across_nodes() {
    local address k
    address=$(service_address web)
    eventually "$generous" three_answer "$address" kube exec deployment/web -- ||
        because "a pod does not reach all three" || return
    for k in 1 2 3; do
        eventually "$generous" three_answer "$address" on "$k" || because "node$k does not reach all three" || return
    done
}

# The other checks prove something about agents only if the bed's agents have no more rights than those of a real k3s.
agents_have_no_admin() {
    local said
    on 2 test ! -e /etc/rancher/k3s/k3s.yaml || because "node2 has the admin's kubeconfig" || return
    said=$(on 2 k3s kubectl --kubeconfig /var/lib/rancher/k3s/agent/kubelet.kubeconfig label node node3 a=b 2>&1) || true
    [[ $said == *[Ff]orbidden* ]] || because "node2 may change node3: $said"
}

status_is_ready() { on "$1" node-agent status --json | jq -e '.kubernetes.ready == true'; }

status_says_ready() {
    local k
    for k in 1 2; do
        eventually "$generous" status_is_ready "$k" || because "node$k says: $(on "$k" node-agent status)" || return
    done
}

# The lab's knob private-sysctls keeps these values from the host.
sysctls_are_set() {
    on 2 grep -qx 10 /proc/sys/kernel/panic &&
        on 2 grep -q ' /proc/sys/kernel/panic ' /proc/1/mountinfo
}

check one-pod-on-each-node one_pod_on_each_node
check pod-to-pod-over-wg0 pod_to_pod
check service-across-nodes service_across_nodes
check agents-have-no-admin agents_have_no_admin
check status-says-ready status_says_ready
check sysctls-are-set-in-the-node-only sysctls_are_set
