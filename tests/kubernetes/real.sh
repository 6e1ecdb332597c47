#!/usr/bin/env bash
# Tests three servers with a real k3s, in the lab of images/lab.sh: an app, a power cut, a patch release, the loss of
# one disk and of all, removals, an agent, and restores of etcd. Then come real-manual.sh and the scenario `moves`.
# It needs root on Debian or Ubuntu, 6 GB of memory, 15 GB of disk, and about an hour.
# It changes no sysctl that the nodes share with the host.
#
#   tests/kubernetes/real.sh [VERSION]   a version such as v1.36.2+k3s1; the default is `stable`
#   tests/kubernetes/real.sh FILE        this binary, and nodes without the internet
#
#   INTERNET=1 or 0    whether the nodes pull images. Without them, k3s's add-ons are off, and all pods run BusyBox
#   EARLIER=K3S        the file or version with which the nodes begin; for a VERSION, the default is the patch before it
#   QUIET=300          the seconds in which no finding may appear, and later no k3s restart; it is also `alerts.after`
#   APPLIANCE_MIRROR   on Ubuntu, the URL of a mirror of Debian, from which restic is unpacked
#   LAB_BIN=DIR        our programs; without it, cargo builds release ones
#   CHECKS='!(etcd*)'  only the steps whose name matches; each continues from the state that the ones before have left
#   BED_KEEP=1         reuse the lab of an earlier run, and do not remove it on exit
#
# Prints `ok STEP` or `not ok STEP: why` for each step, `skipped PART: why` for what it leaves out, and the totals.
# After a failure it stops, and writes the nodes' support archives to target/test-logs/real-k3s.
set -uo pipefail
umask 022

say() { printf '# %s\n' "$*" >&2; }
fail() {
    printf 'real.sh: error: %s\n' "$*" >&2
    exit 1
}
if [[ $# -gt 1 || ${1:-} == -* ]]; then
    sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2
    exit 64
fi
[ "$(id -u)" = 0 ] || fail "unable to start nodes: not root; run it with sudo"

k3s=${1:-stable} quiet=${QUIET:-300}
if [ -f "$k3s" ]; then internet=${INTERNET:-0}; else internet=${INTERNET:-1}; fi
[[ $internet == [01] ]] || fail "unable to use INTERNET=$internet: it is neither 0 nor 1; correct it"
[[ $quiet =~ ^[1-9][0-9]+$ ]] || fail "unable to use QUIET=$quiet: it is no number of seconds from 10 on; correct it"

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
BED=${BED:-closreal}
# shellcheck source=images/lib/host.sh
. "$repo/images/lib/host.sh"
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/page.sh
. "$repo/tests/kit/page.sh"
# shellcheck source=tests/kubernetes/bed.sh
. "$repo/tests/kubernetes/bed.sh"
# shellcheck source=tests/kubernetes/backups.sh
. "$bed_sources/backups.sh"
# shellcheck source=tests/kubernetes/real-lab.sh
. "$bed_sources/real-lab.sh"
# shellcheck source=tests/kubernetes/real-manual.sh
. "$bed_sources/real-manual.sh"
# Unlike the other tests, this one asks for k3s's releases.
if [ "$BUILD_K3S_LIST" = none ]; then
    unset BUILD_K3S_LIST
fi

# --- 1. three servers ----------------------------------------------------------------------------------------------

ready() {
    local k yaml options=()
    yaml=$(common_settings && echo 'discovery: {lan: true, expect: 3}')
    if ((internet)); then options=(--internet); fi
    for k in 1 2 3; do
        lay_node "$k" "${earlier:-$version}" "$yaml" -NODE_JOIN || return
    done
    lab up 3 --k3s "$downloads/$version" "${options[@]}" || return
    [ -e "/run/netns/${LAB_BRIDGE}r" ] || serve_lan || return
    settle "$generous" 1 2 3 || return

    ((internet && minor >= 26)) || return 0
    # The manual promises ten minutes.
    await 600 are_apart k8s-app=kube-dns || return
    await 600 are_apart app.kubernetes.io/name=traefik || return
    await "$generous" is "$(failure_policy_of_chart)" failure_policy_of_job
}

failure_policy_of_chart() {
    kube -n kube-system get helmchart traefik -o json | jq -r '.spec.failurePolicy // "reinstall"'
}

failure_policy_of_job() {
    kube -n kube-system get job helm-install-traefik -o json |
        jq -er '.spec.template.spec.containers[0].env[] | select(.name == "FAILURE_POLICY").value'
}

# --- 2. the app of the first guide ---------------------------------------------------------------------------------

# Its replicas must be apart, or a power cut could take both.
deploy_web() {
    local image=(--image=nginx)
    ((internet)) || image=(--image=bed.invalid/busybox:1 --
        sh -c 'echo Welcome >/tmp/index.html; trap exit TERM; httpd -f -h /tmp & wait')
    kube create deployment web --replicas=0 --port=80 "${image[@]}" || return
    kube patch deployment web -p 'spec: {replicas: 2, template: {spec: {affinity: {podAntiAffinity: {
        requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: kubernetes.io/hostname,
        labelSelector: {matchLabels: {app: web}}}]}}}}}' || return

    if ((internet)); then
        kube expose deployment web || return
        kube create ingress web '--rule=web.example.com/*=web:80'
    else
        kube expose deployment web || return
        kube patch service web -p "spec: {externalIPs: [$lan.11, $lan.12, $lan.13]}"
    fi
}

