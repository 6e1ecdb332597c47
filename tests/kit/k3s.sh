#!/bin/sh
# The fake k3s, for tests that need no pods. It needs only busybox and tests/kit/api-server.
#
# `fake_k3s` of api-server.sh and `kit::fake_k3s` write a copy with a test's settings. Those are lines of shell. They may
# set `version`, and replace the functions `start`, `answer` and `last_heartbeat`. api-server/k3s_process.rs has the
# variables of the process.
: "${version:=v1.36.2+k3s1}"
data=/var/lib/rancher/k3s
program=$(readlink -f "$0")

# `start ROLE` is `k3s server` or `k3s agent`.
start() {
    write_data "$1"
    echo "$version $(date +%s)" >>$data/starts
    serve "$1"
}

# `answer METHOD TARGET` answers a request to port 6443, as api-server/main.rs describes.
answer() { answer_as_ready "$@"; }

# `configured KEY` prints that string of k3s's config.yaml.
configured() { sed -n "s/^$1: \"\(.*\)\"/\1/p" /etc/rancher/k3s/config.yaml; }
get() { (api_server get "$1"); }
joined_server() { configured server | sed 's,^https://,,'; }

# `get_ca ROLE` prints the CA of the node's cluster. If the server to join does not answer, an agent waits and a server exits.
get_ca() {
    joined=$(joined_server)
    if [ -s $data/agent/server-ca.crt ]; then
        cat $data/agent/server-ca.crt
    elif [ -z "$joined" ]; then
        hostname
    else
        until get "$joined/cacerts" && get "$joined/register/$(configured node-name)/$(configured node-ip)" >/dev/null; do
            [ "$1" = agent ] || return 1
            sleep 1
        done
    fi
}

# `write_data ROLE [CA]` writes the files by which node-agent knows the cluster and the role.
write_data() {
    ca=${2:-$(get_ca "$1")} || exit
    mkdir -p $data/agent || exit
    echo "$ca" >$data/agent/server-ca.crt
    cat /proc/sys/kernel/random/uuid >$data/agent/client-kubelet.crt
    (api_server kubeconfig kubelet) >$data/agent/kubelet.kubeconfig

    [ "$1" = server ] || return 0
    mkdir -p $data/server/tls $data/server/cred $data/server/db/etcd/member/wal || exit
    echo "$ca" >$data/server/tls/server-ca.crt
}

# `serve ROLE` becomes the process of k3s. Its preflight check mounts an overlay in TMPDIR. That cannot be /tmp: in a
# container /tmp is an overlay, which cannot be the upper layer of another.
serve() {
    export STAND_IN_STAYS=1 TMPDIR=$data
    api_server as-k3s "$1" "$program" api
}

answer_as_ready() {
    case $* in
    'GET /version') echo "{\"gitVersion\": \"$version\"}" ;;
    'GET /cacerts') cat $data/agent/server-ca.crt ;;
    'GET /api/v1/nodes?fieldSelector='*)
        name=${2##*%3D}
        echo "{\"items\": [{\"metadata\": {\"name\": \"${name%&*}\"}, \"status\": {\"conditions\": [{\"type\": \"Ready\", \"status\": \"True\"}]}}]}"
        ;;
    'GET /register/'*) echo "${2#/register/}" | tr / ' ' >>$data/nodes ;;
    'GET /nodes') list_nodes ;;
    esac
}

# Prints the server at which the nodes have registered. After a restart, that one is also given a server to join.
server_with_nodes() {
    if [ -e $data/nodes ] || [ -z "$(joined_server)" ]; then echo 127.0.0.1:6443; else joined_server; fi
}

# Prints the table of `kubectl get nodes`. A node is Ready while its k3s answers.
list_nodes() {
    { echo "$(configured node-name) 127.0.0.1" && cat $data/nodes 2>/dev/null; } | while read -r name address; do
        state=Ready
        get "${address%%,*}:6443/version" >/dev/null 2>&1 || state=NotReady
        echo "$name $state <none> 1s $version"
    done
}

# Prints the time of the last report of each kubelet.
last_heartbeat() { date -u +%Y-%m-%dT%H:%M:%SZ; }

# Turns the table of `list_nodes` into a NodeList.
nodes_as_json() {
    awk -v heartbeat="$(last_heartbeat)" 'BEGIN { printf "{\"items\": [" }
        { printf "%s{\"metadata\": {\"name\": \"%s\"}, \"status\": {\"conditions\": [", (NR > 1 ? ", " : ""), $1
          printf "{\"type\": \"Ready\", \"status\": \"%s\", ", ($2 == "Ready" ? "True" : "False")
          printf "\"lastHeartbeatTime\": \"%s\"}]}}", heartbeat }
        END { print "]}" }'
}

# `save_snapshot NAME` writes a file with just what node-agent verifies: the magic number of bbolt, the key of the
# token, and the checksum.
save_snapshot() {
    file=$data/server/db/snapshots/$1-node-0
    key=$(tr -d '\n' </run/cluster-os/k3s-token | sha256sum | cut -c -12)
    mkdir -p "${file%/*}" && printf '%016d\355\332\014\355/bootstrap/%s' 0 "$key" >"$file" || exit
    sum=$(sha256sum <"$file" | cut -c -64)
    echo "$sum" | xxd -r -p >>"$file"
}

# The settings of the test go here.

case $* in
--version) echo "k3s version $version" ;;
'api '*) answer "$2" "$3" ;;
*--help) ;;
'kubectl get nodes --no-headers'*) get "$(server_with_nodes)/nodes" ;;
'kubectl get nodes --output=json'*) get "$(server_with_nodes)/nodes" | nodes_as_json ;;
'etcd-snapshot save --name '*) save_snapshot "$4" ;;
server | agent | 'server '* | 'agent '*) start "$@" ;;
esac
exit
