# The ports of Kubernetes are open to the LAN. First the disk of an agent is stolen, and then that of a server. After each
# `expel` the disk gets no answer from the LAN, the owner's kubectl works as printed, and the backups lack the new key.
#
# Bed: BED_SERVERS=3
# shellcheck shell=bash disable=SC2154

# shellcheck source=tests/kubernetes/backups.sh
. "$bed_sources/backups.sh"

lan=${LAB_NET%.*}
open_ports='firewall: {allow: [22, 6443, 10250]}'

# The host of the backups is also the thief's computer, and the owner's laptop.
in_lan() { ip netns exec "${LAB_BRIDGE}r" "$@"; }

# `steal K CERTIFICATE` takes that certificate and the token from node K, and cuts its power.
steal() {
    local data=$LAB_STATE/node$1/rancher/lib/k3s
    cat "$data/$2.crt" "$data/$2.key" >"$checks/stolen.pem" || return
    on "$1" cat /run/cluster-os/k3s-token >"$checks/stolen.token" || return
    bed_kill "$1"
}

# `status_at K PORT PATH [OPTION]` prints the HTTP status that the thief gets from node K, or 000 without an answer.
status_at() {
    in_lan curl --silent --insecure --noproxy '*' --connect-timeout "${patience:-20}" --output /dev/null \
        --write-out '%{http_code}' --cert "$checks/stolen.pem" --user "server:$(<"$checks/stolen.token")" \
        "https://$lan.1$1:$2$3" "${@:4}" || true
}

# The bed's supervisor, which takes the token, answers only a client without ALPN.
is_open() {
    [ "$(status_at "$1" 6443 /db/info --no-alpn)" = 200 ] || return
    [ "$(status_at "$1" 6443 /version)" = 200 ] || return
    [ "$(status_at "$1" 10250 /pods)" != 000 ]
}

# Both programs listen, as a connection from the node itself shows, and the LAN gets not even a connection.
is_shut() {
    local port
    for port in 6443 10250; do
        in_network_of "$1" timeout 20 bash -c ": </dev/tcp/127.0.0.1/$port" 2>/dev/null || return
        ! in_lan timeout 3 bash -c ": </dev/tcp/$lan.1$1/$port" || return
        [ "$(patience=2 status_at "$1" "$port" /version)" = 000 ] || return
    done
}

ports_are_open() {
    local k
    turn_backups_on || return
    for k in 1 2 3; do
        echo "$open_ports" >>"$LAB_STATE/node$k/etc/node.yaml" || return
        on $k initctl restart node-agent || return
    done
    on 1 node-agent backup now || return

    steal 4 agent/client-kubelet || return
    for k in 1 2 3; do
        eventually "$generous" is_open $k || because "node$k does not answer the LAN" || return
    done
}

answers_so_far() { [ "$(grep -c '^HTTP/1.1 ' "$checks/answers")" = "$1" ]; }
ask_again() { printf 'GET /healthz HTTP/1.1\r\nHost: node1\r\n\r\n' >&3; }

# node2 is off meanwhile. The thief has a connection to the kubelet of node1.
an_agent_is_expelled() {
    bed_kill 2 || return
    exec 3> >(in_lan openssl s_client -quiet -no_ign_eof -connect "$lan.11:10250" -cert "$checks/stolen.pem" >"$checks/answers" 2>&1)
    ask_again || return
    eventually "$generous" answers_so_far 1 || because "$(cat "$checks/answers")" || return

    on 1 node-agent expel node4 >"$checks/printed" || return
    eventually "$generous" is_shut 1 || return
    ask_again || return
    eventually "$generous" is_shut 3 || return
    answers_so_far 1 || because "the open connection has got an answer" || return
    exec 3>&-
}

a_node_that_was_off_shuts_them() {
    lab start 2 || return
    install_restic 2 || return
    eventually "$generous" is_shut 2
}

# `printed TEXT` prints the command behind TEXT in the output of `expel`.
printed() { sed -n "s/.*$1: //p" "$checks/printed" | grep .; }

laptop_joins_the_mesh() {
    local address
    on 1 node-agent guest add laptop >"$checks/laptop.conf" || return
    address=$(sed -n 's/^Address = \([0-9./]*\).*/\1/p' "$checks/laptop.conf") || return
    in_lan wireguard-go "${LAB_BRIDGE}w" || return
    grep -Ev '^(Address|MTU|DNS) ' "$checks/laptop.conf" >"$checks/laptop.wg" || return
    in_lan wg setconf "${LAB_BRIDGE}w" "$checks/laptop.wg" || return
    printf '%s\n' "address add $address dev ${LAB_BRIDGE}w" "link set ${LAB_BRIDGE}w mtu 1280 up" \
        "route replace $(mesh_address 1) dev ${LAB_BRIDGE}w" | in_lan ip -batch -
}

