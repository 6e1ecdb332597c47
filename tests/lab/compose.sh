#!/usr/bin/env bash
# Tests how the Docker lab gets on with its host: the engine, compose, taken ports and a local name server. It runs two
# nodes in a private engine, which has containerd's image store if it can. It needs root, docker.io and docker-compose.
#
#   tests/lab/compose.sh      LAB_BIN names prebuilt programs; PATH decides which dockerd and which compose are tested
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/engine.sh
. "$repo/tests/kit/engine.sh"

scratch=$(mktemp -d /var/tmp/clusteros-compose-XXXXXX)
export LAB_STATE=$scratch/lab
unset CLUSTER_AUTH_KEY CLUSTEROS_IMAGE LAB_DNS
listener=
leave() {
    [ -z "$listener" ] || kill "$listener"
    engine_stop
    rm -rf --one-file-system "$scratch"
}
trap leave EXIT
trap 'exit 130' INT TERM HUP

# A command prefix that shows the lab another host.
host=()
# `lab ARGUMENT...` also writes its output to $scratch/said.
lab() { "${host[@]}" "$repo/images/lab.sh" --docker "$@" 2>&1 | tee "$scratch/said"; }
has_said() { grep -qF -- "$1" "$scratch/said" || because "the lab does not say '$1'"; }
# `life K` prints what changes when node K is replaced or restarted.
life() { docker inspect --format '{{.Id}} {{.State.StartedAt}}' "cluster-os-node$1"; }
published() { docker port cluster-os-node1 "$1" | head -n 1; }

# `keeps_nodes COMMAND...` runs COMMAND, and fails if node1 or node2 has not lived through it.
keeps_nodes() {
    local before
    before="$(life 1) $(life 2)"
    "$@" || return
    [ "$(life 1) $(life 2)" = "$before" ] || because "a node was replaced"
}

first_up() {
    lab up 2 || return
    ! grep -i 'warning\|has changed' "$scratch/said" || because "a first up warns" || return
    [ "$(published 6443/tcp) $(published 7946/udp) $(published 51820/udp)" = '127.0.0.1:6443 0.0.0.0:7946 0.0.0.0:51820' ] ||
        because "node1 publishes $(docker port cluster-os-node1)"
}

knob_replaces_its_node() {
    local first identity
    first=$(life 1) identity=$(docker exec cluster-os-node2 cat /var/lib/cluster-os/identity.json)
    mkdir -p "$LAB_STATE/node2"
    # shellcheck disable=SC2016 # the dollar sign has to arrive
    echo 'KNOB=a $b' >"$LAB_STATE/node2/knobs"
    lab up 2 || return

    docker exec cluster-os-node2 env | grep -xFf "$LAB_STATE/node2/knobs" || because "node2 lacks its knob" || return
    [ "$(docker exec cluster-os-node2 cat /var/lib/cluster-os/identity.json)" = "$identity" ] || because "node2 is another node" || return
    [ "$(life 1)" = "$first" ] || because "node1 was replaced"
}

new_image_replaces_nodes() {
    printf '%s\n' 'FROM cluster-os-node:latest' 'ENV BUILD=second' | docker build --quiet --tag cluster-os-node:latest - || return
    lab up 2 || return
    docker exec cluster-os-node2 env | grep -x BUILD=second || because "node2 has the old image"
}

# The client of the snap sees no directory but the home, which has the checkout.
confined_client() {
    local program
    mkdir -p "$scratch/snap"
    for program in docker docker-compose; do
        command -v "$program" >/dev/null || continue
        printf '#!/bin/sh\nexec unshare --mount sh -c '\''mount -t tmpfs tmpfs %s && exec "$@"'\'' sh %s "$@"\n' \
            "$LAB_STATE" "$(command -v "$program")" >"$scratch/snap/$program"
        chmod +x "$scratch/snap/$program"
    done
    local host=(env "PATH=$scratch/snap:$PATH")
    lab down || return
    lab up 2 || return
    docker exec cluster-os-node2 env | grep -xFf "$LAB_STATE/node2/knobs" || because "node2 lacks its knob"
}

