#!/usr/bin/env bash
# Runs a local cluster with one Docker container per node, as defined in images/compose.yaml. Needs a running Docker
# daemon (DOCKER_HOST is honoured), and docker compose or docker-compose.
#
#   images/lab.sh --docker up [N]        build the image, start nodes 1..N (default 5), wait for the mesh; exit 0 only if
#                                        every node reaches every other over wg0
#   images/lab.sh --docker status        print each node's address, peers, pings and units
#   images/lab.sh --docker exec NODE CMD...
#   images/lab.sh --docker logs NODE [-f]
#   images/lab.sh --docker stop NODE     stop the container of NODE; `start NODE` starts it again
#   images/lab.sh --docker down [--purge]   stop and remove the containers; --purge removes the nodes' volumes and key too
#   images/lab.sh --docker --k3s K3S up [N]   run privileged containers of the image `k3s`; K3S is a file, a version or `stable`
#
# Environment variables and their defaults:
#   LAB_STATE       /var/lib/clusteros-lab/docker   where the cluster's key is kept
#   LAB_BIN         built by cargo                  directory with clusteros-init, logd, initctl, gossipd and node-agent
#   LAB_WAIT        90                              the timeout of each wait, in seconds
#   CLUSTEROS_IMAGE cluster-os-node:latest          if set, this image is used and none is built
set -euo pipefail

self=$(readlink -f "${BASH_SOURCE[0]}")
repo=$(dirname "$(dirname "$self")")
state=${LAB_STATE:-/var/lib/clusteros-lab/docker}
# shellcheck disable=SC2034 # timeout in seconds, read by nodes.sh
wait_limit=${LAB_WAIT:-90}
# shellcheck disable=SC2034 # command name for the error messages of nodes.sh
lab='images/lab.sh --docker'
# shellcheck source=images/lib/nodes.sh
. "$repo/images/lib/nodes.sh"

usage() {
    sed -n '5,12s/^# \{0,1\}//p' "$self" >&2
    exit 64
}

# --- one node ------------------------------------------------------------------------------------------------------

inside() {
    local k=$1
    shift
    docker exec "cluster-os-node$k" "$@"
}
ask() { inside "$1" cat "$2" 2>/dev/null | jq -er "$3" 2>/dev/null || printf -- '-\n'; }
mesh_address() {
    local found
    found=$(inside "$1" ip -4 -o address show dev wg0 2>/dev/null | sed -n 's,.* inet \([0-9.]*\).*,\1,p')
    printf '%s\n' "${found:--}"
}
mode() { ask "$1" /run/cluster-os/peers.json .self.mode; }
tail_of() { docker logs --tail 15 "cluster-os-node$1" 2>&1 | sed "s/^/    node$1: /" >&2; }
# `numbers [OPTION...]` prints the numbers of the nodes that `docker ps` lists with these options.
numbers() { docker ps --filter name='^/?cluster-os-node[1-5]$' --format '{{.Names}}' "$@" | sed 's/^cluster-os-node//' | sort -n; }
running() { numbers --filter status=running; }
# The nodes that should run. One that was stopped in order has exited with 0.
wanted() { numbers --all | grep -vxFf <(numbers --all --filter status=exited --filter exited=0) || true; }

# --- ownership -----------------------------------------------------------------------------------------------------

# An owner who runs compose.yaml directly gets the same names, so the lab marks its containers and volumes with a label.
label=clusteros.lab

# `is_of_unlabelled_lab TIME` succeeds if an object without the label, made at TIME, is of a lab of 0.2.0 or earlier.
# Such a lab has made its key first, and has no file `labelled`.
is_of_unlabelled_lab() {
    [ -e "$state/cluster.key" ] && [ ! -e "$state/labelled" ] && [ "$(date -d "$1" +%s)" -ge "$(date -r "$state/cluster.key" +%s)" ]
}

# Fails if a container or volume with one of the lab's names was made by something else.
refuse_foreign() {
    local made name mark foreign=()
    while read -r made name mark; do
        [ "$mark" = yes ] || { [ "$mark" != no ] && is_of_unlabelled_lab "$made"; } || foreign+=("${name#/}")
    done < <(
        docker container inspect --format "{{.Created}} {{.Name}} {{index .Config.Labels \"$label\"}}" cluster-os-node{1..5} 2>/dev/null | grep . || true
        docker volume inspect --format "{{.CreatedAt}} {{.Name}} {{index .Labels \"$label\"}}" cluster-os_node{1..5}-var 2>/dev/null | grep . || true
    )
    [ "${#foreign[@]}" = 0 ] ||
        fail "unable to run the lab: it has not made ${foreign[*]}; manage them with 'docker compose -f images/compose.yaml', or run the lab on another Docker engine (nothing was changed)"
}

# `make_volume K` creates the volume of node K as compose would, but with the lab's label.
make_volume() {
    docker volume inspect "cluster-os_node$1-var" >/dev/null 2>&1 ||
        docker volume create --label "$label=yes" --label com.docker.compose.project=cluster-os \
            --label "com.docker.compose.volume=node$1-var" "cluster-os_node$1-var" >/dev/null
}

# --- compose -------------------------------------------------------------------------------------------------------