has_welcome_page() { [[ $(page_of "$1") == *Welcome* ]]; }

# One request would meet only one of the replicas.
serves_the_page() { for _ in {1..10}; do has_welcome_page "$1" || return; done; }
all_serve() {
    local k
    await "$generous" are_apart app=web || return
    for k; do
        await "$generous" serves_the_page "$k" || return
    done
}

app() {
    local k
    deploy_web || return
    all_serve 1 2 3 || return
    measure_cpu "$quiet" 1 2 3 >"$checks/figures" || return
    for k in 1 2 3; do
        is '' findings_of "$k" || return
    done
}

# `has_finding_on K PATTERN` prints the findings of node K that match, and fails if there is none.
has_finding_on() { findings_of "$1" | grep -E "$2"; }

refused_manifest() {
    local file=$LAB_STATE/node2/rancher/lib/k3s/server/manifests/shop.yaml message
    printf '%s\n' 'apiVersion: v1' 'kind: Service' 'metadata: {name: shop}' >"$file" || return
    await "$generous" has_finding_on 2 'cannot apply a manifest of node2: .*/shop.yaml' || return
    message=$(has_finding_on 2 shop.yaml) || return
    on 2 sh -c "${message##*on node2: }" | grep -F 'spec.ports: Required value' || return

    printf '%s\n' 'apiVersion: v1' 'kind: ConfigMap' 'metadata: {name: shop}' >"$file" || return
    await "$generous" is '' findings_of 2
}

# --- 3. a volume, and its backup -----------------------------------------------------------------------------------

claim() {
    kube apply -f - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: db}
spec: {accessModes: [ReadWriteOnce], storageClassName: local-path, resources: {requests: {storage: 1Gi}}}
END
}

deploy_db() {
    kube create deployment db --image=bed.invalid/busybox:1 --replicas=0 || return
    kube patch deployment db -p 'spec: {replicas: 1, template: {spec: {nodeSelector: {kubernetes.io/hostname: node2},
        volumes: [{name: db, persistentVolumeClaim: {claimName: db}}],
        containers: [{name: busybox, volumeMounts: [{name: db, mountPath: /data}]}]}}}'
}

