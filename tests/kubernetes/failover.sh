#!/usr/bin/env bash
# Measures what a power cut costs, on the test bed with three servers, an agent, CoreDNS and Traefik. A client on the LAN
# sends 20 requests a second to the virtual IP, and each surviving node 5 DNS queries. The power of each node is cut in
# turn, while it holds the address and runs one of the two replicas of the app, of Traefik and of CoreDNS.
#
# The last request or query that fails must start within 9 s, or 15 s if the node had the leading controller manager.
# It needs root, and an idle host.
#
#   tests/kubernetes/failover.sh            all cuts
#   tests/kubernetes/failover.sh ROLE...    only these, such as agent; the roles are at `cut_power`
#   BED_KEEP=1                              reuse the bed of an earlier run, and do not remove it on exit
set -uo pipefail

BED_SERVERS=3 BED_ADDONS=1
# shellcheck source=tests/kubernetes/bed.sh
. "$(dirname "${BASH_SOURCE[0]}")/bed.sh"
address=${LAB_NET%.*}.50 client=${LAB_BRIDGE}c requests=$LAB_STATE/requests queries=$LAB_STATE/queries
apps=(app=web k8s-app=kube-dns app.kubernetes.io/name=traefik)
senders=() status=0
if [ "$#" = 0 ]; then
    set -- drain agent server etcd-leader leader
fi

fail() { echo "not ok: $*" && exit 1; }
# Prints the milliseconds since the boot.
now() { awk '{ printf "%.0f\n", $1 * 1000 }' /proc/uptime; }
others() { seq 4 | grep -vx "$1"; }
serves_the_client() { ip netns exec "$client" timeout 2 busybox wget -q -O /dev/null "http://${LAB_NET%.*}.1$1/" 2>/dev/null; }

# --- the client ----------------------------------------------------------------------------------------------------

# Runs kubectl on the client, with the file of `node-agent kubeconfig`.
client_kube() {
    ip netns exec "$client" "$LAB_STATE/node1/rancher/lib/k3s/data/parts/bin/kubectl" --request-timeout=10s \
        --cache-dir "$LAB_STATE/cache" --kubeconfig "$LAB_STATE/kubeconfig" "$@"
}

# `start_senders K` starts the requests, and the queries of all nodes but K.
start_senders() {
    local k
    rm -f "$requests" "$queries"
    ip netns exec "$client" "$bed_sources/failover.pl" "$address" >>"$requests" &
    senders=($!)
    for k in $(others "$1"); do
        nsenter -t "$(pid1 "$k")" -n "$bed_sources/failover.pl" "$dns" web.default.svc.cluster.local >>"$queries" &
        senders+=($!)
    done
}

stop_senders() {
    [ "${#senders[@]}" = 0 ] || { kill "${senders[@]}" && wait "${senders[@]}"; }
    senders=()
}

# `is_steady SECONDS SINCE` succeeds if, after the time SINCE, requests and queries have been answered for SECONDS
# without a loss. A line of their logs has the start, the end, and `ok` or `lost`.
is_steady() {
    local log
    for log in "$requests" "$queries"; do
        # `since` moves on to the start of the log, and to the end of each loss.
        awk -v span=$(($1 * 1000)) -v since="$2" '
            NR == 1 && $1 > since { since = $1 }
            $3 == "lost" && $2 > since { since = $2 }
            $3 == "ok" && $1 > newest { newest = $1 }
            END { exit newest < since + span }' "$log" || return
    done
}

# `losses FILE SINCE` prints how many were lost from that time on, and how many milliseconds after it the last lost one
# started.
losses() {
    awk -v since="$2" '$2 >= since && $3 == "lost" { lost++; if ($1 - since > last) last = $1 - since }
        END { print lost + 0, last + 0 }' "$1"
}

# --- the cluster ---------------------------------------------------------------------------------------------------

