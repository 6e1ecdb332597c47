#!/usr/bin/env bash
# Tests nodes as containers, in a private Docker engine, and one node under Podman. It needs root, docker.io,
# docker-compose and debootstrap.
#
#   tests/lab/docker.sh                 LAB_BIN names prebuilt programs; without it, cargo builds them
#   CHECKS='stop*' tests/lab/docker.sh  only the checks whose name matches
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/api-server.sh
. "$repo/tests/kit/api-server.sh"
# shellcheck source=tests/kit/engine.sh
. "$repo/tests/kit/engine.sh"
# shellcheck source=tests/kit/page.sh
. "$repo/tests/kit/page.sh"

if [ "$(id -u)" != 0 ]; then
    skip image "not root: an engine cannot be started"
    summary
    exit
fi
programs=(docker dockerd debootstrap)
{ hash docker && docker compose version; } >/dev/null 2>&1 || programs+=(docker-compose)
for program in "${programs[@]}"; do
    command -v "$program" >/dev/null && continue
    skip image "there is no $program here"
    summary
    exit
done

nodes=(1 2 3 4 5)
scratch=/var/tmp/clusteros-image-$$
export CLUSTEROS_BASE=debootstrap LAB_STATE=$scratch/lab LAB_WAIT=${LAB_WAIT:-90} COMPOSE_INTERACTIVE_NO_CLI=1
unset CLUSTER_AUTH_KEY CLUSTEROS_IMAGE
lab() { "$repo/images/lab.sh" --docker "$@"; }
leave() {
    engine_stop
    rm -rf --one-file-system "$scratch"
}
trap leave EXIT
trap 'exit 130' INT TERM HUP
mkdir -p "$LAB_STATE"

# --- querying the nodes --------------------------------------------------------------------------------------------

on_container() { docker exec "cluster-os-node$1" "${@:2}"; }
node_id_in_container() { on_container "$1" cat /var/lib/cluster-os/identity.json | jq -er .node_id; }
# `wg0_address K` prints the node's mesh address, with the command that the tests of ClusterOS use.
wg0_address() { on_container "$1" ip address show wg0 | sed -n 's,^ *inet \([0-9.]*\)/.*,\1,p'; }
health() { docker inspect --format '{{.State.Health.Status}}' "cluster-os-node$1"; }
docker_health_is() { [ "$(health "$1")" = "$2" ]; }
# `all_become SECONDS STATE K...` waits up to SECONDS for each of these nodes to reach the Docker health status STATE.
all_become() {
    local limit=$1 state=$2 k
    shift 2
    for k; do
        within "$limit" docker_health_is "$k" "$state" ||
            because "node$k is $(health "$k"), not $state: $(docker inspect --format '{{(index .State.Health.Log 0).Output}}' "cluster-os-node$k" | tail -n 2)" || return
    done
}
container_log() { docker logs "cluster-os-node$1" 2>&1; }
# `logs_say K PATTERN` succeeds if node K's log matches PATTERN. With grep -q, docker would fail with SIGPIPE.
logs_say() { container_log "$1" | grep -E -- "$2" >/dev/null; }

# --- the image `command` -------------------------------------------------------------------------------------------

busybox=$(command -v busybox)
wrapped() { docker run --rm --network none --volume "$busybox:/busybox:ro" "$@"; }

command_image() {
    local said ended=0
    said=$(wrapped clusteros-init:latest /busybox sh -c 'id -u; exit 7') || ended=$?
    [ "$ended $said" = '7 65532' ] || because "it ended with $ended and said $said" || return
    wrapped --detach --name one clusteros-init:latest /busybox sleep 1000 || return
    docker stop one || return
    within "$generous" is_removed one || because "the stopped container stays"
}

# A Dockerfile takes clusteros-wrap and the notices from the image, and the engine takes it as its own init.
wrap_from_the_image() {
    local context=$checks/wrap
    install -D "$busybox" "$context/busybox" || return
    printf '%s\n' 'FROM scratch' 'COPY busybox /' 'COPY --from=clusteros-init:latest /clusteros-wrap /' \
        'COPY --from=clusteros-init:latest /licences /licences' 'ENTRYPOINT ["/clusteros-wrap", "--"]' >"$context/Dockerfile"
    docker build --quiet --tag wrap-user "$context" || return
    docker run --rm --network none wrap-user /busybox sh -c '[ $$ != 1 ] && /busybox ls /licences/LICENSE /licences/rust-std-*' || return

    docker run --rm --network none wrap-user /busybox cat /clusteros-wrap >"$context/clusteros-wrap" || return
    install "$context/clusteros-wrap" "$scratch/docker-init" || return
    [ "$(docker run --rm --network none --init --entrypoint /busybox wrap-user cat /proc/1/comm)" = clusteros-init ]
}

