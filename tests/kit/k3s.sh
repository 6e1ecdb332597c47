#!/bin/sh
# Stands for k3s where only busybox is at hand. tests/kit/k3s-server.sh writes its version below the first line, and
# appends tests/kit/api-server.
# It answers on port 6443 instead of sending READY=1, and lists its starts in the file `starts`.
# shellcheck disable=SC2154
data=/var/lib/rancher/k3s
program=$(readlink -f "$0")

# This has what node-agent verifies: the magic number of bbolt, the key of the token, and the checksum.
save_snapshot() {
    file=$data/server/db/snapshots/$1-node-0
    key=$(tr -d '\n' </run/cluster-os/k3s-token | sha256sum | cut -c -12)
    mkdir -p "${file%/*}" && printf '%016d\355\332\014\355/bootstrap/%s' 0 "$key" >"$file" || exit
    sum=$(sha256sum <"$file" | cut -c -64)
    echo "$sum" | xxd -r -p >>"$file"
}

start() {
    mkdir -p "$data/agent" && cd "$data" || exit
    joined=$(sed -n 's,^server: "https\(.*\)",http\1,p' /etc/rancher/k3s/config.yaml)
    # Like k3s, a node without data exits if the server that it is to join does not answer.
    if [ -s agent/server-ca.crt ]; then
        cp agent/server-ca.crt ca
    elif [ -n "$joined" ]; then
        timeout 20 wget -q -O ca "$joined/cacerts" || exit
    else
        hostname >ca
    fi

    echo "$version $(date +%s)" >>starts
    cat /proc/sys/kernel/random/uuid >agent/client-kubelet.crt
    cp ca agent/server-ca.crt
    (api_server kubeconfig kubelet) >agent/kubelet.kubeconfig
    [ "$1" = agent ] || { mkdir -p server/tls server/cred server/db/etcd/member/wal && cp ca server/tls/server-ca.crt; }
    api_server "$program" api
}

case $* in
--version) echo "k3s version $version" ;;
'api GET /version') echo "{\"gitVersion\": \"$version\"}" ;;
'api GET /cacerts') cat $data/agent/server-ca.crt ;;
'api GET /api/v1/nodes?fieldSelector='*)
    name=${3##*%3D}
    echo "{\"items\": [{\"metadata\": {\"name\": \"${name%&*}\"}, \"status\": {\"conditions\": [{\"type\": \"Ready\", \"status\": \"True\"}]}}]}"
    ;;
'etcd-snapshot save --name '*) save_snapshot "$4" ;;
server | agent) start "$1" ;;
esac