# `move_replicas K` puts one replica of each app on node K.
move_replicas() {
    local app pod
    kube cordon -l "kubernetes.io/hostname!=node$1" || return
    for app in "${apps[@]}"; do
        [[ $(replicas "$app") != *node$1* ]] || continue
        pod=$(kube get pods -A -l "$app" -o json | jq -r 'first(.items[].metadata | select(.deletionTimestamp == null)) |
            "--namespace=\(.namespace) \(.name)"')
        kube delete pod "${pod% *}" "${pod#* }" --wait=false || return
    done
    for app in "${apps[@]}"; do
        eventually "$generous" are_apart "$app" "$1" || return
    done
    kube uncordon -l kubernetes.io/hostname
}

# `move_address K` gives the other nodes the marker of a drain, which makes them give the address up, until node K holds
# it.
move_address() {
    local k marker=/run/cluster-os/virtual-ip-handover
    for k in $(others "$1"); do on "$k" touch "$marker"; done
    eventually "$generous" holds_address "$1" "$address" || return
    for k in $(others "$1"); do on "$k" rm -f "$marker"; done
}

# `ask_etcd K PATH JSON` calls the maintenance API of that server's etcd.
ask_etcd() { on "$1" timeout 10 wget -q -O - --post-data "$3" "http://127.0.0.1:2379/v3/maintenance/$2"; }
leads_etcd() { ask_etcd "$1" status '{}' | jq -en 'input | .leader == .header.member_id' >/dev/null; }

# `move_etcd_lead K` makes server K the leader of etcd.
move_etcd_lead() {
    local k id
    id=$(ask_etcd "$1" status '{}' | jq -r .header.member_id)
    for k in 1 2 3; do
        if [ "$k" != "$1" ] && leads_etcd "$k"; then
            ask_etcd "$k" transfer-leadership "{\"targetID\": \"$id\"}"
        fi
    done
    leads_etcd "$1"
}

# `prepare K` returns once node K holds the address and its replicas, and the senders lose nothing.
prepare() {
    {
        move_replicas "$1" >/dev/null && move_address "$1"
    } || fail "unable to prepare node$1: $(kube get pods -A -o wide)"
    client_kube get --raw /readyz >/dev/null || fail "the API does not answer at node$1"
    start_senders "$1"
    eventually "$generous" is_steady 3 "$(now)" || fail "requests or queries are lost before the cut of node$1"
}

bring_back() {
    local app
    {
        lab start "$1" >/dev/null 2>&1 &&
            eventually "$generous" serves_the_client "$1" &&
            eventually "$generous" is_ready "$1"
    } || fail "node$1 is not back"
    for app in "${apps[@]}"; do
        eventually "$generous" are_apart "$app" || fail "$app runs on: $(replicas "$app")"
    done
}

# --- the measurements ----------------------------------------------------------------------------------------------

# `cut_power ROLE` cuts the node with that role, and starts it again after ten seconds without a loss.
cut_power() {
    local leader followers victim etcd_leader limit=9000 at lost_requests last_request lost_queries last_query
    leader=$(eventually "$generous" leading_server) || fail "no controller manager leads"
    mapfile -t followers < <(others "$leader")
    case $1 in
    agent) victim=4 etcd_leader=$leader ;;
    server) victim=${followers[0]} etcd_leader=$leader ;;
    etcd-leader) victim=${followers[1]} etcd_leader=$victim ;;
    leader) victim=$leader etcd_leader=$leader limit=15000 ;;
    *) fail "there is no role '$1'; choose agent, server, etcd-leader, leader or drain" ;;
    esac

    eventually "$generous" move_etcd_lead "$etcd_leader" >/dev/null || fail "node$etcd_leader does not lead etcd"
    prepare "$victim"
    { [ "$(leading_server)" = "$leader" ] && leads_etcd "$etcd_leader"; } || fail "a leader has changed before the cut"

    at=$(now)
    bed_kill "$victim"
    eventually "$generous" is_steady 10 "$at" || fail "requests or queries are still lost: $(kube get pods -A -o wide)"
    stop_senders

    read -r lost_requests last_request < <(losses "$requests" "$at")
    read -r lost_queries last_query < <(losses "$queries" "$at")
    local verdict=ok
    if ((last_request > limit || last_query > limit)); then verdict='not ok' status=1; fi
    echo "$verdict: $1 node$victim: $lost_requests requests lost, the last at $last_request ms;" \
        "$lost_queries queries lost, the last at $last_query ms"
    bring_back "$victim"
}

# Drains the agent while it holds the address.
drain() {
    local at
    prepare 4
    at=$(now)
    on 4 initctl stop --wait=150 k3s-node >/dev/null || fail "unable to drain node4"
    ! holds_address 4 "$address" || fail "node4 is drained, and holds the address"
    {
        on 4 initctl start k3s-node >/dev/null &&
            eventually "$generous" is_steady 3 "$(now)"
    } || fail "requests are still lost"
    stop_senders
    echo "ok: the holder is drained: $(losses "$requests" "$at" | cut -d ' ' -f 1) requests and" \
        "$(losses "$queries" "$at" | cut -d ' ' -f 1) queries lost in $(($(now) - at)) ms"
}

set_up() {
    local k app
    for k in 1 2 3 4; do
        mkdir -p "$LAB_STATE/node$k/etc"
        printf 'virtual_ip: %s\nfirewall: {allow: [80, 6443]}\n' "$address" >"$LAB_STATE/node$k/etc/node.yaml"
    done
    {
        bed_up 4 &&
            add_host "$client" "$LAB_BRIDGE" "${LAB_NET%.*}.99" &&
            web_up web 2 &&
            kube create ingress web '--rule=/*=web:80'
    } >/dev/null || fail "the bed is not up"
    for app in "${apps[@]}"; do
        eventually "$generous" are_apart "$app" || fail "$app runs on: $(replicas "$app")"
    done
    for k in 1 2 3 4; do
        eventually "$generous" serves_the_client "$k" || fail "node$k does not serve port 80"
    done

    (umask 077 && on 1 node-agent kubeconfig >"$LAB_STATE/kubeconfig")
    grep -q "https://$address:6443" "$LAB_STATE/kubeconfig" || fail "the kubeconfig is not for $address"
}

clean_up() {
    stop_senders
    [ -z "${BED_KEEP:-}" ] || return 0
    remove_host "$client"
    rm -rf "$LAB_STATE/cache" "$LAB_STATE/kubeconfig" "$requests" "$queries"
    bed_down
}

trap 'clean_up >/dev/null 2>&1' EXIT
trap 'exit 143' TERM INT HUP
{ [ -n "${BED_KEEP:-}" ] && [ -e "$LAB_STATE/kubeconfig" ]; } || set_up
dns=$(kube --namespace=kube-system get service kube-dns -o 'jsonpath={.spec.clusterIP}') ||
    fail "there is no Service kube-dns"
for round; do
    if [ "$round" = drain ]; then drain; else cut_power "$round"; fi
done
[ "$status" = 0 ]
