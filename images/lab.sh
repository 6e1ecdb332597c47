#!/usr/bin/env bash
# Runs a local cluster, the lab. Each node is clusteros-init as PID 1 of new pid, mount, uts, ipc and network
# namespaces, and a private bridge connects the nodes. Needs root, Debian or Ubuntu, and Rust (or LAB_BIN).
#
#   images/lab.sh up [N]             build, start nodes 1..N (default: as last time, else 5), wait for the mesh; exit 0
#                                    only if every node reaches every other over wg0
#   images/lab.sh up [N] --k3s K3S   also run k3s, which is a file, a version or `stable`: node1 is its server, the others
#                                    are agents; exit 0 only if Kubernetes also reports all nodes as Ready
#       ... --internet               and give the nodes a route through this host, and its name servers, to pull images
#   images/lab.sh kubeconfig         print a kubeconfig for kubectl on this host
#   images/lab.sh status             print each node's address, peers, pings, units and state in Kubernetes
#   images/lab.sh exec NODE CMD...   run CMD inside NODE (node2, or just 2)
#   images/lab.sh logs NODE [-f]     print the output of NODE's PID 1
#   images/lab.sh stop NODE          shut NODE down
#   images/lab.sh start NODE
#   images/lab.sh down [--purge]     stop all; leaves no process, link or mount; --purge removes the nodes' state too
#   images/lab.sh --docker ...       the same in Docker containers; N is at most 5, and by default 5 (images/containers.sh)
#
# Environment variables and their defaults:
#   LAB_STATE    /var/lib/clusteros-lab   the state directory, called STATE below
#   LAB_BRIDGE   clos0                    name of the bridge, at most 10 characters
#   LAB_NET      198.18.86.0/24           the nodes' network: a /24 that overlaps no route of the host
#   LAB_BIN      built by cargo           directory with clusteros-init, logd, initctl, gossipd and node-agent
#   LAB_WITH     none                     host programs to copy into every node, such as "serf strace"
#   LAB_WAIT     110, with k3s 300        the timeout of each wait, in seconds; a node that stops is then killed
#   LAB_DNS      those of this host       the name servers for --internet, such as "9.9.9.9 1.1.1.1"
# The bridge name, the network and the k3s binary are stored in STATE, so later calls need only LAB_STATE. The nodes
# keep k3s and --internet until `down --purge`.
#
# STATE/nodeK/ holds etc/ (/etc/cluster-os), hosts, lib/ (/var/lib/cluster-os), log/ (/var/log/cluster-os), rancher/
# (/etc/rancher and /var/lib/rancher) and console.log. With k3s, over/ holds the writable layer of the node's root. If
# STATE is on overlayfs, that layer is in memory, and ends with the node.
# The optional file STATE/nodeK/knobs customises one node, with one setting per line: NAME=VALUE sets an environment
# variable, -NAME unsets one, no-tun removes /dev/net/tun, no-net-admin drops CAP_NET_ADMIN, and private-sysctls keeps
# k3s from changing the sysctls that the host shares.
set -euo pipefail
# A node has users other than root, and its units inherit the umask from PID 1.
umask 022

self=$(readlink -f "${BASH_SOURCE[0]}")
repo=$(dirname "$(dirname "$self")")
# shellcheck source=images/lib/lab-arguments.sh
. "$repo/images/lib/lab-arguments.sh"
docker=
case ${1:-} in
__hold | __cgroup | __node) command=$1 operands=("${@:2}") ;;
*) read_arguments "$@" ;;
esac
[ -z "$docker" ] || exec "$repo/images/containers.sh" "$@"

state=${LAB_STATE:-/var/lib/clusteros-lab}
# Only `up` and `start` accept a new bridge or network. Other commands use the stored ones, so that they never touch
# another lab.
kept_bridge='' kept_net=''
{ read -r kept_bridge kept_net <"$state/net"; } 2>/dev/null || true
bridge=${LAB_BRIDGE:-${kept_bridge:-clos0}}
net=${LAB_NET:-${kept_net:-198.18.86.0/24}}
case $command in
up | start) ;;
*) bridge=${kept_bridge:-$bridge} net=${kept_net:-$net} ;;
esac
wait_limit=${LAB_WAIT:-110}
node_path=/usr/sbin:/usr/bin:/sbin:/bin
# This command, as the user types it.
lab=${SUDO_USER:+sudo }images/lab.sh
# shellcheck source=images/lib/nodes.sh
. "$repo/images/lib/nodes.sh"
# shellcheck source=images/lib/sysctls.sh
. "$repo/images/lib/sysctls.sh"
# shellcheck source=images/lib/uplink.sh
. "$repo/images/lib/uplink.sh"