# `write_row TEXT` and `rows` use the pod, which neither writes nor creates the file by itself.
write_row() {
    await "$generous" kube exec deployment/db -- true &&
        kube exec deployment/db -- sh -c "echo $1 >>/data/rows"
}

rows() { kube exec deployment/db -- xargs -a /data/rows; }

# `last_kind K END` prints the kind of node K's last backup of the path with that end.
last_kind() {
    on "$1" node-agent backup list --json |
        jq -r --arg tail "$2" '[.backups[] | select(.path | endswith($tail))][-1].kind'
}

back_up() {
    local k
    for k in 1 2 3; do
        on "$k" node-agent backup now || return
        is complete last_kind "$k" /etcd || because "node$k has no complete backup of etcd" || return
    done
    is complete last_kind 2 _default_db || because "node2 has no complete backup of the claim"
}

backup() {
    local k
    if ((internet)); then claim; else local_volume 2; fi || return
    deploy_db || return
    write_row first || return
    for k in 1 2 3; do echo "$settings" >>"$LAB_STATE/node$k/etc/node.yaml"; done
    back_up
}

# --- 4. a power cut ------------------------------------------------------------------------------------------------

# `outage K` sends requests to node K until 50 in a row have an answer, and prints when the last failed one began.
outage() {
    local began=$SECONDS last=0 answers=0 asked
    while ((answers < 50 && last <= 180)); do
        asked=$((SECONDS - began))
        if has_welcome_page "$1" 2>/dev/null; then answers=$((answers + 1)); else answers=0 last=$asked; fi
        sleep 0.2
    done
    echo "$last"
}

# The manual promises the quick failover only from k3s 1.24 on.
power_cut() {
    local victim seconds limit=$((minor >= 24 ? 25 : 150))
    # The list ends with the name of a node, and so with its number.
    victim=$(replicas app=web) || return
    victim=${victim: -1}
    bed_kill "$victim" || return
    local survivor=$((victim % 3 + 1))
    seconds=$(outage "$survivor") || return
    echo "# the last request failed $seconds s after the power cut of node$victim" >"$checks/figures"
    ((seconds <= limit)) || because "requests failed for $seconds s, and may for $limit s" || return

    lab start "$victim" || return
    settle "$generous" 1 2 3 || return
    all_serve 1 2 3
}

# --- 5. a patch release --------------------------------------------------------------------------------------------

kubelet_versions() { kube get nodes -o 'jsonpath={.items[*].status.nodeInfo.kubeletVersion}'; }
phases() { kube get pods -l app=new -o 'jsonpath={.items[*].status.phase}'; }

start_new_pods() {
    local k
    for k in 1 2 3; do
        kube run "new$k" --labels=app=new --image=bed.invalid/busybox:1 --restart=Never \
            --overrides="{\"spec\": {\"nodeName\": \"node$k\"}}" -- true || return
    done
    await "$generous" is 'Succeeded Succeeded Succeeded' phases || return
    kube delete pods -l app=new
}

# Does what a new image would do: replaces the list of releases, and restarts the unit that reads it.
patch_release() {
    local k
    for k in 1 2 3; do
        list_of "$version" | on "$k" sh -c "cat >/$list_file && initctl restart k3s-binary" || return
    done
    # This wait is no longer than the 20 minutes after which a node's turn that hangs is given up.
    await 1200 is "$version $version $version" kubelet_versions || return

    # The last node is still on trial, and may go back.
    for k in 1 2 3; do
        await "$very_generous" is '' findings_of "$k" k3s_binary || return
    done
    is "$version $version $version" kubelet_versions || return
    settle "$generous" 1 2 3 || return
    start_new_pods
}

# --- 6. lost disks -------------------------------------------------------------------------------------------------

one_disk() {
    bed_kill 2 || return
    replace 2 || return
    settle "$generous" 1 2 3 || return
    await "$generous" is first rows || return
    await "$generous" is_one_of_three 1 || return
    write_row second || return
    back_up
}

