# An agent knows only the server that it has joined, and that server dies. The agent returns by itself.
#
# Bed: BED_SERVERS=3
# shellcheck shell=bash disable=SC2154

agent_data=$LAB_STATE/node4/rancher/lib/k3s

# Prints the number of the server in the agent's config.yaml.
joined_server() {
    local k
    for k in 1 2 3; do
        if on 4 grep -q "^server: .*//$(mesh_address "$k"):" /etc/rancher/k3s/config.yaml; then echo "$k"; fi
    done | grep .
}

knows_one_server() {
    touch "$agent_data/data/parts/learns-no-server" || return
    rm "$agent_data/agent/etc/servers" || return
    on 4 initctl restart k3s --wait || return
    eventually "$generous" agent_prints 4 status '^kubernetes Ready'
}

finds_another_server() {
    local server
    server=$(joined_server) || return
    bed_kill "$server" || return
    eventually "$generous" agent_prints 4 status '^kubernetes not known; .*the API at 127.0.0.1:6444' ||
        because "$(on 4 node-agent status)" || return
    eventually "$generous" agent_prints 4 status '^kubernetes Ready' || because "$(on 4 node-agent status)" || return
    eventually "$generous" is_ready 4
}

check lost-server-the-agent-knows-one knows_one_server
step lost-server-the-agent-finds-another finds_another_server
