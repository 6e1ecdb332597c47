#!/usr/bin/env bash
# Runs a node under Podman, without a network. The node must become healthy, stop cleanly, and keep its identity across
# a restart. The test runs in its own namespaces, builds the images with images/build, and exits with 1 on failure.
#
#   tests/lab/podman.sh DIR     DIR holds Podman's storage and configuration
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# Only `within` is used from check.sh.
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/network.sh
. "$repo/tests/kit/network.sh"
rmdir "$checks"
dir=$1
if [ "${2:-}" != inside ]; then
    exec "${isolated[@]}" --uts --ipc "$0" "$dir" inside
fi
ip link set lo up && mount -t tmpfs tmpfs /run || exit
mkdir -p "$dir"
printf '[storage]\ndriver = "overlay"\ngraphroot = "%s/data"\nrunroot = "%s/run"\n' "$dir" "$dir" >"$dir/storage.conf"
export CONTAINERS_STORAGE_CONF=$dir/storage.conf

fail() {
    podman logs node 2>&1 | tail -n 15
    printf 'podman: %s\n' "$*"
    exit 1
}
passes_healthcheck() { podman healthcheck run node; }
node_identity() { podman exec node node-agent info | grep -E '^(node id|mesh address)'; }

CLUSTEROS_ENGINE=podman "$repo/images/build" node command || fail "unable to build the images"
# Podman's default resource limits are higher than some hosts allow.
limits=(--ulimit nofile=1024:1024 --ulimit nproc=1000:1000)

said=$(podman run --rm "${limits[@]}" --network none --volume "$(command -v busybox):/busybox:ro" clusteros-init:latest /busybox sh -c 'id -u; exit 7')
# Compares the exit status and the output, which is the container's user id.
[ "$? $said" = '7 65532' ] || fail "a command ended otherwise, and said $said"

wrap=$(podman image mount clusteros-init:latest)/clusteros-wrap
said=$(podman run --rm "${limits[@]}" --network none --volume "$(command -v busybox):/busybox:ro" --init --init-path "$wrap" \
    --entrypoint /busybox clusteros-init:latest sh -c '/busybox cat /proc/1/comm; exit 7')
[ "$? $said" = '7 clusteros-init' ] || fail "a command under --init ended otherwise, and said $said"

podman run --detach --name node "${limits[@]}" --systemd=false --pids-limit=-1 --network none --cap-add NET_ADMIN,NET_RAW --device /dev/net/tun \
    --tmpfs /run:exec --tmpfs /tmp:exec --volume node-var:/var --env NODE_NAME=node --env NODE_BOOTSTRAP=true --env NODE_ADVERTISE=192.0.2.1 \
    --env "CLUSTER_AUTH_KEY=$(head -c 32 /dev/urandom | base64)" cluster-os-node:latest || fail "unable to start a node"
within "$generous" passes_healthcheck || fail "the node is not healthy"
before=$(node_identity)
podman stop node || fail "unable to stop it"
[ "$(podman inspect --format '{{.State.ExitCode}}' node)" = 0 ] ||
    fail "it ended with $(podman inspect --format '{{.State.ExitCode}}' node)"
podman start node || fail "unable to start it again"
within "$generous" passes_healthcheck || fail "it does not come back"
[ "$(node_identity)" = "$before" ] || fail "it was $before, and is $(node_identity)"
podman rm --force node