# --- one node ------------------------------------------------------------------------------------------------------

address() { printf '%s.%s\n' "${net%.*}" "$((10 + $1))"; }
link() { printf '%sn%s\n' "$bridge" "$1"; }

# `runs K` succeeds if node K is running. A node whose start was interrupted would wait for its veth for ever, so it is
# killed and counts as not running.
runs() {
    local pid
    pid=$(pid_of "$1") || return 1
    [ -e "$state/node$1/gate" ] || return 0
    kill -KILL "$pid" 2>/dev/null || true
    rm -f "$state/node$1/pid"
    await "the end of node$1, whose start was interrupted" 10 unlinked "$1" || true
    return 1
}
unlinked() { [ ! -e "/sys/class/net/$(link "$1")" ]; }

# Prints the numbers of the running nodes.
running() {
    local dir k
    for dir in "$state"/node*/; do
        k=$(basename "$dir")
        k=${k#node}
        if pid_of "$k" >/dev/null; then printf '%s\n' "$k"; fi
    done | sort -n
}

# `inside K CMD...` runs CMD in node K's namespaces and root directory.
inside() {
    local pid
    pid=$(pid_of "$1") || fail "unable to enter node$1: it does not run; $lab start node$1"
    shift
    nsenter --target "$pid" --mount --uts --ipc --net --pid --cgroup --root --wd=/ -- \
        /usr/bin/busybox env -i PATH="$node_path" HOME=/root TERM="${TERM:-dumb}" "$@"
}

# `environment K` prints the environment of node K's PID 1, one NAME=VALUE per line.
environment() {
    local k=$1 knob key=$state/node$1/cluster.key
    [ -e "$key" ] || key=$state/cluster.key
    {
        printf '%s\n' "PATH=$node_path" HOME=/root container=clusteros-lab "NODE_NAME=node$k" "NODE_ADVERTISE=$(address "$k")"
        printf 'CLUSTER_AUTH_KEY=%s\n' "$(<"$key")"
        if [ "$k" = 1 ]; then echo NODE_BOOTSTRAP=true; else printf 'NODE_JOIN=%s\n' "$(address 1)"; fi
        if has_k3s; then printf '%s\n' NODE_K3S_ENABLED=true NODE_OPEN_API=true; fi
        grep -s = "$state/node$k/knobs" || true
    } | while read -r line; do
        knob=-${line%%=*}
        grep -qsx -- "$knob" "$state/node$k/knobs" || printf '%s\n' "$line"
    done
}

# Succeeds if the lab has a k3s binary, which every node runs from its next start on.
has_k3s() { [ -e "$state/k3s" ]; }

has_knob() { grep -qsx -- "$2" "$state/node$1/knobs"; }

# `lay_tables ROOT K` copies the unit tables from ROOT to node K's /etc/cluster-os, but keeps those that were edited on
# the node.
lay_tables() {
    local source=$1/etc/cluster-os etc=$state/node$2/etc file
    mkdir -p "$etc/units.d" "$etc/.shipped"
    (cd "$source" && find . -name '*.toml' -o -name '*.toml.example') | while read -r file; do
        if [ ! -e "$etc/$file" ] || cmp -s "$etc/$file" "$etc/.shipped/$(basename "$file")"; then
            cp "$source/$file" "$etc/$file"
            cp "$source/$file" "$etc/.shipped/$(basename "$file")"
        fi
    done
}

# `start_node K` starts node K and connects it to the bridge. It returns once the node has executed clusteros-init.
start_node() {
    local k=$1 dir=$state/node$1 image pid
    image=$(readlink -f "$state/image") || fail "unable to start node$k: nothing was built yet; run $lab up"
    if has_k3s && ! has_knob "$k" private-sysctls; then keep_values; fi
    # The node's pid namespace would not see the processes to move.
    if has_k3s; then vacate_root_cgroup; fi
    mkdir -p "$dir"/{etc,lib,log,root,rancher/etc,rancher/lib}
    chmod 700 "$dir"
    lay_tables "$image" "$k"
    rm -f "$dir"/{pid,exit,gate}
    mkfifo "$dir/gate"
    (umask 077 && environment "$k" >"$dir/environment")
    rm -f "$dir/image" && ln -s "$image" "$dir/image"
    setsid -f "$self" __hold "$k" 9>&- </dev/null >>"$dir/console.log" 2>&1
    await "node$k's namespaces" 20 pid_of "$k" >/dev/null || fail "unable to start node$k: no namespaces; the end of its log: $(tail -n 3 "$dir/console.log")"
    pid=$(pid_of "$k")
    if ! connect "$k" "$pid" || ! await "node$k's PID 1" 20 is_init "$pid"; then
        kill -KILL "$pid" 2>/dev/null || true
        rm -f "$dir"/{pid,gate}
        fail "unable to start node$k: see above; the end of its log: $(tail -n 3 "$dir/console.log")"
    fi
    rm -f "$dir/gate"
    say "node$k starts: $(address "$k"), PID 1 is process $pid here"
}

# `connect K PID` connects node K to the bridge and sets its address. It then writes to the FIFO `gate`, on which
# `become_node` waits.
connect() {
    local name via=()
    name=$(link "$1")
    if has_internet; then via=(via "$(host_address)"); fi
    if [ -e "/sys/class/net/$name" ]; then
        warn "the link $name is there already, perhaps of a node whose state was removed while it ran: end that, or name another LAB_BRIDGE"
        return 1
    fi
    # shellcheck disable=SC2016 # $0 is the inner shell's
    ip link add "$name" type veth peer name eth0 netns "$2" &&
        ip link set "$name" master "$bridge" up &&
        nsenter --target "$2" --net -- ip address add "$(address "$1")/24" dev eth0 &&
        nsenter --target "$2" --net -- ip link set eth0 up &&
        nsenter --target "$2" --net -- ip link set lo up &&
        # Kubernetes Service addresses match no specific route, so k3s needs a default route.
        { ! has_k3s || nsenter --target "$2" --net -- ip route add default "${via[@]}" dev eth0; } &&
        timeout 10 bash -c 'echo >"$0"' "$state/node$1/gate"
}

is_init() { [ "$(cat "/proc/$1/comm" 2>/dev/null)" = clusteros-init ] || ! started "$1" >/dev/null; }

# `hold K` creates node K's namespaces, and stores the exit status of its PID 1. It runs as `lab.sh __hold K` in its own
# session, so it outlives the terminal.
hold() {
    local k=$1 ended=0 wrap=()
    if has_knob "$k" no-net-admin; then wrap=(setpriv --bounding-set=-net_admin); fi
    # With CAP_MKNOD, PID 1 would create /dev/net/tun itself.
    if has_knob "$k" no-tun; then wrap=(setpriv --bounding-set=-mknod); fi
    if has_k3s; then wrap+=("$self" __cgroup "$k"); fi
    unshare --fork --pid --mount --uts --ipc --net --propagation private -- "${wrap[@]}" "$self" __node "$k" || ended=$?
    printf '%s\n' "$ended" >"$state/node$k/exit"
}

# Prints the type, mount point and options of each cgroup hierarchy of the host, one per line.
hierarchies() { awk '$3 ~ /^cgroup2?$/ && $2 ~ "^/sys/fs/cgroup(/|$)" { print $3, $2, $4 }' /proc/self/mounts; }

# `enter_cgroups K CMD...` moves this process into new cgroups for node K, and executes CMD in a new cgroup namespace.
# kubelet creates the cgroups of pods below the root cgroup that it sees, so each node needs its own.
enter_cgroups() {
    local name at controller
    name=$(link "$1")
    while read -r _ at _; do
        [ ! -e "$at/cgroup.controllers" ] || tr ' ' '\n' <"$at/cgroup.controllers" | while read -r controller; do
            echo "+$controller" >"$at/cgroup.subtree_control" || warn "unable to hand the controller $controller on to the nodes: see above"
        done
        mkdir -p "$at/$name"
        # Cgroup v1 admits no process to a cpuset without CPUs and memory nodes.
        [ ! -e "$at/cpuset.cpus" ] || [ -e "$at/cgroup.controllers" ] || {
            cat "$at/cpuset.cpus" >"$at/$name/cpuset.cpus"
            cat "$at/cpuset.mems" >"$at/$name/cpuset.mems"
        }
        echo 0 >"$at/$name/cgroup.procs"
    done < <(hierarchies)
    shift
    exec unshare --cgroup -- "$@"
}

# `mount_cgroups ROOT` mounts each cgroup hierarchy below ROOT, at the same path as on the host.
mount_cgroups() {
    local type at options
    hierarchies | grep -q ' /sys/fs/cgroup ' || mount -t tmpfs -o nosuid,nodev,noexec,mode=755 tmpfs "$1/sys/fs/cgroup"
    while read -r type at options; do
        mkdir -p "$1$at"
        mount -t "$type" -o "$options" "$type" "$1$at"
    done < <(hierarchies)
}

# `remove_cgroups K` removes the cgroups of node K after it has exited.
remove_cgroups() {
    local at
    while read -r _ at _; do
        [ ! -d "$at/$(link "$1")" ] || find "$at/$(link "$1")" -depth -type d -exec rmdir {} + || true
    done < <(hierarchies)
}

# `become_node K` runs as PID 1 of the new namespaces, sets up their mounts, and executes clusteros-init.
become_node() {
    local k=$1 dir=$state/node$1 root=$state/node$1/root pid environment device options=()
    # The shutdown needs more time with k3s: a node first drains itself, and pods have a grace period.
    if has_k3s; then options=(--budget "$((wait_limit > 110 ? wait_limit - 10 : 100))s"); fi
    read -r pid _ </proc/self/stat # /proc is still the host's, so this is the pid on the host
    printf '%s %s %s\n' "$pid" "$(started "$pid")" "$(</proc/sys/kernel/random/boot_id)" >"$dir/pid.new"
    mv "$dir/pid.new" "$dir/pid"
    read -r _ <"$dir/gate"

    echo "node$k" >/proc/sys/kernel/hostname
    if has_k3s; then
        # kubelet and the CNI plugins write to many directories, so the node's root is a writable overlay.
        mkdir -p "$dir/over"
        # overlayfs, on which a container has its files, cannot be an upper layer.
        [ "$(stat -f -c %T "$dir/over")" != overlayfs ] || mount -t tmpfs -o mode=755 tmpfs "$dir/over"
        mkdir -p "$dir"/over/{upper,work}
        mount -t overlay -o "lowerdir=$(readlink -f "$dir/image"),upperdir=$dir/over/upper,workdir=$dir/over/work" overlay "$root"
        if has_internet; then cp "$state/resolv.conf" "$root/etc/resolv.conf"; fi
    else
        mount --bind "$dir/image" "$root"
        mount -o remount,bind,ro "$root"
    fi
    mount -t proc -o nosuid,nodev,noexec proc "$root/proc"
    mount -t sysfs -o ro,nosuid,nodev,noexec sysfs "$root/sys"
    if has_k3s; then mount_cgroups "$root"; fi
    mount -t tmpfs -o nosuid,nodev,mode=755 tmpfs "$root/run"
    if has_knob "$k" private-sysctls; then mask_values "$root"; fi
    mount -t tmpfs -o nosuid,nodev,mode=1777 tmpfs "$root/tmp"
    mount -t tmpfs -o nosuid,mode=755 tmpfs "$root/dev"
    mkdir -p "$root"/dev/{net,pts,shm}
    mount -t devpts -o newinstance,nosuid,noexec,ptmxmode=0666,mode=0620 devpts "$root/dev/pts"
    ln -s pts/ptmx "$root/dev/ptmx"
    for device in null zero full random urandom tty; do
        touch "$root/dev/$device"
        mount --bind "/dev/$device" "$root/dev/$device"
    done
    if ! has_knob "$k" no-tun; then
        if [ -e /dev/net/tun ]; then
            touch "$root/dev/net/tun" && mount --bind /dev/net/tun "$root/dev/net/tun"
        else
            mknod -m 600 "$root/dev/net/tun" c 10 200
        fi
    fi
    mount --bind "$dir/etc" "$root/etc/cluster-os"
    # k3s writes to these directories. A root file system built by an older version of this script lacks them.
    if [ -d "$root/etc/rancher" ]; then
        mount --bind "$dir/rancher/etc" "$root/etc/rancher"
        mount --bind "$dir/rancher/lib" "$root/var/lib/rancher"
    fi
    # The nodes share one root file system, so each gets its own /etc/hosts by a bind mount, as containers do.
    cp "$root/etc/hosts" "$dir/hosts" && mount --bind "$dir/hosts" "$root/etc/hosts"
    mount --bind "$dir/lib" "$root/var/lib/cluster-os"
    mount --bind "$dir/log" "$root/var/log/cluster-os"

    mapfile -t environment <"$dir/environment"
    cd "$root"
    pivot_root . mnt
    exec /usr/bin/busybox env -i "${environment[@]}" \
        /usr/bin/busybox sh -c '/usr/bin/busybox umount -l /mnt && exec /usr/bin/clusteros-init "$@"' sh "${options[@]}"
}

# --- the bridge ----------------------------------------------------------------------------------------------------

# `to_number A.B.C.D` prints an IPv4 address as an integer.
to_number() {
    local IFS=. part
    read -ra part <<<"$1"
    printf '%s\n' $(((part[0] << 24) + (${part[1]:-0} << 16) + (${part[2]:-0} << 8) + ${part[3]:-0}))
}

# Exits with an error that names the route if a route of the host overlaps the lab's network.
check_routes() {
    local ours route first bits shift
    ours=$(to_number "${net%/*}")
    while read -r route; do
        first=${route%% *}
        [[ $first =~ ^[0-9] ]] || continue
        bits=${first#*/}
        [ "$bits" != "$first" ] || bits=32
        # VPNs add the routes 0.0.0.0/1 and 128.0.0.0/1. They are ignored, like a default route.
        [ "$bits" -gt 1 ] || continue
        shift=$((32 - (bits < 24 ? bits : 24)))
        if [ $(($(to_number "${first%/*}") >> shift)) = $((ours >> shift)) ]; then
            fail "unable to use $net for the nodes: this machine has a route to $route; name a free /24 in LAB_NET"
        fi
    done < <(ip -4 route show table main | grep -v " dev $bridge ")
}

# Succeeds if the bridge's alias marks it as this lab's. An unrelated bridge, or that of a lab with another LAB_STATE,
# may have the same name.
ours() { [ "$(cat "/sys/class/net/$bridge/ifalias" 2>/dev/null)" = "lab of $(readlink -f "$state")" ]; }

check_net() {
    local nodes
    nodes=$(running | sed 's/^/node/' | paste -sd ' ')
    if [ -n "$nodes" ] && [ -n "$kept_net" ] && [ "$bridge $net" != "$kept_bridge $kept_net" ]; then
        fail "unable to use LAB_BRIDGE=$bridge and LAB_NET=$net: $nodes run on $kept_bridge in $kept_net, and would not be reached; leave both out, or $lab down first"
    fi
    [[ $net =~ ^([0-9]{1,3}\.){3}0/24$ ]] || fail "unable to use LAB_NET=$net: not of the form A.B.C.0/24; name a free /24"
    [ "${#bridge}" -le 10 ] || fail "unable to use LAB_BRIDGE=$bridge: longer than 10 characters; shorten it"
    if ! ip link show dev "$bridge" >/dev/null 2>&1; then
        check_routes
    elif ! ours; then
        fail "unable to use the link $bridge: it is there already, and not of the lab in $state; name another LAB_BRIDGE, or that lab's LAB_STATE"
    fi
}

lay_bridge() {
    printf '%s %s\n' "$bridge" "$net" >"$state/net"
    if ! ip link show dev "$bridge" >/dev/null 2>&1; then
        # Ctrl-C must not come between creating the bridge and setting its alias.
        (
            trap '' INT TERM HUP
            ip link add "$bridge" type bridge stp_state 0 forward_delay 0
            ip link set "$bridge" alias "lab of $(readlink -f "$state")"
        )
        say "bridge $bridge made, the nodes are in $net"
    fi
    ip link set "$bridge" up
    open_firewall
    if [ -e "$state/kubeconfig-printed" ]; then add_host_address; fi
    if has_internet; then open_uplink; fi
}

# On a host with Docker, iptables sees bridged packets and drops forwarded ones, so the lab needs a rule of its own.
passage=(FORWARD -i "$bridge" -o "$bridge" -j ACCEPT)
open_firewall() {
    [ "$(cat /proc/sys/net/bridge/bridge-nf-call-iptables 2>/dev/null)" = 1 ] || return 0
    # With grep -q, iptables would fail with SIGPIPE.
    iptables -w -S FORWARD 2>/dev/null | grep -- '-P FORWARD DROP' >/dev/null || return 0
    iptables -w -C "${passage[@]}" 2>/dev/null && return
    if iptables -w -I "${passage[@]}"; then
        say "this machine's firewall drops forwarded packets: a rule lets those on $bridge through, until $lab down"
    else
        warn "unable to let packets on $bridge through this machine's firewall: see above; if the nodes do not meet, have it accept them"
    fi
}

# --- building ------------------------------------------------------------------------------------------------------

# `lay_image BIN` builds the nodes' root file system as STATE/image-HASH, with the programs in BIN, and points the
# symlink STATE/image at it. Running nodes keep their old root.
lay_image() {
    local bin=$1 hash new=$state/image.new with=()
    rm -rf "$new"
    # k3s bundles most of these, but prefers those of its host. kubelet measures disk usage with `nice`, `du` and
    # `find`.
    if has_k3s; then with=(nice du find conntrack ipset ip{,6}tables{,-save,-restore}); fi
    # shellcheck disable=SC2086 # the list is split into program names
    "$repo/images/root.sh" "$new" "$bin" wg ip ping "${with[@]}" ${LAB_WITH:-}
    if has_k3s; then ln "$state/k3s" "$new/usr/bin/k3s"; fi
    if has_k3s; then install -D -m 644 {,"$new"}/etc/ssl/certs/ca-certificates.crt; fi
    mkdir -p "$new"/{etc,var/lib}/rancher
    hash=$(cd "$new" && { find . -type f -print0 | sort -z | xargs -0 sha256sum; find . -type d | sort; } | sha256sum | cut -c1-12)
    if [ -d "$state/image-$hash" ]; then rm -rf "$new"; else mv "$new" "$state/image-$hash"; fi
    ln -sfn "image-$hash" "$state/image"
    sweep_images
}

# Removes the root file systems that no running node uses, except the current one.
sweep_images() {
    local used image k
    used=$(readlink -f "$state/image")
    for k in $(running); do used+=" $(readlink -f "$state/node$k/image")"; done
    for image in "$state"/image-*; do
        [[ $image =~ /image-[0-9a-f]{12}$ ]] || continue
        [[ " $used " == *" $(readlink -f "$image") "* ]] || rm -rf "$image"
    done
}

# --- querying the nodes --------------------------------------------------------------------------------------------

# `ask K PATH FILTER` applies a jq filter to the file PATH of node K, and prints the result, or "-" on failure.
ask() {
    local pid
    pid=$(pid_of "$1") && jq -er "$3" "/proc/$pid/root$2" 2>/dev/null || printf -- '-\n'
}

# `mesh_address K` prints node K's address on wg0, or "-" if it has none.
mesh_address() {
    local pid
    pid=$(pid_of "$1") && nsenter --target "$pid" --net -- ip -j -4 address show dev wg0 2>/dev/null |
        jq -er '.[0].addr_info[0].local // empty' 2>/dev/null || printf -- '-\n'
}

# `mode K` prints which WireGuard implementation node K's wg0 uses: kernel or userspace, or "-" if there is no wg0.
mode() {
    local pid kind
    pid=$(pid_of "$1") && kind=$(nsenter --target "$pid" --net -- ip -j -d link show dev wg0 2>/dev/null | jq -er '.[0].linkinfo.info_kind' 2>/dev/null) || kind=-
    case $kind in wireguard) echo kernel ;; tun) echo userspace ;; *) echo "$kind" ;; esac
}