is_removed() { [ -z "$(docker ps --all --quiet --filter "name=$1")" ]; }

labels() {
    local image
    for image in clusteros-init:latest cluster-os-node:latest; do
        docker image inspect "$image" | jq -e '.[0].Config | .StopSignal == "SIGTERM" and
            .Labels["org.opencontainers.image.version"] == $version' --arg version "$(sed -n 's/^version = "\(.*\)"/\1/p' "$repo/Cargo.toml" | head -n 1)" ||
            because "$image has no version or no signal to stop it" || return
    done
    docker image inspect cluster-os-node:latest |
        jq -e '.[0].Config.Healthcheck.Test | join(" ") | contains("initctl status")'
}

# --- five nodes ----------------------------------------------------------------------------------------------------

full_mesh() {
    local said ended=0
    said=$(lab up 2>&1) || ended=$?
    echo "$said"
    if [ "$ended" != 0 ] || ! grep -q '^20 of 20 pings$' <<<"$said"; then
        because "no full mesh: $(grep -E 'pings$' <<<"$said" || tail -n 1 <<<"$said")"
    fi
}

as_before() {
    local k
    for k in "${nodes[@]}"; do
        [ "$(docker inspect --format '{{.Config.Hostname}} {{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "cluster-os-node$k")" = "node$k 10.90.0.$((9 + k))" ] ||
            because "cluster-os-node$k has another name or address" || return
    done
    docker inspect cluster-os-node1 |
        jq -e '.[0].HostConfig.PortBindings | keys == ["51820/udp", "6443/tcp", "7946/tcp", "7946/udp"]
            and .["6443/tcp"][0].HostIp == "127.0.0.1"' ||
        because "node1 has other ports" || return
    docker inspect cluster-os-node1 | jq -e '[.[0].Mounts[].Source | select(startswith("/sys"))] == []' ||
        because "something of the host's /sys is mounted"
}

# Repeats each check of the test suite of ClusterOS, and runs the commands of its documentation.
old_suite() {
    local k to id ids=()
    for k in "${nodes[@]}"; do
        docker ps | grep "cluster-os-node$k" || because "node$k does not run" || return
        on_container "$k" /usr/local/bin/node-agent --version || because "node$k has no node-agent" || return
        on_container "$k" node-agent info || because "node-agent info fails on node$k" || return
        on_container "$k" test -f /var/lib/cluster-os/identity.json || because "node$k has no identity" || return
        id=$(node_id_in_container "$k") || because "node$k has no id" || return
        [[ " ${ids[*]} " != *" $id "* ]] || because "node$k has the id of another" || return
        ids+=("$id")
        on_container "$k" test -f /etc/cluster-os/node.yaml || because "node$k has no node.yaml" || return
        on_container "$k" env | grep CLUSTER_AUTH_KEY >/dev/null || because "node$k has no key" || return
        on_container "$k" ip link show wg0 || because "node$k has no wg0" || return
        on_container "$k" wg show wg0 | grep '^interface: wg0' || because "wg show fails on node$k" || return
        for to in "${nodes[@]}"; do
            on_container "$k" ping -c 1 "$(wg0_address "$to")" >/dev/null ||
                because "node$k does not reach node$to by wg0" || return
        done
    done
    for to in 2 3 4 5; do
        on_container 1 ping -c 1 -W 2 "node$to" || because "node1 does not reach node$to by its name" || return
        docker logs cluster-os-node1 2>&1 | grep "node node$to authenticated successfully" ||
            because "node$to was not authenticated" || return
    done
    docker logs cluster-os-node1 2>&1 | grep "K3S:" || because "docker logs says nothing of k3s"
}

old_habits() {
    local k
    for k in "${nodes[@]}"; do
        [ "$(on_container "$k" systemctl is-active node-agent.service)" = active ] ||
            because "systemctl is-active node-agent.service is not active on node$k" || return
        [ "$(on_container "$k" journalctl -u node-agent.service --no-pager -n 10 | wc -l)" -gt 0 ] ||
            because "journalctl shows no line on node$k" || return
    done
}

