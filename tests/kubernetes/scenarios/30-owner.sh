# The owner works from another computer, and nodes pull images through their host.
# shellcheck shell=bash disable=SC2154

# `ask_with FILE` asks the API from node2, which is another computer on node1's network, with that kubeconfig.
ask_with() {
    on 2 sh -c 'cat >/tmp/kubeconfig && k3s kubectl --kubeconfig /tmp/kubeconfig get node node1' <"$1"
}

kubeconfig_works() {
    local pair option address lan=${LAB_NET%.*}.11 mesh
    mesh=$(on 1 node-agent status --json | jq -r .self.address)
    for pair in "$lan" "$mesh --mesh"; do
        read -r address option <<<"$pair"
        on 1 node-agent kubeconfig ${option:+"$option"} >"$checks/kubeconfig" || return
        grep -qx "    server: https://$address:6443" "$checks/kubeconfig" || because "it is not for $address" || return
        ask_with "$checks/kubeconfig" || return
    done
    [ "$(kube get endpointslice kubernetes -o 'jsonpath={.endpoints[*].addresses[*]}')" = "$mesh" ] ||
        because "the API is not advertised on the mesh"
}

an_agent_names_the_server() {
    local said
    ! said=$(on 2 node-agent kubeconfig 2>&1) || because "it succeeded" || return
    [[ $said == *'run this on node1' ]] || because "it says: $said"
}

check kubeconfig-works-from-another-computer kubeconfig_works
check kubeconfig-on-an-agent-names-the-server an_agent_names_the_server
check images-are-pulled-through-the-host "$bed_sources/internet.sh"