# `tail_of K` prints the last lines of node K's console log to standard error.
tail_of() { tail -n 15 "$state/node$1/console.log" | sed "s/^/    node$1: /" >&2; }

# --- commands ------------------------------------------------------------------------------------------------------

# `invite K MEMBER...` gives the new node K the cluster's present key, which a rotation has changed.
invite() {
    local member key deadline=$((SECONDS + 30))
    while [ "$#" -gt 1 ] && ((SECONDS < deadline)); do
        for member in "${@:2}"; do
            key=$( (inside "$member" node-agent invite --env) 2>/dev/null | sed -n 's/^CLUSTER_AUTH_KEY=//p') || continue
            mkdir -p "$state/node$1"
            (umask 077 && echo "$key" >"$state/node$1/cluster.key")
            return
        done
        # A member that has just started has no root directory yet.
        sleep 0.5
    done
}

# `up [N]` builds the programs, starts those of the nodes 1 to N that are not running, and waits for the mesh.
up() {
    local n=${1:-} k bin started_at=$SECONDS new=() kept=() members=()
    [ -n "$n" ] || n=$(cat "$state/size" 2>/dev/null || echo 5)
    [[ $n =~ ^([1-9]|1[0-9]|20)$ ]] || fail "unable to start '$n' nodes: not a number from 1 to 20; $lab up 5"
    install_packages wg:wireguard-tools ip:iproute2 ping:iputils-ping busybox:busybox-static unshare:util-linux jq:jq
    unshare --fork --pid --mount --net true 2>/dev/null ||
        fail "unable to run a lab: root may not create namespaces here; run it on a host, or in a privileged container"
    check_net
    if [ -n "$internet" ] && ! has_internet; then
        [ -n "$k3s" ] || has_k3s || fail "unable to use --internet: it is for nodes with k3s; add --k3s stable"
        [ -z "$(running)" ] || fail "unable to use --internet: the nodes run without it; $lab down first"
    fi
    if [ -n "$k3s" ]; then
        k3s=$("$repo/images/k3s-releases" binary "$k3s" 9>&-)
        for k in $(running); do
            grep -qx NODE_K3S_ENABLED=true "$state/node$k/environment" ||
                fail "unable to give node$k a k3s: it runs without one; $lab down first"
        done
        install -m 755 "$k3s" "$state/k3s.new" && mv "$state/k3s.new" "$state/k3s"
    fi
    if has_k3s; then
        install_packages iptables:iptables conntrack:conntrack ipset:ipset update-ca-certificates:ca-certificates
        wait_limit=${LAB_WAIT:-$k3s_wait_limit}
    fi
    if [ -n "$internet" ] || has_internet; then store_name_servers; fi
    warn_of_knobs "$variable_knob|^(-[A-Za-z0-9_]+|no-tun|no-net-admin|private-sysctls)\$"
    bin=$(build dev)
    lay_image "$bin"
    echo "$n" >"$state/size"
    [ -s "$state/cluster.key" ] || (umask 077 && head -c 32 /dev/urandom | base64 >"$state/cluster.key")
    lay_bridge
    for ((k = 1; k <= n; k++)); do
        if [ -e "$state/node$k/lib/identity.json" ]; then members+=("$k"); else invite "$k" "${members[@]}"; fi
        if runs "$k"; then kept+=("node$k"); else
            start_node "$k"
            new+=("node$k")
        fi
    done
    [ "${#kept[@]}" = 0 ] || say "${kept[*]} ran already and stay as they are"
    meet "$n"
    conclude "$((SECONDS - started_at))" "$lab down && $lab up --k3s stable --internet"
}

