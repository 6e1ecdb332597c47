#!/usr/bin/env bash
# Runs a local cluster with one Docker container per node, as defined in images/compose.yaml. `images/lab.sh --docker`
# calls it, and lists the commands. Needs a running Docker daemon (DOCKER_HOST is honoured), and docker compose or
# docker-compose.
#
# With --k3s the containers are privileged, and the nodes keep that k3s until `down --purge`. They always have Docker's
# route to the internet.
#
# Environment variables and their defaults:
#   LAB_STATE       /var/lib/clusteros-lab/docker   has the cluster's key and k3s; called STATE below
#   LAB_BIN         built by cargo                  directory with clusteros-init, logd, initctl, gossipd and node-agent
#   LAB_WAIT        90, with k3s 300                the timeout of each wait, in seconds
#   CLUSTEROS_IMAGE cluster-os-node:latest          if set, this image is used, none is built, and no k3s is kept
#   LAB_DNS         those of this host              the name servers of the nodes and their pods
# compose.yaml lists more.
#
# Each line NAME=VALUE of the optional file STATE/nodeK/knobs sets an environment variable of that node, at the next `up`.
set -euo pipefail

self=$(readlink -f "${BASH_SOURCE[0]}")
repo=$(dirname "$(dirname "$self")")
state=${LAB_STATE:-/var/lib/clusteros-lab/docker}
# shellcheck disable=SC2034 # timeout in seconds, read by nodes.sh
wait_limit=${LAB_WAIT:-90}
# This command, as the user types it.
lab="${SUDO_USER:+sudo }images/lab.sh --docker"
# shellcheck source=images/lib/nodes.sh
. "$repo/images/lib/nodes.sh"
# shellcheck source=images/lib/lab-arguments.sh
. "$repo/images/lib/lab-arguments.sh"
# shellcheck source=images/lib/sysctls.sh
. "$repo/images/lib/sysctls.sh"
# shellcheck source=images/lib/name-servers.sh
. "$repo/images/lib/name-servers.sh"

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
# `inspect K FILTER` prints jq's result for the container of node K, and nothing if there is no container or no result.
inspect() { docker container inspect "cluster-os-node$1" 2>/dev/null | jq -r ".[] | $2 // empty" || true; }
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

# --- the host's ports and name servers -----------------------------------------------------------------------------

# `is_taken ADDRESS:PORT PROTOCOL...` succeeds if the engine cannot publish that port. It may run on another host.
is_taken() {
    local protocol options=()
    for protocol in "${@:2}"; do options+=(--publish "$1:1/$protocol"); done
    [[ $(docker run --rm "${options[@]}" --entrypoint true "${CLUSTEROS_IMAGE:-cluster-os-node:latest}" 2>&1) =~ already\ (in\ use|allocated) ]]
}

# `choose_port VARIABLE ADDRESS PORT PROTOCOL...` exports in VARIABLE where compose.yaml publishes node1's PORT. For 0,
# Docker takes a free port. node1 keeps the port that it has, since compose would replace it for another.
choose_port() {
    local variable=$1 address=$2 port=$3 present wanted
    shift 3
    present=$(inspect 1 "(.HostConfig.PortBindings[\"$port/$1\"][0].HostPort | if . == \"\" then 0 else . end)")
    wanted=${!variable:-${present:-$port}}
    [[ $wanted =~ ^(0|[1-9][0-9]{0,4})$ && $wanted -le 65535 ]] ||
        fail "unable to use $variable: '$wanted' is not a port; write a number up to 65535"

    if [[ $wanted != 0 && ($wanted != "$present" || -z $(inspect 1 .State.Running)) ]] && is_taken "$address:$wanted" "$@"; then
        [ -z "${!variable:-}" ] || fail "unable to publish node1's port $port: port $wanted is taken; name another in $variable"
        say "port $wanted is taken, so node1's port $port gets a free one: see 'docker port cluster-os-node1', or name one in $variable"
        wanted=0
    fi
    export "$variable=$wanted"
}

# Prints the name servers that Docker has to be told. By itself it uses those of its host's /etc/resolv.conf. Pods cannot
# reach a local one, such as that of systemd-resolved, and k3s would send them to 8.8.8.8.
servers_for_docker() {
    local servers
    if [ -z "${LAB_DNS:-}" ]; then
        [[ -n $k3s || ${CLUSTEROS_PRIVILEGED:-} == true ]] || return 0
        [[ ${DOCKER_HOST:-unix:} == unix:* && -z $(routable_servers /etc/resolv.conf) ]] || return 0
    fi
    servers=$(name_servers) || exit
    # A host that is offline has none, which is no reason to replace the nodes.
    echo "${servers:-$(inspect 1 '.HostConfig.Dns[]?')}"
}

