# Runs the test bed: a lab (images/lab.sh) whose nodes run real parts of Kubernetes. Source it in bash, as root.
#
#   BED=NAME         at most 10 characters; beds with different names can run at once. The default is closbed
#   BED_SERVERS=3    the first three nodes are servers, with etcd members and leader elections. The default is 1
#   BED_AGENTS=4     the number of agents, in place of the default of `bed_up`
#   BED_EXPECT=1     there is no agent, and the servers find each other by one node.yaml, as in the first guide
#   BED_ADDONS=1     the servers deploy CoreDNS and Traefik
#   BED_PARTS        the directory of the parts, see pack.sh
#   LAB_BIN          our programs; without it, the lab builds them
# shellcheck shell=bash

bed_sources=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=tests/kit/api-server.sh
. "$bed_sources/../kit/api-server.sh"
# shellcheck source=tests/kit/limits.sh
. "$bed_sources/../kit/limits.sh"
# shellcheck source=tests/kit/network.sh
. "$bed_sources/../kit/network.sh"
export LAB_BRIDGE=${BED:-closbed}
export LAB_STATE=/var/tmp/clusteros-bed-$LAB_BRIDGE
# Each bed gets a /24 of its own, chosen by a checksum of its name.
LAB_NET=198.19.$(($(cksum <<<"$LAB_BRIDGE" | cut -d ' ' -f 1) % 256)).0/24
export LAB_NET
# The seconds that the lab waits for a node. This also sets the budget of a shutdown.
export LAB_WAIT=${LAB_WAIT:-310}

lab() { "$bed_sources/../../images/lab.sh" "$@"; }

# `on K COMMAND...` runs COMMAND on node K.
on() { lab exec "$@"; }

# `pid1 K` prints the pid that node K's PID 1 has on the host.
pid1() { cut -d ' ' -f 1 "$LAB_STATE/node$1/pid"; }

# `in_network_of K COMMAND...` runs a program of the host in the network namespace of node K.
in_network_of() { nsenter --target "$(pid1 "$1")" --net "${@:2}"; }

# `unit K UNIT FIELD` prints a field of UNIT from node K's status.json.
unit() {
    jq -r --arg unit "$2" --arg field "$3" '.units[] | select(.name == $unit) | .[$field]' \
        "/proc/$(pid1 "$1")/root/run/cluster-os/status.json" 2>/dev/null
}
unit_is() { [ "$(unit "$1" "$2" state)" = "$3" ]; }

# `k3s_is_new K PID` succeeds if k3s is up on node K, with a pid other than PID. The pid is read first, because the
# state `up` may still be that of the old process.
k3s_is_new() {
    local pid
    pid=$(unit "$1" k3s pid) || return
    [ -n "$pid" ] || return
    [ "$pid" != null ] || return
    [ "$pid" != "$2" ] || return
    unit_is "$1" k3s up
}

# Runs kubectl as the admin, on the first server that has power.
kube() {
    local k=1
    while [ "$k" -lt "${BED_SERVERS:-1}" ] && [ ! -e "$LAB_STATE/node$k/pid" ]; do k=$((k + 1)); done
    on "$k" k3s kubectl "$@"
}

# `bed_copy_parts DIR [addons]` copies what pack.sh has packed to DIR, unless that exists.
bed_copy_parts() {
    local parts
    parts=$("$bed_sources/pack.sh" "${@:2}") || return
    [ ! -e "$1" ] || return 0

    mkdir -p "${1%/*}"
    # With hard links the nodes share the page cache.
    cp -al "$parts" "$1" 2>/dev/null || { rm -rf "$1" && cp -a "$parts" "$1"; }
}

# `bed_lay DIR` puts the parts and the scripts of a node into DIR, which is to be its /var/lib/rancher/k3s/data/parts.
bed_lay() {
    bed_copy_parts "$1" || return
    [ "${BED_ADDONS:-0}" = 0 ] || bed_copy_parts "$1/addons" addons || return
    [ "${BED_SERVERS:-1}" = 1 ] || touch "$1/several-servers"
    install --strip "$(api_server)" "$1/api-server" || return
    # Only the files are replaced, not their directory, because the supervisor of a running server works in it.
    cp -RT --remove-destination "$bed_sources/node" "$1/node"
}