prefixes() {
    local unit
    for unit in init identity wg0 gossip node-agent; do
        logs_say 1 "^$unit +\| " || because "docker logs has no line of $unit" || return
    done
}

signal_shows_the_table() {
    local before
    before=$(container_log 2 | wc -l)
    docker kill --signal USR1 cluster-os-node2 || return
    within "$generous" table_came "$before" || because "no table came" || return

    # Docker takes any `docker kill` for a stop by hand, which must not end the node's restarts.
    before=$(docker inspect --format '{{.State.StartedAt}}' cluster-os-node2)
    on_container 2 initctl reboot || true
    within "$generous" has_restarted 2 "$before" || because "Docker does not start the node again" || return
    all_become "$generous" healthy 2
}
has_restarted() { [ "$(docker inspect --format '{{.State.StartedAt}}' "cluster-os-node$1")" != "$2" ]; }
table_came() { container_log 2 | tail -n "+$(($1 + 1))" | grep -E 'gossip +up ' >/dev/null; }

clean_stop() {
    local began=$SECONDS
    docker stop cluster-os-node3 || return
    echo "stopped after $((SECONDS - began)) s"
    [ "$(docker inspect --format '{{.State.Status}} {{.State.ExitCode}}' cluster-os-node3)" = "exited 0" ] ||
        because "it is $(docker inspect --format '{{.State.Status}} {{.State.ExitCode}}' cluster-os-node3)" || return
    [ $((SECONDS - began)) -lt 10 ] || because "it took $((SECONDS - began)) s" || return
    logs_say 3 'everything is down after' || because "its last line is $(container_log 3 | tail -n 1)" || return
    docker start cluster-os-node3
}

status_names_a_dead_node() {
    local said
    docker kill cluster-os-node5 || return
    ! said=$(lab status 2>&1) &&
        [[ $said == *'node5 has died'* ]] ||
        because "the status says: $said" || return
    docker start cluster-os-node5 || return
    all_become "$generous" healthy 5
}

restart_keeps() {
    local before after
    before="$(node_id_in_container 4) $(wg0_address 4)"
    docker restart cluster-os-node4 || return
    all_become "$generous" healthy 3 4 || return
    after="$(node_id_in_container 4) $(wg0_address 4)"
    [ "$before" = "$after" ] || because "it was $before and is $after" || return
    full_mesh
}

# Checks that a node is unhealthy if one of its units has failed, or if all its units are up but it cannot join the
# cluster. The other nodes must stay healthy.
healthcheck() {
    all_become "$generous" healthy "${nodes[@]}" || return

    docker run --detach --name cluster-os-node6 --hostname stranger --network cluster-os_cluster_net --cap-add NET_ADMIN --device /dev/net/tun \
        --env NODE_JOIN=10.90.0.10:7946 --env "CLUSTER_AUTH_KEY=$(head -c 32 /dev/urandom | base64)" \
        --health-interval 3s --health-start-period 1s cluster-os-node:latest || return
    # shellcheck disable=SC2016
    on_container 2 sh -c 'printf "[unit.broken]\nexec = [\"false\"]\nrestart = \"never\"\n" >/etc/cluster-os/units.d/90-broken.toml; initctl reload' || return

    # This wait is shorter than the time after which the agent's report counts as stale.
    all_become 60 unhealthy 2 6 || return
    all_become 1 healthy 1 3 4 5 || return
    health_says 2 'broken +failed' || return
    health_says 6 'units up' || return
    health_says 6 'no verified peer is alive: .*(is its cluster key the same|uses a key that this node does not have)' || return

    docker rm --force cluster-os-node6 || return
    on_container 2 sh -c 'rm /etc/cluster-os/units.d/90-broken.toml; initctl reload' || return
    all_become "$generous" healthy 2
}
# Starts node7 and disconnects it from the network. Other checks run while gossip detects this, or until the WireGuard
# sessions expire after three minutes. `cut_off_shows` then checks that only node7 is unhealthy, and that it recovers
# with the same identity when it is reconnected.
cut_off() {
    docker run --detach --name cluster-os-node7 --hostname node7 --network cluster-os_cluster_net --cap-add NET_ADMIN --device /dev/net/tun \
        --env NODE_JOIN=10.90.0.10:7946 --env "CLUSTER_AUTH_KEY=$(<"$LAB_STATE/cluster.key")" \
        --health-interval 3s --health-start-period 60s cluster-os-node:latest || return
    all_become "$generous" healthy 7 || return
    node7_before="$(node_id_in_container 7) $(wg0_address 7)"
    docker network disconnect cluster-os_cluster_net cluster-os-node7 || return
    cut_at=$SECONDS
}
cut_off_shows() {
    [ -n "${cut_at:-}" ] || because "it was not cut off" || return
    all_become $((240 - (SECONDS - cut_at))) unhealthy 7 || return
    echo "unhealthy after $((SECONDS - cut_at)) s"
    all_become 1 healthy 1 2 3 4 5 || return
    health_says 7 'units up' || return
    health_says 7 'no verified peer is alive: unable to join 10.90.0.10: |no tunnel to any of' || return
    docker network connect cluster-os_cluster_net cluster-os-node7 || return
    all_become "$generous" healthy 7 || return
    [ "$(node_id_in_container 7) $(wg0_address 7)" = "$node7_before" ] ||
        because "it was $node7_before and is $(node_id_in_container 7) $(wg0_address 7)" || return
    docker rm --force cluster-os-node7
}
health_says() {
    docker inspect "cluster-os-node$1" | jq -r '.[0].State.Health.Log[-1].Output' | tee /dev/stderr |
        grep -E -- "$2" >/dev/null ||
        because "the health of node$1 does not say '$2'"
}