# Prints the numbers of the nodes that were started and not stopped, including those that have died.
wanted() {
    local dir
    for dir in "$state"/node*/; do
        [ ! -e "$dir/pid" ] || basename "$dir" | sed 's/^node//'
    done | sort -n
}

status() {
    local nodes k well=0
    [ -n "$(running)" ] || fail "unable to show a lab: no node runs; $lab up"
    mapfile -t nodes < <(wanted)
    # Docker may have been installed since `up`, and its firewall rules would drop the lab's packets.
    open_firewall
    ping_all 3 "${nodes[@]}"
    table "${nodes[@]}" || well=1
    for k in "${nodes[@]}"; do
        pid_of "$k" >/dev/null || warn "node$k has died (exit $(cat "$state/node$k/exit" 2>/dev/null || echo unknown)): $lab logs node$k; $lab start node$k"
    done
    return "$well"
}

# Prints the kubeconfig of the first server that runs. The host reaches it by an address on the bridge.
kubeconfig() {
    local k
    has_k3s || fail "unable to print a kubeconfig: the lab has no k3s; $lab down && $lab up --k3s stable"
    # shellcheck disable=SC2046 # each node number is one argument
    k=$(first_server $(running)) || fail "unable to print a kubeconfig: no server of k3s runs; $lab up"

    add_host_address
    # The printed file must still work after `down` and `up`.
    touch "$state/kubeconfig-printed"
    inside "$k" node-agent kubeconfig
}