# `bed_knob K KNOB` adds a line to node K's file `knobs`, which has its settings for images/lab.sh.
bed_knob() { grep -qsx -- "$2" "$LAB_STATE/node$1/knobs" || echo "$2" >>"$LAB_STATE/node$1/knobs"; }

# `bed_up [N]` starts N nodes, and waits until they and the add-ons are ready. By default one server has two agents, and
# several have one. It keeps what the caller has put into $LAB_STATE/nodeK before, such as knobs and etc/node.yaml.
# Further arguments go to `lab up`.
bed_up() {
    local k nodes servers=${BED_SERVERS:-1}
    if [[ $servers != [1-7] ]]; then
        echo "unable to start the bed: BED_SERVERS is '$servers'; set it to a number from 1 to 7" >&2
        return 64
    fi
    local agents=${BED_AGENTS:-$((servers == 1 ? 2 : 1 - ${BED_EXPECT:-0}))}
    nodes=${1:-$((servers + agents))}

    for k in $(seq "$nodes"); do
        bed_lay "$LAB_STATE/node$k/rancher/lib/k3s/data/parts" || return
        # On a busy machine the replacement of a pod may need more than the 45 s of a drain to start.
        mkdir -p "$LAB_STATE/node$k/etc/units.d"
        printf '[unit.k3s-node]\nenv = { CLUSTEROS_DRAIN_TIMEOUT = "150s" }\n' >"$LAB_STATE/node$k/etc/units.d/bed.toml"
        bed_knob "$k" private-sysctls
        [ -e /sys/fs/cgroup/cgroup.controllers ] || bed_knob "$k" NODE_K3S_IGNORE=cgroup-v2
        if [ "${BED_EXPECT:-0}" != 0 ]; then
            bed_knob "$k" -NODE_BOOTSTRAP && bed_knob "$k" -NODE_JOIN
            printf '%s\n' "discovery: {lan: true, expect: $servers}" 'roles: {k3s: true}' >"$LAB_STATE/node$k/etc/node.yaml"
        elif [ "$servers" != 1 ] && [ "$k" -le "$servers" ]; then
            bed_knob "$k" NODE_ROLES=server
        fi
    done

    lab up "$nodes" --k3s "$bed_sources/node/k3s" "${@:2}" || return
    [ "${BED_ADDONS:-0}" = 0 ] || kube --namespace=kube-system rollout status deployments,daemonsets --timeout=180s
}

# `bed_kill K` cuts the power of node K. Its veth is deleted first, because open connections would keep it for a while.
bed_kill() {
    ip link delete "${LAB_BRIDGE}n$1" 2>/dev/null || true
    LAB_WAIT=0 lab stop "$1" >/dev/null 2>&1
}

# `bed_serve COMMAND...` starts COMMAND on a further host of the bed's LAN, whose address ends in 99. `bed_down` ends it.
bed_serve() {
    add_host "${LAB_BRIDGE}r" "$LAB_BRIDGE" "${LAB_NET%.*}.99" || return
    (ip netns exec "${LAB_BRIDGE}r" "$@" 2>&1 </dev/null &)
}

# Removes the bed. It kills the nodes, because a shutdown would first try to drain each of them.
bed_down() {
    local k
    for k in $(seq 20); do
        if [ -e "$LAB_STATE/node$k/pid" ]; then
            bed_kill "$k"
        fi
    done
    if [ -e "/run/netns/${LAB_BRIDGE}r" ]; then
        remove_host "${LAB_BRIDGE}r"
    fi
    lab down --purge
}