down_keeps_and_purge_does_not() {
    lab down || return
    [ -z "$(docker ps --all --quiet)" ] || because "containers are left" || return
    [ "$(docker volume ls --quiet | wc -l)" = 5 ] || because "the volumes are gone" || return
    lab up || because "the cluster does not start again" || return
    lab down --purge || return
    [ -z "$(docker volume ls --quiet)" ] || because "volumes are left" || return
    [ ! -e "$LAB_STATE/cluster.key" ] || because "the key is left"
}

# The lab must not touch volumes and containers that it has not made, although they have its names. An owner's own
# cluster from compose.yaml has such names.
foreign_ones_stay() {
    local said
    docker volume create --label com.docker.compose.project=cluster-os cluster-os_node2-var || return
    ! said=$(lab up 2>&1) &&
        [[ $said == *'has not made cluster-os_node2-var'* ]] ||
        because "up says: $said" || return
    ! lab down --purge &&
        docker volume rm cluster-os_node2-var ||
        because "the volume is purged" || return

    docker create --name cluster-os-node1 cluster-os-node:latest || return
    ! said=$(lab start 1 2>&1) &&
        [[ $said == *'has not made cluster-os-node1'* ]] ||
        because "start says: $said" || return
    docker rm --volumes cluster-os-node1 || return

    # A lab of 0.2.0 has left a key, and a volume without the label.
    rm "$LAB_STATE/labelled" || return
    docker volume create --label com.docker.compose.project=cluster-os \
        --label com.docker.compose.volume=node1-var cluster-os_node1-var || return
    lab down --purge || return
    [ -z "$(docker volume ls --quiet)" ] || because "the volume of an older lab is left"
}

# --- on Debian, with k3s -------------------------------------------------------------------------------------------

ignored_checks=kmsg,kernel-sysctls,cgroup-v2
k3s_mesh() {
    local said ended=0
    # The preflight checks that may fail in this Docker engine are ignored, since the stand-in for k3s does not need
    # what they test.
    export CLUSTEROS_PRIVILEGED=false NODE_K3S_IGNORE=$ignored_checks
    fake_k3s "$scratch/k3s" || return
    said=$(lab --k3s "$scratch/k3s" up 2>&1) || ended=$?
    echo "$said"
    [ "$ended" = 0 ] || because "no full mesh: $(tail -n 1 <<<"$said")"
}

k3s_says() {
    local k
    docker logs cluster-os-node1 2>&1 | grep "K3S:" |
        grep -E 'condition: enabled.* server node1 .*binary /usr/local/bin/k3s; address 10\.42\.[0-9.]+ on wg0; pid [0-9]+' ||
        because "docker logs of node1 does not say how k3s was started: $(container_log 1 | grep -E 'K3S:|k3s' | tail -n 1)" || return
    docker exec cluster-os-node1 tail -100 /var/log/cluster-os/k3s-server.log | grep k3s ||
        because "k3s-server.log has no line" || return
    for k in 2 3 4 5; do
        within "$generous" logs_say "$k" "K3S: .* agent node$k joins .*$(wg0_address 1)" ||
            because "k3s on node$k is no agent of node1: $(container_log "$k" | grep 'K3S:' | tail -n 1)" || return
    done
    all_become "$generous" healthy "${nodes[@]}"
}