k3s_pids() { for k in 1 2 3; do unit "$k" k3s pid; done | xargs; }

all_disks() {
    local pids
    bed_kill 1 || return
    bed_kill 2 || return
    bed_kill 3 || return
    replace 1 --new-cluster || return
    replace 2 || return
    replace 3 || return
    settle "$very_generous" 1 2 3 || return
    await "$generous" is 'first second' rows || return

    pids=$(k3s_pids)
    all_serve 1 2 3 || return
    sleep "$quiet" || return
    is "$pids" k3s_pids || because "a k3s has restarted: the pids were $pids, and are $(k3s_pids)"
}

# --- 7. a removal --------------------------------------------------------------------------------------------------

remove() {
    on 1 timeout 600 node-agent remove --yes node3 || return
    settle "$generous" 1 2 || return
    on 3 initctl restart k3s || true
    await "$generous" grep -q 'this server was removed from the cluster' "$LAB_STATE/node3/log/k3s.log" || return
    bed_kill 3
}

# --- an agent, and restores of etcd --------------------------------------------------------------------------------

containerd_of() {
    on "$1" ps -o pid,ppid,comm |
        awk -v k3s="$(unit "$1" k3s pid)" '$2 == k3s && $3 == "containerd" { print $1 }' | grep .
}
pod_pid() { on 4 ps -o pid,args | sed -n 's/^ *\([0-9]*\) sleep 12345$/\1/p' | grep .; }

# A supervisor relies on this: a killed k3s takes its containerd with it, and leaves the pods running.
agent() {
    local invitation pid containerd pod
    mapfile -t invitation < <(on 2 node-agent invite --env | grep -E '^(CLUSTER_AUTH_KEY|NODE_JOIN)=')
    lay_node 4 "$version" "$(common_settings)" "${invitation[@]}" || return
    lab start 4 || return
    settle "$generous" 1 2 4 || return

    kube run sleeper --image=bed.invalid/busybox:1 --overrides='{"spec": {"nodeName": "node4"}}' \
        -- sleep 12345 || return
    await "$generous" pod_pid || return
    pod=$(pod_pid) || return
    pid=$(unit 4 k3s pid) || return
    containerd=$(containerd_of 4) || return
    on 4 kill -KILL "$pid" || return
    await "$generous" k3s_is_new 4 "$pid" || return
    on 4 test ! -e "/proc/$containerd" || because "the containerd of a killed k3s still runs" || return
    is "$pod" pod_pid || because "the pod has not outlived k3s"
}

# `note NAME` writes a mark into etcd, and `notes K` prints the marks that node K's API has.
note() { await "$generous" kube create configmap "note-$1"; }
notes() { on "$1" timeout 60 k3s kubectl get configmaps -o name | sed -n 's,.*/note-,,p' | xargs; }

etcd_restore() {
    note a || return
    on 2 node-agent etcd save - >"$checks/snapshot" || return
    note b || return
    on 2 timeout 600 node-agent etcd restore - --yes <"$checks/snapshot" || return
    await "$generous" is a notes 1 || return
    await "$generous" is a notes 2 || return
    settle "$generous" 1 2 4
}

lost_quorum() {
    note c || return
    bed_kill 1 || return
    await "$generous" sees_no_server 2 || return
    await "$generous" has_finding_on 2 '2 of its 2 servers: node1 is missing.* on node2: node-agent etcd restore --own-data --yes' ||
        return
    on 2 timeout 600 node-agent etcd restore --own-data --yes || return
    on 2 timeout 600 node-agent remove --yes node1 || return
    settle "$generous" 2 4 || return
    is 'a c' notes 2
}
sees_no_server() { on "$1" node-agent peers --json | jq -e '[.peers[] | select(.k3s and .status == "alive")] == []'; }

# --- moves ---------------------------------------------------------------------------------------------------------