# `eventually SECONDS COMMAND...` repeats COMMAND until it succeeds. It pauses longer than `within`, because each call of
# kubectl costs CPU time.
eventually() {
    local end=$((SECONDS + $1))
    # Inside of a check, the lines of a failed attempt must not count as failed ones.
    until ${failed_lines:+watch_attempt} "${@:2}"; do
        [ "$SECONDS" -lt "$end" ] || return 1
        sleep 1
    done
}

mesh_address() { on "$1" ip -4 -o address show wg0 | sed 's,.* inet \([^/]*\)/.*,\1,'; }

# `holds_address K ADDRESS` succeeds if an interface of node K has that address.
holds_address() { [ -n "$(in_network_of "$1" ip -o address show to "$2")" ]; }

# `is_ready K` succeeds if Kubernetes reports node K as Ready.
is_ready() { [ "$(kube get node "node$1" -o 'jsonpath={.status.conditions[?(@.type=="Ready")].status}')" = True ]; }

# Succeeds if no k3s has met a Node with a stale address.
had_no_stale_address() { ! grep -s . < <(cat "$LAB_STATE"/node*/rancher/lib/k3s/logs/shutdowns 2>/dev/null); }

# `sees_three_voters K` asks the etcd of node K. Only a member that is part of a quorum answers a linearizable request.
sees_three_voters() {
    on "$1" timeout 10 wget -q -O - --post-data '{"linearizable": true}' http://127.0.0.1:2379/v3/cluster/member/list |
        jq -en 'input.members | length == 3 and all(.name and (.isLearner | not))'
}

# Prints the number of the server whose controller manager holds the lease.
leading_server() {
    kube --namespace=kube-system --request-timeout=10s get lease kube-controller-manager -o 'jsonpath={.spec.holderIdentity}' |
        sed -n 's/^node\([0-9]*\)_.*/\1/p' | grep .
}

# `web_up NAME REPLICAS` creates a Deployment and a Service, and waits for the pods. They prefer different nodes, and
# answer HTTP on port 80 with their own name. Their preStop hook gives kube-proxy time to stop sending them requests.
web_up() {
    kube apply -f - <<END && kube rollout status "deployment/$1" --timeout=180s
apiVersion: apps/v1
kind: Deployment
metadata: {name: $1}
spec:
  replicas: $2
  selector: {matchLabels: {app: $1}}
  template:
    metadata: {labels: {app: $1}}
    spec:
      topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: $1}}}
      containers:
      - name: web
        image: bed.invalid/busybox:1
        command: [sh, -c, 'hostname >/tmp/index.html; trap exit TERM; httpd -f -h /tmp & wait']
        readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 2, timeoutSeconds: 10}
        lifecycle: {preStop: {exec: {command: [sleep, '3']}}}
---
apiVersion: v1
kind: Service
metadata: {name: $1}
spec:
  selector: {app: $1}
  ports: [{port: 80}]
END
}

# `pods_of NAME` prints the name, the node and the address of each pod of that Deployment, one pod per line.
pods_of() {
    kube get pods -l "app=$1" -o 'jsonpath={range .items[*]}{.metadata.name} {.spec.nodeName} {.status.podIP}{"\n"}{end}'
}

# `service_address NAME` prints the cluster IP of that Service.
service_address() { kube get service "$1" -o 'jsonpath={.spec.clusterIP}'; }

# `replicas LABEL` prints the node of each pod with that label, or `-` for one that does not serve.
replicas() {
    kube get pods -A -l "$1" -o json | jq -r '.items[] | if .metadata.deletionTimestamp == null and
        any(.status.conditions[]?; .type == "Ready" and .status == "True") then .spec.nodeName else "-" end' | sort | xargs
}

# `are_apart LABEL [K]` succeeds if two replicas serve on different nodes. With K, one of them must be on node K.
are_apart() {
    [[ $(replicas "$1") =~ ^(node.)\ (node.)$ ]] || return
    local first=${BASH_REMATCH[1]} second=${BASH_REMATCH[2]}

    [ "$first" != "$second" ] || return
    [[ "$first $second" == *node${2:-}* ]]
}
