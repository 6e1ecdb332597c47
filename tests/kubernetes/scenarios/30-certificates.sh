# Nodes whose certificates have 45 days left say so, and restart k3s by themselves.
# shellcheck shell=bash disable=SC2154

server_files=$LAB_STATE/node1/rancher

# `agent_says K TEXT` succeeds if the log of node K's node-agent has TEXT.
agent_says() { grep -F "$2" "$LAB_STATE/node$1/log/node-agent.log"; }

# `certificate_warnings K` prints the warnings about certificates in the status of node K.
certificate_warnings() {
    on "$1" node-agent status --json | jq -er '[.warnings[]? | select(contains("certificate"))] | join("; ")'
}

# node-agent is stopped meanwhile, or it might renew the certificates before the check has seen them.
status_warns() {
    local k pid said
    echo 320 >"$server_files/etc/k3s/certificate-age" || return
    rm "$server_files"/lib/k3s/server/tls/client-admin.crt || return
    for k in 1 2; do
        said=$(certificate_warnings "$k") &&
            [ -z "$said" ] ||
            because "node$k warns of new certificates: $said" || return
        pid=$(unit "$k" k3s pid)
        on "$k" initctl stop node-agent --wait=120 || return
        on "$k" initctl restart k3s || return
        within "$generous" k3s_is_new "$k" "$pid" || return
        said=$(certificate_warnings "$k")
        [[ $said == *' expires in 44 days; a restart of k3s is due'* ]] || because "node$k says: $said" || return
    done
    rm "$server_files/etc/k3s/certificate-age"
}

# `renews K PID PODS` waits until node K has renewed its certificates, in a k3s other than PID, and with the same pods.
renews() {
    # The agent logs the renewal only after k3s has restarted, so the second wait is short.
    within "$generous" agent_says "$1" 'the certificates of k3s are renewed' &&
        within 10 k3s_is_new "$1" "$2" ||
        because "node$1 has not renewed them: $(agent_says "$1" k3s)" || return
    [ "$(agent_says "$1" 'restarting k3s to renew' | wc -l)" = 1 ] ||
        because "it has restarted k3s more than once" || return
    [ -z "$(certificate_warnings "$1")" ] || because "node$1 still says: $(certificate_warnings "$1")" || return
    [ "$(web_pids "$1")" = "$3" ] || because "the pods' processes were $3, and are $(web_pids "$1")"
}

nodes_renew() {
    local server agent server_pods agent_pods
    server=$(unit 1 k3s pid) agent=$(unit 2 k3s pid) || return
    server_pods=$(web_pids 1) || return
    agent_pods=$(web_pids 2) || return

    on 1 initctl start node-agent || return
    on 2 initctl start node-agent || return
    renews 2 "$agent" "$agent_pods" || return
    renews 1 "$server" "$server_pods" || return
    eventually "$generous" all_answer 1 web
}

CHECKS='*' check pods-to-keep web_up web 3
check status-warns-of-certificates status_warns
check nodes-renew-certificates nodes_renew
web_down web >/dev/null