# The scenario `moves` leaves one node, so it gets a cluster of its own.
moves_cluster() {
    cut_all_power
    earlier='' ready
}

# --- the run -------------------------------------------------------------------------------------------------------

prepare_host() {
    install_packages curl:curl jq:jq ip:iproute2 /usr/share/keyrings/debian-archive-keyring.gpg:debian-archive-keyring
    # The nodes have no modules. The kernel loads the others by itself.
    [ -e /proc/sys/net/bridge ] || modprobe br_netfilter ||
        fail "unable to load br_netfilter: see above; load it on the host"
    ((!internet || $(</proc/sys/fs/inotify/max_user_instances) >= 512)) ||
        fail "unable to run the add-ons: too few inotify instances; run: sysctl fs.inotify.max_user_instances=512"

    restic=$("$repo/tests/backup/programs.sh") &&
        images=$("$bed_sources/pack.sh" images) || exit
    if [ -z "${LAB_BIN:-}" ]; then
        install_packages "${linker_packages[@]}"
        (
            trap 'give_back "$repo"' EXIT
            cd "$repo" || exit
            cargo build --locked --release --bins
        ) || exit
        LAB_BIN=${CARGO_TARGET_DIR:-$repo/target}/$(rustc -vV | sed -n 's/^host: //p')/release
    fi
    export LAB_BIN
}

choose_releases() {
    version=$(offer_k3s "$k3s") || exit
    IFS=. read -r _ minor _ <<<"$version"
    earlier=''
    if [ -n "${EARLIER:-}" ]; then
        earlier=$(offer_k3s "$EARLIER") || exit
        # The three versions must be in strictly ascending order.
        printf '%s\n' "v1.$minor" "$earlier" "$version" | sort --check=quiet --version-sort --unique ||
            fail "unable to begin with $earlier: it is no earlier patch release of $version; name another in EARLIER"
    elif [ ! -f "$k3s" ]; then
        earlier=$(offer_earlier "$version")
    fi
    echo "# k3s $version${earlier:+, after $earlier}"
}

name_omissions() {
    if ((!internet)); then
        skip add-ons "without the internet there is no CoreDNS, Traefik or Helm; the app has a Service with externalIPs"
        skip local-path "without the internet there is no provisioner; the claim has a volume that is made by hand"
    elif ((minor < 26)); then
        skip add-ons "the second replicas of CoreDNS and Traefik, and the policy of the Helm Job, need k3s 1.26"
    fi
    ((minor >= 24)) || skip fast-failover "the limit of 25 s holds from k3s 1.24 on; this one gets 150 s"
    [ -n "$earlier" ] || skip patch-release "there is no earlier patch release to begin with; name one in EARLIER"
}

trap '[ -n "${BED_KEEP:-}" ] || remove_lab; rm -rf "$checks"' EXIT
trap 'exit 143' TERM INT HUP
# A run that was killed may have left its lab.
[ -n "${BED_KEEP:-}" ] || remove_lab
choose_releases
prepare_host

# Without an earlier release there is nothing to upgrade, so that step only starts new pods.
if [ -n "$earlier" ]; then release_step=patch_release; else release_step=start_new_pods; fi
steps=(ready app refused_manifest backup power_cut "$release_step" one_disk all_disks remove agent etcd_restore lost_quorum)
for step in "${steps[@]}" "${manual_steps[@]}"; do
    : >"$checks/figures"
    check "${step//_/-}" "$step"
    cat "$checks/figures"
    [ "$failed" = 0 ] || break
done
if ! command -v micromamba >/dev/null; then
    skip moves "micromamba, which fetches PostgreSQL, is not installed"
else
    step moves-cluster moves_cluster
    # shellcheck source=tests/kubernetes/scenarios/moves.sh
    [ "$failed" != 0 ] || . "$bed_sources/scenarios/moves.sh"
fi
[ "$failed" = 0 ] || write_support
name_omissions
summary