# `compose ARGUMENT...` runs `docker compose` or `docker-compose`, whichever is installed.
compose() {
    if docker compose version >/dev/null 2>&1; then
        docker compose --project-name cluster-os --file "$repo/images/compose.yaml" "$@"
    else
        # docker-compose 1.29 rejects the keys `name` and `cgroup`, so they are removed. --project-name sets the name,
        # and on cgroup v2 Docker defaults to a private cgroup namespace.
        sed '/^name:/d; /^  cgroup: private$/d' "$repo/images/compose.yaml" >"$state/compose.yaml"
        docker-compose --project-name cluster-os --file "$state/compose.yaml" "$@"
    fi
}

up() {
    local n=${1:-5} started_at=$SECONDS
    [[ $n =~ ^[1-5]$ ]] || fail "unable to start '$n' nodes: not a number from 1 to 5; images/lab.sh --docker up 5"
    if [ -z "${CLUSTEROS_IMAGE:-}" ]; then
        if [ -n "$k3s" ]; then
            "$repo/images/build" --k3s "$k3s" k3s
            export CLUSTEROS_IMAGE=cluster-os-node:k3s
        else
            "$repo/images/build" node
        fi
    fi
    local nodes=() k
    for ((k = 1; k <= n; k++)); do nodes+=("node$k"); done
    # docker-compose 1.29 creates the volumes of all nodes.
    for k in {1..5}; do make_volume "$k"; done
    CLUSTEROS_LAB=yes compose up -d "${nodes[@]}" 9>&- || fail "unable to start the nodes: see above; images/lab.sh --docker logs node1 shows more"
    meet "$n"
    say "up after $((SECONDS - started_at)) s; try: docker exec cluster-os-node1 initctl status"
}

status() {
    local nodes k well=0
    [ -n "$(running)" ] || fail "unable to show a lab: no node runs; images/lab.sh --docker up"
    mapfile -t nodes < <(wanted)
    ping_all 3 "${nodes[@]}"
    table "${nodes[@]}" || well=1
    for k in "${nodes[@]}"; do
        [[ $(running) == *"$k"* ]] || warn "node$k has died: $lab logs node$k; $lab start node$k"
    done
    return "$well"
}

down() {
    if [ "${1:-}" = --purge ]; then
        compose down --volumes
        rm -rf "${state:?}"/{cluster.key,labelled,compose.yaml,apt.log}
        rmdir "$state" 2>/dev/null || true
        say "down; nothing is left of the nodes"
    else
        compose down
        say "down; the nodes' state is kept in volumes of Docker, the key in $state"
    fi
}

k3s=
if [ "${1:-}" = --k3s ]; then
    k3s=${2:-}
    [ -n "$k3s" ] || usage
    export CLUSTEROS_PRIVILEGED=${CLUSTEROS_PRIVILEGED:-true}
    # The first start of k3s is slow: it unpacks its binaries and generates the cluster's certificates.
    export CLUSTEROS_START_PERIOD=${CLUSTEROS_START_PERIOD:-300s}
    shift 2
fi
command=${1:-}
[ -n "$command" ] || usage
shift
case "$command $*" in 'down ' | 'down --purge') ;; down*) usage ;; esac
case $command in
up | down)
    if ! mkdir -p "$state" 2>/dev/null || ! [ -w "$state" ]; then
        fail "unable to keep the cluster's key in $state: this user cannot write there; run it with sudo, or name another LAB_STATE"
    fi
    [ -s "$state/cluster.key" ] || (umask 077 && touch "$state/labelled" && head -c 32 /dev/urandom | base64 >"$state/cluster.key")
    CLUSTER_AUTH_KEY=${CLUSTER_AUTH_KEY:-$(<"$state/cluster.key")}
    export CLUSTER_AUTH_KEY
    ;;
# With docker-compose, `compose` writes $state/compose.yaml.
status | exec | logs | start | stop) mkdir -p "$state" 2>/dev/null || true ;;
*) usage ;;
esac
[ "$command" = up ] || command -v docker >/dev/null || fail "unable to reach Docker: there is none here; images/lab.sh --docker up installs it"
if ! command -v docker >/dev/null || ! { docker compose version || command -v docker-compose; } >/dev/null 2>&1; then
    # The package names vary by release: some ship the client separately as docker-cli, and only some have
    # docker-compose-v2.
    install_packages 'docker:^docker(\.io|-cli)$' 'docker-compose:^docker-compose(-v2)?$'
fi
install_packages jq:jq
docker version >/dev/null 2>&1 || fail "unable to reach Docker: no engine answers; start it (systemctl start docker), or name it in DOCKER_HOST"
case $command in up | down | start | stop) refuse_foreign ;; esac
case $command in
up) up "${1:-}" ;;
status) status ;;
down) down "${1:-}" ;;
exec)
    [ $# -ge 2 ] || usage
    k=$(number "$1")
    shift
    terminal=()
    if [ -t 0 ] && [ -t 1 ]; then terminal=(-t); fi
    exec docker exec -i "${terminal[@]}" "cluster-os-node$k" "$@"
    ;;
logs)
    [ $# -ge 1 ] || usage
    exec docker logs ${2:+"$2"} "cluster-os-node$(number "$1")"
    ;;
start | stop)
    [ $# = 1 ] || usage
    docker "$command" "cluster-os-node$(number "$1")"
    ;;
*) usage ;;
esac