# --- compose -------------------------------------------------------------------------------------------------------

# The nodes' name servers, one per line.
dns=

# Prints a file for compose that has the name servers, and the variables of the nodes' knobs. compose would expand a
# single dollar sign.
additions() {
    local k
    for k in {1..5}; do
        { grep -sE "$variable_knob" "$state/node$k/knobs" || true; } |
            jq --null-input --raw-input --arg node "node$k" --arg dns "$dns" '
                {($node): ({environment: [inputs | gsub("[$]"; "$$")]} + if $dns == "" then {} else {dns: ($dns / "\n")} end)}'
    done | jq --slurp '{services: add}'
}

has_compose_plugin() { docker compose version >/dev/null 2>&1; }
has_compose_1() { ! has_compose_plugin && [[ $(docker-compose version --short) == 1.* ]]; }

# `compose ARGUMENT...` runs `docker compose` or `docker-compose`, whichever is installed.
compose() {
    local program=(docker-compose)
    if has_compose_1; then
        compose_1 "$@"
        return
    fi
    if has_compose_plugin; then program=(docker compose); fi
    # Docker from the snap reads files only in the home directory.
    "${program[@]}" --project-name cluster-os --file "$repo/images/compose.yaml" --file - "$@" < <(additions)
}

# docker-compose 1.29 reads only files. It rejects the keys `name` and `cgroup`, so they are removed: --project-name sets
# the name, and on cgroup v2 Docker defaults to a private cgroup namespace. It warns of a label that its files lack.
compose_1() {
    sed '/^name:/d; /^  cgroup: private$/d' "$repo/images/compose.yaml" >"$state/compose.yaml"
    (
        umask 077
        additions | jq --arg name "$label" '.volumes = (.services | with_entries(.key += "-var" | .value = {labels: {($name): "yes"}}))' \
            >"$state/knobs.json"
    )
    docker-compose --project-name cluster-os --file "$state/compose.yaml" --file "$state/knobs.json" "$@"
}