lists_node1() { grep '^node1  *Ready' <<<"$("$@")"; }

# shellcheck disable=SC2046 # the printed command has several words
kubectl_works_as_printed() {
    eventually "$generous" lists_node1 on 1 $(printed 'by SSH, on this node') || return
    on 1 $(printed 'this node prints for') >"$checks/kubeconfig" || return
    eventually "$generous" lists_node1 in_lan env -u HTTPS_PROXY -u https_proxy \
        "$LAB_STATE/node1/rancher/lib/k3s/data/parts/bin/kubectl" --kubeconfig "$checks/kubeconfig" \
        --cache-dir "$checks/cache" --request-timeout 20s get nodes
}

cluster_key() { on 1 node-agent invite --env | sed -n 's/^CLUSTER_AUTH_KEY=//p' | grep .; }

# `saved_settings K DIRECTORY PASSWORD` makes a backup of node K, and prints its settings.
saved_settings() {
    eventually "$generous" on "$1" node-agent backup now >&2 || return
    RESTIC_PASSWORD=$3 "$restic/restic" --no-cache --repo "$checks/backups/$2" dump --no-lock \
        --path /var/lib/cluster-os/backup/settings latest /
}

backups_lack_the_key() {
    local k key
    key=$(cluster_key) || return
    for k in 1 2; do
        saved_settings $k "node$k" a-password >"$checks/settings" || return
        grep -qa '"seeds"' "$checks/settings" || because "node$k has saved no manifest" || return
        ! grep -qaF -- "$key" "$checks/settings" || because "the backup of node$k has the new key" || return
        agent_prints $k status 'backups lack the cluster key, because the expelled node node4' || return
    done
}

a_new_password_brings_the_key_back() {
    sed -i 's,:8000,:8000/new,; s/a-password/another/' "$LAB_STATE/node1/etc/node.yaml" || return
    saved_settings 1 new/node1 another >"$checks/settings" || return
    grep -qaF -- "$(cluster_key)" "$checks/settings" || return
    ! agent_prints 1 status 'backups lack the cluster key'
}

# shellcheck disable=SC2046 # the printed command has several words
one_command_opens_them() {
    local k
    says 'administrator of Kubernetes' on 3 $(grep -o "node-agent expel --[a-z-]*" "$checks/printed") || return
    for k in 1 2 3; do
        eventually "$generous" is_open $k || because "node$k stays shut" || return
    done
    agent_prints 1 status 'node4 knows the token'
}

a_server_is_expelled() {
    steal 3 server/tls/client-admin || return
    eventually "$generous" is_open 1 || return
    [ "$(status_at 1 10250 /pods)" = 200 ] || because "the administrator's certificate does not work" || return

    on 1 node-agent expel node3 --force >"$checks/printed" || return
    eventually "$generous" is_shut 1 || return
    eventually "$generous" is_shut 2
}

# The bed's server needs no `k3s token rotate`, and makes the CAs that it lacks. node2 keeps the old ones.
new_credentials_open_them() {
    (umask 077 && echo another-token >"$LAB_STATE/node1/lib/k3s-token")
    echo 'k3s: {token_file: /var/lib/cluster-os/k3s-token}' >>"$LAB_STATE/node1/etc/node.yaml"
    on 1 initctl restart k3s --wait=240 || return
    eventually "$generous" agent_prints 1 status 'node3 has certificates of k3s' || return
    eventually "$generous" is_shut 1 || return
    # node3 may have known the second password, too.
    refuses 'it has new credentials of k3s' on 1 node-agent backup now || return

    rm "$LAB_STATE"/node1/rancher/lib/k3s/server/tls/*.{crt,key} || return
    on 1 initctl restart k3s --wait=240 || return
    eventually "$generous" in_lan timeout 3 bash -c ": </dev/tcp/$lan.11/6443" || return
    [ "$(status_at 1 10250 /pods)" != 200 ] || because "the stolen certificate still works" || return
    ! agent_prints 1 status 'of k3s, which still work' || return
    is_shut 2
}

for name in ports_are_open an_agent_is_expelled a_node_that_was_off_shuts_them laptop_joins_the_mesh \
    kubectl_works_as_printed backups_lack_the_key a_new_password_brings_the_key_back one_command_opens_them \
    a_server_is_expelled; do
    step "theft-${name//_/-}" "$name"
done
step theft-kubectl-works-after-a-server kubectl_works_as_printed
step theft-new-credentials-open-them new_credentials_open_them
