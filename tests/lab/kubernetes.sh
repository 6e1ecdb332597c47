#!/usr/bin/env bash
# Types the commands for five containers of the guide and of the README, with a real k3s, in a private Docker engine
# that has no route out. A pod must answer from another node, also after `down` and `up`, with one server and with
# three. It needs root, docker.io, docker-compose and debootstrap, and built programs in LAB_BIN.
#
#   tests/lab/kubernetes.sh K3S      K3S is a file, a version or `stable`
#
# Prints `ok NAME` or `not ok NAME: why` for each check, and the totals as the last line.
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
k3s=$(env -u BUILD_K3S_LIST "$repo/images/k3s-releases" binary "${1:?name a k3s}") || exit
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/engine.sh
. "$repo/tests/kit/engine.sh"
# shellcheck source=tests/kit/page.sh
. "$repo/tests/kit/page.sh"
# shellcheck source=tests/kubernetes/oom-scores.sh
. "$repo/tests/kubernetes/oom-scores.sh"
# shellcheck source=images/lib/sysctls.sh
. "$repo/images/lib/sysctls.sh"

scratch=/var/tmp/clusteros-kubernetes-$$
LAB_BIN=$(readlink -f "${LAB_BIN:?name the built programs}")
export LAB_BIN LAB_STATE=$scratch/lab CLUSTEROS_BASE=debootstrap BUILD_K3S_LIST=$scratch/releases.json
export COMPOSE_INTERACTIVE_NO_CLI=1
unset CLUSTER_AUTH_KEY CLUSTEROS_IMAGE CLUSTEROS_PRIVILEGED
command_limit=1500

leave() {
    engine_stop
    rm -rf --one-file-system "$scratch"
}
trap leave EXIT
trap 'exit 130' INT TERM HUP

lab() { images/lab.sh --docker "$@"; }
kube() { lab exec node1 timeout 60 k3s kubectl "$@"; }
host_sysctls() { (cd /proc/sys && grep -s '' "${shared_values[@]}"); }

# Replaces sudo, because the real one would drop DOCKER_HOST and the lab's variables.
# shellcheck disable=SC2317,SC2329 # the README's commands call it
sudo() { "$@"; }
export -f sudo

# --- the checkout --------------------------------------------------------------------------------------------------

# Copies the lab's files, since compose.yaml will be edited. In that copy `stable` is $k3s, and downloaded already.
copy_checkout() {
    local arch
    arch=$(dpkg --print-architecture)
    version=$("$k3s" --version | awk 'NR == 1 { print $3 }')
    mkdir -p "$scratch/checkout/target" "$repo/target/images"
    cd "$scratch/checkout" || return

    cp -R "$repo"/{images,rootfs,Cargo.toml,LICENSE} .
    ln -s "$repo/target/images" target/images
    install -D "$k3s" "target/k3s/$version-$arch"
    jq -n --arg version "$version" --arg sha256 "$(sha256sum <"$k3s" | cut -c 1-64)" \
        '{source: "https://k3s.invalid/k3s", $sha256} as $file |
         {default: $version, releases: [{$version, binaries: {amd64: $file, arm64: $file}}]}' >"$BUILD_K3S_LIST"
}