# `gone K PID` succeeds if node K's PID 1 has exited and its veth is gone.
gone() { ! started "$2" >/dev/null && [ ! -e "/sys/class/net/$(link "$1")" ]; }

# `finish_node K PID` waits for node K to exit after SIGTERM, kills it after the timeout, and cleans up after it.
finish_node() {
    local k=$1 pid=$2 since=$SECONDS
    while started "$pid" >/dev/null && [ $((SECONDS - since)) -lt "$wait_limit" ]; do sleep 0.05; done
    if started "$pid" >/dev/null; then
        warn "node$k did not stop within $wait_limit s: killing its PID 1"
        kill -KILL "$pid" 2>/dev/null || true
    fi
    if ! await "" 10 gone "$k" "$pid" && ours; then
        ip link delete "$(link "$k")" 2>/dev/null || true
    fi
    await "node$k's end" 5 test -s "$state/node$k/exit" || true
    remove_cgroups "$k"
    rm -f "$state/node$k"/{pid,gate}
    say "node$k has stopped (exit $(cat "$state/node$k/exit" 2>/dev/null || echo unknown))"
}

down() {
    local k pid
    local -A pids=()
    for k in $(running); do
        if ! runs "$k"; then continue; fi
        pids[$k]=$(pid_of "$k")
        kill -TERM "${pids[$k]}"
    done
    for k in "${!pids[@]}"; do finish_node "$k" "${pids[$k]}"; done
    restore_values
    close_uplink
    if ours; then
        for pid in /sys/class/net/"$bridge"/brif/*; do
            [ ! -e "$pid" ] || ip link delete "$(basename "$pid")" 2>/dev/null || true
        done
        ip link delete "$bridge"
        iptables -w -D "${passage[@]}" 2>/dev/null || true
    elif ip link show dev "$bridge" >/dev/null 2>&1; then
        warn "the link $bridge stays: it is not of the lab in $state, but perhaps of one with another LAB_STATE"
    fi
    if [ -n "$purge" ]; then
        # Only the lab's own files are removed, since the directory may have others.
        rm -rf "${state:?}"/{node{1..99},image,image.new,k3s,k3s.new,cluster.key,kubeconfig-printed,net,resolv.conf,size,apt.log}
        sweep_images
        rm -f "$state/lock"
        rmdir "$state" 2>/dev/null || true
        say "down; nothing is left of the nodes"
    else
        sweep_images
        say "down; the nodes' state is kept in $state"
    fi
}

[ "$(id -u)" = 0 ] || fail "unable to run a lab: not root; run it with sudo"
set -- "${operands[@]}"
case $command in
__hold) hold "$1" ;;
__cgroup) enter_cgroups "$@" ;;
__node) become_node "$1" ;;
status) status ;;
kubeconfig) kubeconfig ;;
exec)
    k=$(number "$1")
    shift
    inside "$k" "$@"
    ;;
logs)
    k=$(number "$1")
    [ -e "$state/node$k/console.log" ] || fail "unable to show node$k's log: it never ran; $lab up"
    if [ -n "$follow" ]; then exec tail -n 100 -f "$state/node$k/console.log"; else exec cat "$state/node$k/console.log"; fi
    ;;
up | start | stop | down)
    mkdir -p "$state"
    exec 9>"$state/lock"
    flock -w 5 9 || {
        say "waiting for another images/lab.sh to finish (at most 600 s)"
        flock -w 600 9 || fail "unable to lock $state/lock: another images/lab.sh holds it; wait for it or end it"
    }
    case $command in
    up) up "$@" ;;
    down) down ;;
    start)
        k=$(number "$1")
        if runs "$k"; then say "node$k runs already"; else
            [ -e "$state/image" ] || fail "unable to start node$k: nothing was built yet; run $lab up"
            check_net
            lay_bridge
            # shellcheck disable=SC2046 # each node number is one argument
            [ -e "$state/node$k/lib/identity.json" ] || invite "$k" $(running)
            start_node "$k"
        fi
        ;;
    stop)
        k=$(number "$1")
        if runs "$k"; then
            pid=$(pid_of "$k")
            kill -TERM "$pid"
            finish_node "$k" "$pid"
        else
            say "node$k does not run"
        fi
        ;;
    esac
    ;;
esac
