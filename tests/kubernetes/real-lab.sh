# Starts and observes the nodes of real.sh. They have no k3s, but fetch it by a list of releases, as machines do.
# A further host of their LAN serves the binaries, stores the backups, and sends the requests of a client.
#
# It needs check.sh, bed.sh, backups.sh and images/lib/host.sh, and the variables of real.sh.
# shellcheck shell=bash disable=SC2154

# shellcheck source=tests/kubernetes/oom-scores.sh
. "$repo/tests/kubernetes/oom-scores.sh"

lan=${LAB_NET%.*}
downloads=$LAB_STATE/lan/downloads

# --- the releases --------------------------------------------------------------------------------------------------

# `offer_k3s K3S` makes a file, a version or `stable` a download for the nodes, and prints its version.
offer_k3s() {
    local file version
    file=$("$repo/images/k3s-releases" binary "$1") || return
    install -D -m 755 "$file" "$downloads/new" || return
    version=$("$downloads/new" --version | awk 'NR == 1 { print $3 }')
    [[ $version == v1.* ]] || fail "unable to use $1: it prints no version of k3s; name a k3s for this processor"
    mv "$downloads/new" "$downloads/$version" || return
    echo "$version"
}

# `offer_earlier VERSION` offers the patch release before VERSION. It tries three numbers, because k3s has skipped some.
offer_earlier() {
    local patch=${1##*.} step
    patch=${patch%%[!0-9]*}
    for ((step = 1; step <= 3 && step <= patch; step++)); do
        if offer_k3s "${1%.*}.$((patch - step))+k3s1"; then return 0; fi
    done
}

# `list_of VERSION` prints an image's list of releases that has only this one.
list_of() {
    jq -n --arg version "$1" --arg arch "$(dpkg --print-architecture)" --arg source "http://$lan.99/${1/+/%2B}" \
        --arg sha256 "$(sha256sum <"$downloads/$1" | cut -c 1-64)" \
        '{default: $version, releases: [{$version, binaries: {($arch): {$source, $sha256}}}]}'
}
list_file=usr/share/cluster-os/k3s-releases.json

# shellcheck disable=SC2016 # the variables are the inner shell's
serve_lan() {
    bed_serve sh -c 'busybox httpd -f -h "$0" & exec "$@"' "$downloads" \
        "$restic/restic-rest-server" --no-auth --path "$LAB_STATE/lan/backups" >"$LAB_STATE/lan/log"
}

remove_lab() { rm -rf "${LAB_STATE:?}/lan" && bed_down >/dev/null 2>&1; }

# --- the nodes -----------------------------------------------------------------------------------------------------

# `lay_node K VERSION YAML [KNOB...]` gives node K an empty disk, with that node.yaml, and an image that lists VERSION.
lay_node() {
    local dir=$LAB_STATE/node$1
    local root=$dir/over/upper data=$dir/rancher/lib/k3s
    rm -rf "$dir" || return
    mkdir -p "$dir/etc/units.d" "$data/agent/images" "$root/${list_file%/*}" || return
    echo "$3" >"$dir/etc/node.yaml"
    printf '%s\n' private-sysctls -NODE_BOOTSTRAP "${@:4}" >"$dir/knobs"
    [ -e /sys/fs/cgroup/cgroup.controllers ] || bed_knob "$1" NODE_K3S_IGNORE=cgroup-v2
    if ! has_sys_resource && ((minor < 32)); then
        restrict_oom_scores "$data" || return
    fi

    install -D "$restic/restic" "$root/usr/bin/restic" || return
    # The device is a whiteout of overlayfs, which hides the k3s of the lab.
    mknod "$root/usr/bin/k3s" c 0 0 || return
    list_of "$2" >"$root/$list_file" || return
    cp "$repo/images/k3s-binary.toml" "$dir/etc/units.d" || return
    cp "$images"/images/*.tar "$data/agent/images"
}

# Prints the settings that all nodes share.
common_settings() {
    local local_image='pause-image: bed.invalid/pause:1' add_ons='coredns, gateway-api-crd, local-storage, metrics-server, traefik'
    printf '%s\n' 'roles: {k3s: true}' 'firewall: {allow: [22, 80]}' "alerts: {after: ${quiet}s}"
    ((internet)) || echo "k3s: {server: {$local_image, disable: [$add_ons]}, agent: {$local_image}}"
}

# `replace K [OPTION...]` starts a new computer in place of node K, which knows only the backups, and restores the node.
replace() {
    lay_node "$1" "$version" "$settings" -NODE_NAME -CLUSTER_AUTH_KEY -NODE_JOIN || return
    lab start "$1" || return
    eventually "$generous" is_accepted "$1" "node$1" "${@:2}" ||
        because "$(on "$1" node-agent restore --yes "node$1" "${@:2}" 2>&1)"
}

# Writes the support archive of each node that runs, and the logs of k3s, whose ends alone seldom explain a failure.
write_support() {
    local dir name out=${CARGO_TARGET_DIR:-$repo/target}/test-logs/real-k3s
    rm -rf "$out" || return
    mkdir -p "$out" || return
    for dir in "$LAB_STATE"/node?; do
        name=${dir##*/}
        if [ -e "$dir/pid" ]; then
            on "$name" timeout 120 node-agent support - >"$out/$name-support.tar"
        fi
        if [ -e "$dir/console.log" ]; then
            cp "$dir/console.log" "$out/$name.log"
        fi
    done
    give_back "$repo"
    echo "# the support archives and the logs are in $out"
}