# Gives the containers with k3s their images, settings that need no registry, and k3s-entrypoint.
adapt_compose() {
    local files=$scratch/files images minor=${version#v1.} capabilities=NET_ADMIN
    images=$("$repo/tests/kubernetes/pack.sh" images) || return
    install -D -t "$files" "$repo/tests/lab/k3s-entrypoint" "$repo/images/lib/sysctls.sh"
    install -D -m 644 -t "$files/data/agent/images" "$images"/images/*.tar
    printf '%s\n' 'k3s:' '  agent: {pause-image: bed.invalid/pause:1}' \
        '  server: {pause-image: bed.invalid/pause:1, disable: [coredns, gateway-api-crd, local-storage, metrics-server, traefik]}' >"$files/node.yaml"
    [ -e /sys/fs/cgroup/cgroup.controllers ] || export NODE_K3S_IGNORE=cgroup-v2

    if ! docker run --rm --privileged --network none --entrypoint true cluster-os-node:latest; then
        echo '# this host refuses --privileged, so the nodes get single capabilities' >&3
        export CLUSTEROS_PRIVILEGED=false
        capabilities+=', SYS_ADMIN, SYS_PTRACE'
        # The OOM scores are restricted only on a host without CAP_SYS_RESOURCE, and for a k3s before 1.32.
        if ! has_sys_resource && ((${minor%%.*} < 32)); then
            restrict_oom_scores "$files/data" || return
        fi
    fi

    sed -i -e "s|^  cap_add: .*|  cap_add: [$capabilities]\\n  entrypoint: [/test/k3s-entrypoint]|" \
        -e 's|^  pids_limit: .*|&\n  security_opt: [seccomp=unconfined, apparmor=unconfined]|' \
        -e "s|\"/lib/modules:/lib/modules:ro\"|&, \"$files:/test:ro\", \"$files/node.yaml:/etc/cluster-os/node.yaml:ro\"|" \
        images/compose.yaml
}

# --- the app -------------------------------------------------------------------------------------------------------

# `deployment NAME NODE COMMAND` prints a Deployment whose pod runs that shell command on NODE.
deployment() {
    jq -n --arg name "$1" --arg node "$2" --arg command "$3" '{
        apiVersion: "apps/v1", kind: "Deployment", metadata: {$name},
        spec: {selector: {matchLabels: {app: $name}}, template: {metadata: {labels: {app: $name}}, spec: {
            nodeSelector: {"kubernetes.io/hostname": $node},
            containers: [{$name, image: "bed.invalid/busybox:1", command: ["sh", "-c", "trap exit TERM; \($command) & wait"]}]}}}}'
}

# Runs a web server on node5, behind a Service, and a client on node2.
deploy() {
    deployment web node5 'echo hello from node5 >/tmp/index.html; httpd -f -p 8080 -h /tmp' | kube apply -f - || return
    deployment client node2 'sleep 1000000' | kube apply -f - || return
    kube expose deployment web --port 80 --target-port 8080 || return
    service=$(kube get service web -o 'jsonpath={.spec.clusterIP}')
}

is_answered() {
    [ "$(kube exec deployment/client -- timeout 5 wget -q -O - "http://$service/")" = 'hello from node5' ]
}

gets_the_page() {
    within "$generous" slowly is_answered && return
    kube get pods -o wide
    kube get events
    because "the pod on node2 gets no page from the pod on node5"
}

# --- the checks ----------------------------------------------------------------------------------------------------

# `has_printed TEXT` succeeds if the last command of the page has printed TEXT.
has_printed() { [[ $printed == *"$1"* ]] || because "$place does not print: $1"; }

# `type_line_number NUMBER` types that line of the block which was taken last.
type_line_number() {
    typed=$(sed -n "$1p" <<<"$block")
    [ -n "$typed" ] || because "$place has no line $1" || return
    attempt env
}

mesh_first() {
    read_guide containers 'Five nodes with compose'
    take 'lab.sh --docker up' || return
    block=$typed

    type_line_number 1 || return
    has_printed '20 of 20 pings' || return
    has_printed 'images/lab.sh --docker up --k3s stable' || return
    type_line_number 2
}

then_kubernetes() {
    adapt_compose || return
    type_line_number 3 || return
    has_printed '5 of 5 nodes Ready in Kubernetes' || return

    # The output ends with a command to try, which is typed next.
    typed=${printed##*try: }
    attempt env || return
    [ "$(grep -c '^node[1-5] *Ready ' <<<"$printed")" = 5 ] || because "the advised command lists no five Ready nodes"
}

first_answer() { deploy && gets_the_page; }

# With `--network host`, kubectl runs in the engine's network namespace, which stands for the lab's host.
kubeconfig_works() {
    lab kubeconfig >"$scratch/kubeconfig" || return
    docker run --rm --network host --volume "$scratch/kubeconfig:/kubeconfig:ro" --env KUBECONFIG=/kubeconfig \
        --entrypoint k3s cluster-os-node:k3s kubectl get deployment web
}

# `up` names no k3s: the lab has kept it.
returns() {
    lab down || return
    lab up | tee "$checks/said" || return
    grep -qx '5 of 5 nodes Ready in Kubernetes' "$checks/said" || because "the nodes have lost k3s" || return
    gets_the_page
}

# Each server has its turn as the last one to stop and the first one to start, when it has no quorum.
stops_and_starts() {
    local k
    for k in 2 1 3; do
        lab stop "node$k" || return
    done
    for k in 3 2 1; do
        lab start "node$k" || return
    done
    gets_the_page
}

three_servers() {
    local k
    lab down --purge || return
    for k in 2 3; do
        mkdir -p "$LAB_STATE/node$k"
        echo NODE_ROLES=server >"$LAB_STATE/node$k/knobs"
    done

    read_guide ../../README 'Four uses'
    take 'lab.sh --docker up' || return
    block=$typed
    type_line_number 1 || return
    has_printed '5 of 5 nodes Ready in Kubernetes' || return
    type_line_number 2 || return
    [ "$(grep -c ' Ready .*etcd' <<<"$printed")" = 3 ] || because "there are no three servers" || return
    first_answer
}

logs_have_the_status() { type_line_number 4 && has_printed 'units up'; }

readme_ends() {
    type_line_number 3 || return
    within "$generous" logs_have_the_status || return
    type_line_number 5 || return
    [ -z "$(docker ps --all --quiet)" ] || because "containers are left"
}

sysctls_stay() { diff <(echo "$sysctls_before") <(host_sysctls); }

# `stage NAME FUNCTION` is `check`, but ends the test after a failure, since each check builds on those before it.
stage() {
    local k
    check "$@"
    [ "$failed" != 0 ] || return 0
    for k in 1 2 3 4 5; do docker logs --tail 10 "cluster-os-node$k" 2>&1 | cut -c 1-200 | sed "s/^/    node$k: /"; done
    summary
    exit 1
}

# Descriptor 3 is for output that is not the result of a check.
exec 3>&1
sysctls_before=$(host_sysctls)
stage checkout copy_checkout
stage engine engine_start "$scratch/engine" --dns=127.0.0.1
stage guide-mesh mesh_first
stage guide-kubernetes then_kubernetes
stage pod-answers first_answer
stage kubeconfig kubeconfig_works
stage down-and-up returns
stage three-servers three_servers
stage three-servers-down-and-up returns
stage three-servers-stop-and-start stops_and_starts
stage readme-ends readme_ends
stage sysctls-stay sysctls_stay
summary