# `remove_outdated NODE...` removes those containers whose image or settings have changed. docker-compose 1.29 cannot
# replace them on Docker 26 or later: it stops and renames one, and crashes with "KeyError: 'ContainerConfig'".
remove_outdated() {
    local node hashes outdated=()
    hashes=$(compose_1 config --hash '*') || return
    for node; do
        docker container inspect "cluster-os-$node" >/dev/null 2>&1 || continue
        grep -qxF "$node $(inspect "${node#node}" '.Config.Labels["com.docker.compose.config-hash"]')" <<<"$hashes" || outdated+=("$node")
    done
    [ "${#outdated[@]}" = 0 ] || compose_1 rm --stop --force "${outdated[@]}"
}

# `start_nodes NODE...` starts these nodes, and replaces those that have changed.
start_nodes() {
    local -x CLUSTEROS_LAB=yes
    if has_compose_1; then remove_outdated "$@" || return; fi
    compose up -d "$@"
}

# --- commands ------------------------------------------------------------------------------------------------------

# Builds the nodes' image, and names it in CLUSTEROS_IMAGE.
build_image() {
    if [ -z "$k3s" ]; then
        "$repo/images/build" node
        return
    fi

    k3s=$("$repo/images/k3s-releases" binary "$k3s")
    "$repo/images/build" --k3s "$k3s" k3s
    export CLUSTEROS_IMAGE=cluster-os-node:k3s
    # The next `up` needs the same version, though `stable` has moved or the file is gone.
    install -m 755 "$k3s" "$state/docker-k3s.new"
    mv "$state/docker-k3s.new" "$state/docker-k3s"
}

up() {
    local n=${1:-5} started_at=$SECONDS nodes=() k
    [[ $n =~ ^[1-5]$ ]] || fail "unable to start '$n' nodes: not a number from 1 to 5; $lab up 5"
    if [ -z "$k3s${CLUSTEROS_IMAGE:-}" ] && [ -e "$state/docker-k3s" ]; then
        k3s=$state/docker-k3s
        say "the nodes keep k3s and their privileges until: $lab down --purge"
    fi
    if [ -n "$k3s" ]; then
        export CLUSTEROS_PRIVILEGED=${CLUSTEROS_PRIVILEGED:-true}
        export CLUSTEROS_START_PERIOD=${CLUSTEROS_START_PERIOD:-${k3s_wait_limit}s}
        wait_limit=${LAB_WAIT:-$k3s_wait_limit}
    fi
    dns=$(servers_for_docker) || exit
    [ -n "${CLUSTEROS_IMAGE:-}" ] || build_image
    choose_port CLUSTEROS_API_PORT 127.0.0.1 6443 tcp
    choose_port CLUSTEROS_GOSSIP_PORT 0.0.0.0 7946 tcp udp
    choose_port CLUSTEROS_WIREGUARD_PORT 0.0.0.0 51820 udp

    warn_of_knobs "$variable_knob"
    # Only root could restore them.
    if [[ -n $k3s && $CLUSTEROS_PRIVILEGED == true && $(id -u) == 0 ]]; then keep_values; fi
    for ((k = 1; k <= n; k++)); do nodes+=("node$k"); done
    # docker-compose 1.29 creates the volumes of all nodes.
    for k in {1..5}; do make_volume "$k"; done
    start_nodes "${nodes[@]}" 9>&- || fail "unable to start the nodes: see above; correct that and repeat this command, or run $lab down"

    meet "$n"
    conclude "$((SECONDS - started_at))" "$lab up --k3s stable"
}

# Prints the kubeconfig of the first server that runs. Docker's bridge gives this host a route to it.
kubeconfig() {
    local k nodes
    mapfile -t nodes < <(running)
    [ "${#nodes[@]}" != 0 ] || fail "unable to print a kubeconfig: no node runs; $lab up --k3s stable"
    [ -n "$(k3s_nodes "${nodes[@]}")" ] || fail "unable to print a kubeconfig: the lab has no k3s; $lab up --k3s stable"
    k=$(first_server "${nodes[@]}") || fail "unable to print a kubeconfig: no server of k3s runs; $lab up"
    inside "$k" node-agent kubeconfig
}

# `container_of NODE` prints the name of that node's container, and exits with an error if there is none.
container_of() {
    local k
    k=$(number "$1") || exit
    [ "$k" -le 5 ] || fail "unable to find node$k: this lab has only node1 to node5"
    docker container inspect "cluster-os-node$k" >/dev/null 2>&1 || fail "unable to find node$k: it has no container; $lab up"
    echo "cluster-os-node$k"
}

status() {
    local nodes k well=0
    [ -n "$(running)" ] || fail "unable to show a lab: no node runs; $lab up"
    mapfile -t nodes < <(wanted)
    ping_all 3 "${nodes[@]}"
    table "${nodes[@]}" || well=1
    for k in "${nodes[@]}"; do
        [[ $(running) == *"$k"* ]] || warn "node$k has died: $lab logs node$k; $lab start node$k"
    done
    return "$well"
}

down() {
    compose down ${purge:+--volumes}
    restore_values

    if [ -n "$purge" ]; then
        rm -rf "${state:?}"/{cluster.key,labelled,compose.yaml,knobs.json,docker-k3s,docker-k3s.new,node{1..5}/knobs,apt.log}
        # The other lab may have its nodes' data there.
        rmdir "$state"/node{1..5} 2>/dev/null || true
        rmdir "$state" 2>/dev/null || true
        say "down; nothing is left of the nodes"
    else
        say "down; the nodes' state is kept in volumes of Docker, the key in $state"
    fi
}

read_arguments "$@"
set -- "${operands[@]}"
case $command in
up | down)
    if ! mkdir -p "$state" 2>/dev/null || ! [ -w "$state" ]; then
        fail "unable to keep the cluster's key in $state: this user cannot write there; run it with sudo, or name another LAB_STATE"
    fi
    [ -s "$state/cluster.key" ] || (umask 077 && touch "$state/labelled" && head -c 32 /dev/urandom | base64 >"$state/cluster.key")
    CLUSTER_AUTH_KEY=${CLUSTER_AUTH_KEY:-$(<"$state/cluster.key")}
    export CLUSTER_AUTH_KEY
    ;;
esac
[ "$command" = up ] || command -v docker >/dev/null || fail "unable to reach Docker: there is none here; $lab up installs it"
if ! command -v docker >/dev/null || ! { docker compose version || command -v docker-compose; } >/dev/null 2>&1; then
    # The package names vary by release: some ship the client separately as docker-cli, and only some have
    # docker-compose-v2.
    install_packages 'docker:^docker(\.io|-cli)$' 'docker-compose:^docker-compose(-v2)?$'
fi
install_packages jq:jq
docker version >/dev/null 2>&1 || fail "unable to reach Docker: no engine answers; start it (systemctl start docker), or name it in DOCKER_HOST"
case $command in up | down | start | stop) refuse_foreign ;; esac
case $command in
up) up "$@" ;;
status) status ;;
kubeconfig) kubeconfig ;;
down) down ;;
exec)
    container=$(container_of "$1")
    terminal=()
    if [ -t 0 ] && [ -t 1 ]; then terminal=(-t); fi
    exec docker exec -i "${terminal[@]}" "$container" "${@:2}"
    ;;
logs)
    container=$(container_of "$1")
    exec docker logs ${follow:+--follow} "${@:2}" "$container"
    ;;
start | stop)
    container=$(container_of "$1")
    docker "$command" "$container"
    ;;
esac
