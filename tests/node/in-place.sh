#!/usr/bin/env bash
# Upgrades a node from an earlier release in place, with the commands of reference/upgrade.md. The node has the root
# file system of our image, so the commands meet its BusyBox. It needs root.
#
#   LAB_BIN=DIR RELEASES=DIR tests/node/in-place.sh RELEASE    RELEASES/RELEASE holds the programs of the earlier release
set -uo pipefail
umask 022

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
old=${RELEASES:?it must name the directory of the releases}/${1:?name a release, such as 0.4.1}
new=${LAB_BIN:?it must name the directory of the programs}

# shellcheck source=tests/kit/network.sh
. "$repo/tests/kit/network.sh"
[ "${2:-}" = inside ] || exec "${isolated[@]}" "$0" "$1" inside

# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/page.sh
. "$repo/tests/kit/page.sh"

# The nodes and these files end with the namespaces.
mount -t tmpfs tmpfs /run || exit
scratch=/run/in-place
mkdir "$scratch"
key=$(head -c 32 /dev/urandom | base64)

# --- two nodes of the earlier release --------------------------------------------------------------------------------

# `boot NAME NUMBER VARIABLE` starts a node that also runs a service of its owner.
boot() {
    local name=$1 root=$scratch/$1
    "$repo/images/root.sh" "$root" "$old" wg || return
    printf '%s\n' '[unit.service]' 'exec = ["sleep", "10000"]' >"$root/etc/cluster-os/units.d/service.toml"

    add_host "$name" lan "192.168.1.$2" || return

    # As in a container, the settings of the kernel are read-only, except those of the node's own network.
    # shellcheck disable=SC2016 # the inner shell expands the variables
    ip netns exec "$name" unshare --pid --mount --uts --ipc --fork --kill-child sh -ec '
        hostname "${1##*/}"
        mount --bind "$1" "$1"
        cd "$1"
        mount -t proc proc proc
        mount --bind proc/sys/net proc/sys/net
        mount --rbind proc/sys proc/sys
        mount -o remount,bind,ro proc/sys
        mount -t sysfs -o ro sysfs sys
        mkdir dev/net
        for device in null zero random urandom net/tun; do cp -a "/dev/$device" "dev/$device"; done
        pivot_root . mnt
        umount -l /mnt
        exec env -i container=test PATH=/usr/bin "$2" "$3" /usr/bin/clusteros-init
    ' sh "$root" "CLUSTER_AUTH_KEY=$key" "$3" >"$root.log" 2>&1 </dev/null &
    echo $! >"$root.pid"
}

host_is_healthy() { on_host "$1" initctl status && on_host "$1" node-agent status --check; }

are_connected() {
    host_is_healthy node1 || return
    host_is_healthy node2 || return
    on_host node1 ping -c 1 -W 2 node2.mesh
}

connect() { within "$generous" are_connected || because "the nodes are not connected: $(tail "$scratch/node2.log")"; }

start_nodes() {
    ip link add lan up type bridge || return
    boot node1 1 NODE_BOOTSTRAP=true || return
    boot node2 2 NODE_JOIN=192.168.1.1 || return
    connect
}

# --- the upgrade of node2 --------------------------------------------------------------------------------------------

# The tarball has the programs where images/release puts them.
copy_tarball() {
    local name=clusteros-init-1.2.3-amd64
    install -D -t "$scratch/$name/bin" "$new"/{clusteros-init,clusteros-wrap,logd,initctl,gossipd,node-agent} || return
    tar -C "$scratch" -c "$name" | gzip -1 >"$scratch/node2/root/$name.tar.gz"
}

# The runner for `follow` (kit/page.sh), which calls it as `in_node2 timeout ... bash ... -c SCRIPT`. The image has no
# bash, so this takes only the last argument, and runs it with sh.
in_node2() {
    local script=${*: -1}
    on_host node2 timeout 300 sh -ec "cd /root; $script"
}

# `pid_of UNIT` prints the pid that the unit has in node2, or null. The kernel's WireGuard needs no process.
pid_of() { on_host node2 initctl status --json | jq --arg name "$1" '.units[] | select(.name == $name) | .pid'; }
lasting_pids() { echo "$(init_of node2) $(pid_of service) $(pid_of wg0)"; }

# `runs_new PID PROGRAM` compares the file that the process executes, because two builds may have one version.
runs_new() { cmp "/proc/$(init_of node2)/root/proc/$1/exe" "$new/$2"; }
runs_new_logd() { runs_new "$(pid_of logd)" logd; }
runs_new_wireguard() {
    on_host node2 grep -x DEVTYPE=wireguard /sys/class/net/wg0/uevent || runs_new "$(pid_of wg0)" node-agent
}

# ping numbers its packets from 0, so without loss each reply has the number of the replies before it.
loses_no_ping() { awk -F 'seq=' '/bytes from/ && $2 + 0 != count++ { exit 1 }' "$scratch/pings"; }

upgrade() {
    local before name
    ! runs_new 1 clusteros-init || because "the earlier release has the same programs" || return
    copy_tarball || return
    before=$(lasting_pids)
    on_host node1 ping -i 0.1 node2.mesh >"$scratch/pings" 2>&1 &
    within "$generous" has_more_replies "$scratch/pings" 0 || because "node2 does not answer" || return

    read_guide reference/upgrade 'In place, without restarting services'
    follow 'tar x' in_node2 || return
    not_run 'initctl reexec' 'it only names the command' || return

    runs_new 1 clusteros-init || because "PID 1 runs the old program" || return
    within "$generous" runs_new_logd || because "logd runs the old program" || return
    runs_new "$(pid_of gossip)" gossipd || because "gossip runs the old program" || return
    runs_new "$(pid_of node-agent)" node-agent || because "node-agent runs the old program" || return
    for name in initctl systemctl journalctl; do
        on_host node2 cat "/usr/bin/$name" | cmp - "$new/initctl" || because "$name is the old program" || return
    done

    connect || return
    [ "$(lasting_pids)" = "$before" ] || because "the pids $before have become $(lasting_pids)" || return
    # The wait ends before WireGuard would renew a lost session.
    within 30 has_more_replies "$scratch/pings" "$(ping_replies "$scratch/pings")" ||
        because "node2 no longer answers" || return
    loses_no_ping || because "the tunnel has lost packets" || return

    follow 'restart wg0' in_node2 || return
    nothing_remains || return
    within "$generous" runs_new_wireguard || because "WireGuard runs the old program" || return
    connect
}

CHECKS='*' check earlier-release start_nodes
check upgrade-in-place upgrade
summary