# `next_address K` moves node K to its next mesh address, as an address conflict would. A k3s agent must then restart
# with the new address. A server whose etcd knows the old address must log instructions instead.
next_address() {
    on_container "$1" sh -c 'sed -i "s/\"attempt\": 0/\"attempt\": 1/" /var/lib/cluster-os/address.json && initctl restart --wait node-agent'
}

k3s_follows() {
    local agent server k
    agent=$(wg0_address 5) server=$(wg0_address 1)

    next_address 5 || return
    # The waits of 30 s are shorter than the interval of the agent's poll, which is a minute.
    within 30 logs_say 5 "this node's mesh address was $agent and is [0-9.]*: k3s starts again if it runs" ||
        because "node5 does not start k3s again" || return
    [ "$(wg0_address 5)" != "$agent" ] || because "node5 is still $agent" || return
    within "$generous" logs_say 5 "K3S: .*; address $(wg0_address 5) on wg0" ||
        because "k3s on node5 is not started with $(wg0_address 5)" || return
    on_container 5 grep "node-ip: \"$(wg0_address 5)\"" /etc/rancher/k3s/config.yaml ||
        because "config.yaml of node5 has the old address" || return

    on_container 1 mkdir -p /var/lib/rancher/k3s/server/db/etcd/member/wal || return
    next_address 1 || return
    within 30 logs_say 1 "unable to move k3s from $server to $(wg0_address 1): its etcd knows this server by $server; where another server runs" ||
        because "node1 does not say what to do" || return
    ! logs_say 1 "k3s starts again" || because "k3s on node1 was started again" || return
    for k in "${nodes[@]}"; do
        # This wait is shorter than the lifetime of a WireGuard session.
        within 60 on_container "$k" ping -c 1 -W 1 "$(wg0_address 1)" ||
            because "node$k does not reach node1 at $(wg0_address 1)" || return
    done
}

# `kmsg_finding FLAG...` prints the result of the preflight check `kmsg`, as JSON, for a container with these flags.
kmsg_finding() {
    # `node-agent k3s --check` exits with 1 if any requirement is not met.
    { docker run --rm --env NODE_K3S_ENABLED=true --env NODE_BOOTSTRAP=true --env "CLUSTER_AUTH_KEY=$(<"$LAB_STATE/cluster.key")" "$@" \
        --entrypoint node-agent cluster-os-node:k3s k3s --check --json || true; } | jq -e '.findings[] | select(.name == "kmsg")'
}

# Checks that the flags that the preflight check `kmsg` recommends make it pass.
kmsg_remedy() {
    local told flags
    told=$(kmsg_finding --device /dev/kmsg) || because "there is no such finding" || return
    echo "$told"
    if [ "$(jq -r .state <<<"$told")" = fine ]; then
        echo "this host lets everyone read its messages"
        return
    fi
    flags=$(grep -o -- '--device /dev/kmsg --cap-add SYSLOG' <<<"$told") ||
        because "the remedy names no flags" || return
    # shellcheck disable=SC2086 # $flags is split into arguments
    [ "$(kmsg_finding $flags | jq -r .state)" = fine ] || because "with $flags it is $(kmsg_finding $flags)"
}

debian_tools() {
    local k program
    for k in "${nodes[@]}"; do
        on_container "$k" ip link show wg0 &&
            on_container "$k" ip address show wg0 &&
            on_container "$k" ping -c 1 "$(wg0_address 1)" || because "ip or ping fails on node$k" || return
    done
    for program in iptables conntrack modprobe fuse-overlayfs ip ping wg gossipd; do
        on_container 1 sh -c "command -v $program" || because "there is no $program" || return
    done
}

# A server of k3s that has run before is ready only once it reaches another one, as etcd's quorum demands.
two_servers_return() {
    lab down --purge || return
    mkdir -p "$LAB_STATE/node2"
    echo NODE_ROLES=server >"$LAB_STATE/node2/knobs"
    # shellcheck disable=SC2016 # the node's shell expands it
    fake_k3s "$scratch/k3s" 'start() {
        while [ -e /var/lib/rancher/ran ] && ! wg show wg0 latest-handshakes | cut -f 2 | grep -qvx 0; do sleep 1; done
        [ "$1" != server ] || touch /var/lib/rancher/ran
        write_data "$1" && serve "$1"
    }' || return

    lab up 2 --k3s "$scratch/k3s" || return
    on_container 2 test -e /var/lib/rancher/ran || because "node2 is no server" || return
    lab down || return
    lab up 2 | tee "$checks/said" || because "the servers do not return" || return
    grep -qx '2 of 2 nodes Ready in Kubernetes' "$checks/said" || because "the nodes have lost k3s"
}