# --- observing -----------------------------------------------------------------------------------------------------

# Replaces `kube` of bed.sh. Each call has a timeout, because a real API may accept a request and not answer.
kube() {
    local k=1
    while [ "$k" -lt 3 ] && [ ! -e "$LAB_STATE/node$k/pid" ]; do k=$((k + 1)); done
    on "$k" timeout 60 k3s kubectl "$@"
}

# `await SECONDS COMMAND...` repeats COMMAND until it succeeds, and fails with its last output. It pauses for long,
# because each start of kubectl takes CPU time from the servers.
await() {
    local end=$((SECONDS + $1)) said
    until said=$(watch_attempt "${@:2}" 2>&1); do
        [ "$SECONDS" -lt "$end" ] || because "${*:2}, for $1 s: $(paste -sd ';' <<<"$said" | tr -s ' ')" || return
        sleep 3
    done
}

# `is TEXT COMMAND...` prints the output of COMMAND, and succeeds if that is TEXT.
is() {
    local said
    said=$("${@:2}") || return
    echo "$said" || return
    [ "$said" = "$1" ]
}

# `nodes_are K...` succeeds if Kubernetes has exactly these Nodes, each Ready, uncordoned, and at its present address.
nodes_are() {
    local k
    is "$(for k; do echo "$(name_of "$k") Ready $(mesh_address "$k")"; done | sort)" listed_nodes
}
name_of() { sed -n 's/^NODE_NAME=//p' "$LAB_STATE/node$1/knobs" | grep . || echo "node$1"; }
listed_nodes() { kube get nodes --no-headers -o wide | awk '{ print $1, $2, $6 }'; }

# `voters K` prints the number of members of node K's etcd, without those that are still joining.
voters() {
    local tls=$LAB_STATE/node$1/rancher/lib/k3s/server/tls/etcd/peer
    in_network_of "$1" curl --silent --show-error --noproxy '*' --http1.1 --max-time 10 --cacert "$tls-ca.crt" \
        --cert "$tls-server-client.crt" --key "$tls-server-client.key" "https://$(mesh_address "$1"):2380/members" |
        jq 'map(select(.name and (.isLearner | not))) | length'
}

# `settle SECONDS K...` waits until these are the nodes of a healthy cluster. node1 to node3 are its servers.
settle() {
    local k end=$((SECONDS + $1)) servers
    shift
    servers=$(printf '%s\n' "$@" | grep -c '[123]')
    await "$((end - SECONDS))" is "$servers" voters "$1" || return
    await "$((end - SECONDS))" nodes_are "$@" || return
    for k; do
        await "$generous" on "$k" node-agent status --check || return
    done
}

# `findings_of K [KIND]` prints the findings of node K.
findings_of() {
    on "$1" node-agent status --json | jq -r --arg kind "${2:-}" '.findings[]? | select($kind == ("", .kind)).text'
}

# `page_of K` prints the app's page, as a client in the LAN gets it from node K.
page_of() {
    ip netns exec "${LAB_BRIDGE}r" curl --silent --show-error --fail --noproxy '*' --max-time 2 \
        --header 'Host: web.example.com' "http://$lan.1$1/"
}

# `cpu_ticks K` prints three CPU times of node K: that of k3s itself, that of wg0 in user space, and that of our other
# processes. The last includes the children that they have waited for, except those of PID 1, which are the orphans of
# containerd. In /proc/PID/stat, fields 14 and 15 are the process's own time, and 16 and 17 that of its children.
cpu_ticks() {
    # A process may exit before its file is read.
    { cat "/proc/$(pid1 "$1")"/root/proc/[0-9]*/stat 2>/dev/null || true; } |
        awk -v k3s="$(unit "$1" k3s pid)" -v wg0="$(unit "$1" wg0 pid)" '
            $1 == k3s { of_k3s = $14 + $15; next }
            $1 == wg0 { of_wg0 = $14 + $15; next }
            $1 == 1 { ours += $14 + $15; next }
            $2 ~ /^\((node-agent|gossipd|logd)\)$/ { ours += $14 + $15 + $16 + $17 }
            END { print of_k3s + 0, of_wg0 + 0, ours + 0 }'
}

# `measure_cpu SECONDS K...` waits, and prints what these nodes have used meanwhile.
measure_cpu() {
    local k before=()
    for k in "${@:2}"; do before[k]=$(cpu_ticks "$k"); done
    sleep "$1"

    for k in "${@:2}"; do
        echo "${before[k]} $(cpu_ticks "$k")" | awk -v node="node$k" -v scale="$(($(getconf CLK_TCK) * $1))" '{
            k3s = ($4 - $1) * 1000 / scale; wg0 = ($5 - $2) * 1000 / scale; ours = ($6 - $3) * 1000 / scale
            printf "# CPU time of %s at rest, ms a second: k3s %.1f, ours %.1f (%.1f %%), wg0 in user space %.1f\n",
                node, k3s, ours, 100 * ours / k3s, wg0 }'
    done
}