# The lab only has to believe in k3s here: with CLUSTEROS_IMAGE it does not read the file.
servers_behind_resolved() {
    local -x CLUSTEROS_PRIVILEGED=false
    # shellcheck disable=SC2016 # the inner shell expands them
    local host=(unshare --mount sh -ec 'mount -t tmpfs tmpfs /run
        mkdir -p /run/systemd/resolve "$(dirname "$(readlink -m /etc/resolv.conf)")"
        echo nameserver 127.0.0.53 >/run/stub
        if [ -e /etc/resolv.conf ]; then mount --bind /run/stub /etc/resolv.conf; fi
        cp "$0" /run/systemd/resolve/resolv.conf
        exec "$@"' "$scratch/upstream")
    printf 'nameserver %s\n' 192.0.2.53 fe80::1 192.0.2.54 >"$scratch/upstream"
    lab up 2 --k3s /bin/true || return
    [ "$(docker inspect --format '{{.HostConfig.Dns}}' cluster-os-node2)" = '[192.0.2.53 192.0.2.54]' ] ||
        because "node2 has other name servers" || return

    # An engine before 26 does not tell a container its servers.
    if docker exec cluster-os-node2 grep ExtServers /etc/resolv.conf; then
        { docker exec cluster-os-node2 node-agent k3s --check || true; } | grep -w dns | grep -vF 8.8.8.8 ||
            because "pods would ask 8.8.8.8" || return
    fi

    # The host goes offline.
    : >"$scratch/upstream"
    keeps_nodes lab up 2 --k3s /bin/true
}

is_listening() { nsenter --target "$holder" --net ss -Hltn 'sport = 6443' | grep . >/dev/null; }

# A program of the host has one port, and a container another.
taken_ports() {
    lab down || return
    nsenter --target "$holder" --net busybox httpd -f -p 6443 -h "$scratch/engine" &
    listener=$!
    within "$generous" is_listening || return
    docker run --detach --name other --publish 51820:1/udp --entrypoint sleep cluster-os-node:latest 1000 || return

    lab up 2 || return
    has_said 'port 6443 is taken' || return
    has_said 'port 51820 is taken' || return
    [ "$(published 7946/tcp)" = 0.0.0.0:7946 ] || because "the port of gossip has moved" || return
    docker rm --force other || return
    keeps_nodes lab up 2
}

variable_moves_the_port() {
    CLUSTEROS_API_PORT=7443 lab up 2 || return
    [ "$(published 6443/tcp)" = 127.0.0.1:7443 ] || because "the API is on $(published 6443/tcp)" || return
    keeps_nodes lab up 2
}

# `refuses_port VALUE TEXT`
refuses_port() { ! CLUSTEROS_API_PORT=$1 lab up 2 && has_said "$2"; }

purge() {
    lab down --purge || return
    [ -z "$(docker ps --all --quiet)$(docker volume ls --quiet)" ] || because "a container or a volume is left" || return
    [ ! -e "$LAB_STATE" ] || because "the lab has left $(ls "$LAB_STATE")"
}

echo '{"features": {"containerd-snapshotter": true}}' >"$scratch/daemon.json"
if [ "$(id -u)" != 0 ] || ! engine_start "$scratch/engine" "--config-file=$scratch/daemon.json"; then
    skip compose "no Docker engine starts here"
    summary
    exit
fi
compose_version=$(docker compose version --short 2>/dev/null || docker-compose version --short)
echo "Docker $(docker version --format '{{.Server.Version}}'), storage $(docker info --format '{{.Driver}}'), compose $compose_version"
step first-up first_up
step second-up-keeps-nodes keeps_nodes lab up 2
# The other checks save the time of the build.
export CLUSTEROS_IMAGE=cluster-os-node:latest
step knob-replaces-its-node knob_replaces_its_node
step new-image-replaces-nodes new_image_replaces_nodes
# The snap has no compose 1.
[[ $compose_version == 1.* ]] || step confined-client confined_client
step servers-behind-resolved servers_behind_resolved
step taken-ports taken_ports
step variable-moves-the-port variable_moves_the_port
step taken-port-is-refused keeps_nodes refuses_port 6443 'port 6443 is taken; name another in CLUSTEROS_API_PORT'
step wrong-port-is-refused keeps_nodes refuses_port 70000 "'70000' is not a port"
step purge purge
summary