is_node2_connected() { docker exec node1 node-agent peers | grep '^node2 .* connected$'; }

# Starts two nodes as the guide does, and replaces the container of one as guide/upgrade.md says.
replaced_container() {
    local first second before
    lab down --purge || return
    read_guide containers 'One node with docker run'
    take 'name node1' || return
    first=$typed || return
    take 'name node2' || return
    second=$typed || return

    # The line `images/build` is left out, since the check `images` has run it. Both blocks run in one shell, because
    # the first one sets the cluster key. The key is saved for the new container.
    typed="${first#images/build$'\n'}${second}echo \$CLUSTER_AUTH_KEY >$scratch/key"
    attempt env || return
    within "$generous" is_node2_connected || return

    before=$(docker exec node2 cat /var/lib/cluster-os/identity.json) || return
    docker exec node2 sh -c 'echo "firewall: {allow: [8443]}" >/tmp/own; grep -v "^firewall: " /etc/cluster-os/node.yaml >>/tmp/own'
    docker exec node2 cp /tmp/own /etc/cluster-os/node.yaml

    docker cp node2:/etc/cluster-os/node.yaml "$scratch/node.yaml" || return
    docker stop node2 || return
    docker rm node2 || return
    typed=${second/-v /-v $scratch/node.yaml:/etc/cluster-os/node.yaml -v }
    attempt env CLUSTER_AUTH_KEY="$(<"$scratch/key")" || return

    within "$generous" docker exec node2 node-agent status --check || return
    within "$generous" is_node2_connected || return
    [ "$(docker exec node2 cat /var/lib/cluster-os/identity.json)" = "$before" ] ||
        because "node2 is another node" || return
    docker exec node2 node-agent status | grep 8443 || because "node2 has lost its settings" || return
    docker rm --force node1 node2
}

# Runs the same images under Podman.
podman_node() { "$repo/tests/lab/podman.sh" "$scratch/podman"; }

nothing_is_left() {
    lab down --purge || return
    local pid=$holder
    engine_stop
    [ ! -e "$scratch/engine" ] || because "$scratch/engine is left" || return
    ! kill -0 "$pid" 2>/dev/null || because "the engine still runs" || return
    ! grep -q "$scratch" /proc/mounts || because "a mount is left" || return
    [ -z "$(find /sys/fs/cgroup -maxdepth 3 -name "$engine_cgroup")" ] || because "a cgroup is left"
}

# --- the checks, whose order matters -------------------------------------------------------------------------------

if ! engine_start "$scratch/engine" "--init-path=$scratch/docker-init"; then
    skip image "no Docker engine starts here"
    summary
    exit
fi
echo "an engine of our own: $(docker version --format '{{.Server.Version}}'), storage $(docker info --format '{{.Driver}}, cgroups {{.CgroupVersion}}')"
check images "$repo/images/build" node command
check labels labels
check mesh full_mesh
# shellcheck disable=SC2154 # check.sh sets $failed
if [ "$failed" != 0 ]; then
    printf 'not ok image: without a mesh there is nothing more to look at\n'
    summary
    exit 1
fi
check cut-off cut_off
check command-image command_image
check wrap-from-the-image wrap_from_the_image
check names-and-ports as_before
check old-test-suite old_suite
check old-habits old_habits
check prefixes prefixes
check usr1 signal_shows_the_table
check stop clean_stop
check restart restart_keeps
check dead-node status_names_a_dead_node
check health healthcheck
check cut-off-shows cut_off_shows
check down down_keeps_and_purge_does_not
check foreign-ones-stay foreign_ones_stay
check k3s-mesh k3s_mesh
check k3s-lines k3s_says
check k3s-follows k3s_follows
check debian-tools debian_tools
check kmsg-remedy kmsg_remedy
check two-servers-return two_servers_return
check replaced-container replaced_container
if command -v podman >/dev/null; then check podman podman_node; else skip podman "there is no podman here"; fi
check nothing-is-left nothing_is_left
summary
