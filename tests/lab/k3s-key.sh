#!/usr/bin/env bash
# Runs containers of the image `k3s` with only `roles.k3s: true`, and a local server in place of k3s's releases. A script
# stands for k3s. The containers are not privileged, so k3s can run only where its needs are ignored. It needs root, docker.io
# and debootstrap.
#
#   LAB_BIN=DIR tests/lab/k3s-key.sh
#
# Prints `ok NAME` or `not ok NAME: why` for each check, and the totals as the last line.
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/engine.sh
. "$repo/tests/kit/engine.sh"
# shellcheck source=tests/kit/k3s-server.sh
. "$repo/tests/kit/k3s-server.sh"

: "${LAB_BIN:?name the directory of the programs}"
scratch=$(mktemp -d /var/tmp/clusteros-k3s-key-XXXXXX)
trap 'engine_stop; jobs -p | xargs -r kill; rm -rf --one-file-system "$scratch"' EXIT
trap 'exit 130' INT TERM HUP
export CLUSTEROS_BASE=debootstrap
key=$(head -c 32 /dev/urandom | base64)

# `build_with_k3s VERSION` builds the image with that k3s as the stable one.
build_with_k3s() { stable_is "$1" && "$repo/images/build" k3s; }

prepare() {
    local applet
    engine_start "$scratch/engine" || return
    serve_k3s "$scratch/web" || return
    list_k3s_at 127.0.0.1:8001 || return
    build_with_k3s v1.36.2+k3s1 || return
    mkdir "$scratch/bin" || return
    cp "$(command -v busybox)" "$scratch/bin/" || return
    for applet in httpd wget xxd; do ln -s busybox "$scratch/bin/$applet"; done
    printf '[unit.releases]\nexec = ["httpd", "-f", "-p", "127.0.0.1:8001", "-h", "/web"]\n' >"$scratch/test.toml"
}

# `start SETTINGS [FLAG...]` replaces the container. Its /var stays.
start() {
    docker stop node >/dev/null 2>&1 || true
    docker rm node >/dev/null 2>&1 || true
    printf '%s\n' "cluster: {auth_key: $key}" 'discovery: {bootstrap: true, node_name: node}' "$1" >"$scratch/node.yaml"
    docker run --detach --name node --cap-add NET_ADMIN --device /dev/net/tun --volume var:/var --volume "$scratch/web:/web:ro" \
        --volume "$scratch/bin:/usr/local/sbin:ro" --volume "$scratch/test.toml:/etc/cluster-os/units.d/test.toml:ro" \
        --volume "$scratch/node.yaml:/etc/cluster-os/node.yaml" "${@:2}" cluster-os-node:k3s
}
in_k3s_container() { docker exec node "$@"; }
is_container_healthy() { in_k3s_container sh -c 'initctl status && node-agent status --check'; }
container_status_has() { [[ $(in_k3s_container node-agent status 2>&1) == *"$1"* ]]; }
is_skipped() { [[ $(in_k3s_container initctl status k3s) == *skipped* ]]; }
answers_with_version() { [[ $(in_k3s_container wget -q -O - http://127.0.0.1:6443/version) == *"$1"* ]]; }
# `serves_k3s VERSION` waits until that k3s answers, and the node is healthy.
serves_k3s() {
    within "$generous" slowly answers_with_version "$1" &&
        within "$generous" is_container_healthy &&
        return
    because "$(in_k3s_container sh -c 'initctl status; node-agent status'; docker logs --tail 20 node 2>&1)"
}

only_warns() {
    start 'roles: {k3s: true}' || return
    within "$generous" is_container_healthy || return
    container_status_has 'roles.k3s has no effect: ' || return
    ! container_status_has 'no k3s in PATH' || return
    is_skipped || return
    in_k3s_container test ! -e /usr/bin/k3s || return
    # The later checks use these settings, which ignore every preflight check.
    enabled="roles: {k3s: true}"$'\n'"k3s: {ignore: $({ in_k3s_container node-agent k3s --check --json || true; } | jq -c '[.findings[].name]')}"
}
warns_without_a_k3s() {
    start "$enabled" --tmpfs /usr/share/cluster-os || return
    within "$generous" is_container_healthy || return
    container_status_has 'roles.k3s has no effect: there is no k3s' || return
    is_skipped
}

the_variable_wins() {
    start "$enabled" --env NODE_K3S_ENABLED=false || return
    within "$generous" is_container_healthy || return
    is_skipped || return
    ! container_status_has roles.k3s
}

fetches_and_starts() {
    start "$enabled" || return
    serves_k3s v1.36.2 || return
    in_k3s_container initctl reload || return
    in_k3s_container initctl reexec || return
    serves_k3s v1.36.2 || return
    ! container_status_has roles.k3s
}

# The container has no tmpfs on /run, so the files of the earlier start remain there. They must not enable k3s.
follows_the_file() {
    docker stop node || return
    sed '/^roles/d' "$scratch/node.yaml" >"$scratch/edited" || return
    cat "$scratch/edited" >"$scratch/node.yaml" || return
    docker start node || return
    within "$generous" is_container_healthy || return
    is_skipped
}
needs_no_second_download() { start "$enabled" --tmpfs /web/download && serves_k3s v1.36.2; }
needs_no_table() {
    start "$enabled" || return
    docker stop node || return
    mkdir "$scratch/etc" || return
    cp "$scratch/node.yaml" "$scratch/etc/" || return
    docker run --detach --name bare --cap-add NET_ADMIN --device /dev/net/tun --volume "$scratch/etc:/etc/cluster-os" \
        --volume "$scratch/web/download/v1.36.2+k3s1/k3s:/usr/local/bin/k3s:ro" cluster-os-node:k3s || return
    within "$generous" slowly docker exec bare systemctl is-active k3s || return
    docker rm --force bare
}

takes_a_patch() {
    build_with_k3s v1.36.3+k3s1 || return
    start "$enabled" || return
    serves_k3s v1.36.3
}

step image prepare
step without-privileges-it-only-warns only_warns
step without-a-k3s-it-only-warns warns_without_a_k3s
step the-variable-wins the_variable_wins
step k3s-is-fetched-and-started fetches_and_starts
step a-restart-follows-the-file follows_the_file
step a-new-container-needs-no-download needs_no_second_download
step the-built-in-table-starts-it-too needs_no_table
step a-new-image-brings-a-patch takes_a_patch
summary
