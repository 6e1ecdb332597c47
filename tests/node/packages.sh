#!/usr/bin/env bash
# Installs the packages of images/release as users do, in two Debian containers with systemd. The two form a cluster;
# then one is upgraded, rebooted, and purges the package. It needs root and debootstrap.
#
#   tests/node/packages.sh                 LAB_BIN names prebuilt programs; without it, cargo builds them
#   PACKAGES_ROOT=DIR tests/node/packages.sh   keep the Debian root file system in DIR, and reuse it in later runs
#
# Prints `ok NAME` or `not ok NAME: why` for each check, and the totals as the last line.
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/network.sh
. "$repo/tests/kit/network.sh"
# shellcheck source=tests/kit/debian.sh
. "$repo/tests/kit/debian.sh"

skip_all() {
    skip packages "$*"
    summary
    exit
}
[ "$(id -u)" = 0 ] || skip_all "not root: no root of Debian can be made"
for program in debootstrap lintian; do
    command -v "$program" >/dev/null || skip_all "there is no $program here"
done
scratch=${SCRATCH:-$(mktemp -d /var/tmp/clusteros-packages-XXXXXX)}
root=${PACKAGES_ROOT:-$scratch/root}
packages=(systemd systemd-sysv dbus iproute2 iputils-ping)
if [ "${IN_NAMESPACE:-}" != yes ]; then
    mkdir -p "$root"
    if [ ! -e "$root/usr/bin/systemctl" ]; then
        debian_root "$root" "${packages[@]}" >"$scratch/root.log" 2>&1 || {
            tail -n 20 "$scratch/root.log"
            check root because "unable to make a root of Debian: see above"
            summary
            rm -rf --one-file-system "$scratch"
            exit 1
        }
    fi
    rm -rf "${checks:?}"
    # The test runs in new namespaces, so all its interfaces and mounts disappear when it exits.
    IN_NAMESPACE=yes SCRATCH=$scratch exec "${isolated[@]}" --uts --ipc "$0" "$@"
fi
mount -t tmpfs tmpfs /run && mkdir /run/netns || exit
clean_up() {
    for name in a b; do stop "$name"; done 2>/dev/null
    rm -rf --one-file-system "$scratch" "$checks"
}
trap clean_up EXIT

# --- the files -----------------------------------------------------------------------------------------------------

made=$repo/target/release-draft
make_the_same_files_twice() {
    "$repo/images/release" --draft || return
    cp "$made/SHA256SUMS" "$scratch/first"
    "$repo/images/release" --draft || return
    cmp "$made/SHA256SUMS" "$scratch/first" || because "a second run gave other bytes" || return
    (cd "$made" && sha256sum --quiet --check SHA256SUMS)
}
check the_same_sources_give_the_same_files make_the_same_files_twice
check lintian_finds_no_error lintian --allow-root --fail-on error "$made"/*.deb

# --- two machines --------------------------------------------------------------------------------------------------

ip link add bridge type bridge && ip link set bridge up

# `boot NAME ADDRESS` starts systemd as PID 1 of the machine NAME.
boot() {
    local name=$1 disk=$scratch/$1
    [ -d "$disk" ] || cp -a "$root" "$disk"
    echo "$name" >"$disk/etc/hostname"
    cp "$made"/*.deb "$disk/root/"
    add_host "$name" bridge "$2" || return
    # shellcheck disable=SC2016 # the inner shell expands the variables
    ip netns exec "$name" unshare --pid --mount --uts --ipc --cgroup --fork --kill-child sh -c '
        hostname "$1" || exit
        mount --rbind "$2" "$2" || exit
        cd "$2" || exit
        mount -t proc proc proc || exit
        mount --rbind /sys sys || exit
        umount -l sys/fs/cgroup
        mount -t cgroup2 cgroup sys/fs/cgroup || exit
        mount -t tmpfs run run || exit
        mount -t tmpfs dev dev || exit
        mkdir dev/net dev/pts dev/shm && mount -t devpts devpts dev/pts
        for device in null zero full random urandom tty net/tun; do
            touch "dev/$device" && mount --bind "/dev/$device" "dev/$device"
        done
        pivot_root . mnt || exit
        umount -l /mnt || exit
        cd / || exit
        exec env -i container=test PATH=/usr/sbin:/usr/bin /sbin/init
    ' sh "$name" "$disk" >"$scratch/$name.log" 2>&1 &
    echo $! >"$scratch/$name.pid"
    within "$generous" up "$name" || because "systemd did not start: $(tail -n 3 "$scratch/$name.log")"
}
stop() {
    kill -9 "$(init_of "$1")"
    wait "$(<"$scratch/$1.pid")" || true
}
up() { [[ $(on_host "$1" systemctl is-system-running 2>/dev/null) == @(running|degraded) ]]; }
install_node() { on_host "$1" sh -c 'DEBIAN_FRONTEND=noninteractive dpkg --install /root/clusteros-node_*.deb'; }
agent_is_healthy() { on_host "$1" node-agent status --check; }
reach() { on_host a ping -c 1 -W 2 b.mesh && on_host b ping -c 1 -W 2 a.mesh; }

# This directory has the configuration and state that the first release wrote for a node that joins 10.77.0.1.
earlier=$repo/tests/data/golden/node
become_a_cluster() {
    boot a 10.77.0.1 || return
    boot b 10.77.0.2 || return
    install_node a || return
    install_node b || return

    on_host a sh -c '! systemctl is-failed "clusteros-*"' ||
        because "a service failed before the machine was a node" || return
    on_host a ls /etc/ufw/applications.d/clusteros-node /usr/lib/firewalld/services/clusteros-node.xml || return

    key=$(jq -r '.[0]' "$earlier/keyring")
    on_host a env CLUSTER_AUTH_KEY="$key" NODE_BOOTSTRAP=true node-agent init || return
    on_host a systemctl start clusteros-node || return
    on_host b env CLUSTER_AUTH_KEY="$key" NODE_JOIN=10.77.0.1 node-agent init || return
    on_host b systemctl start clusteros-node || return

    within "$generous" reach || because "the nodes do not reach each other: $(on_host b node-agent status)" || return
    agent_is_healthy a || return
    agent_is_healthy b
}
# Prints the pid of the userspace WireGuard process on machine b, or 0 if b uses the kernel's WireGuard.
wireguard_pid() { on_host b systemctl show --property MainPID --value clusteros-wg0; }
keep_the_tunnels() {
    local before ping status=0 last pings=$scratch/a/root/pings
    before=$(wireguard_pid) || return
    ping=$(on_host a sh -c 'ping -i 0.1 b.mesh >/root/pings 2>&1 & echo $!')
    # Waits for the first replies, upgrades b, and waits for one more reply. The waits from here on end before WireGuard
    # would renew a lost session.
    {
        within "$generous" has_more_replies "$pings" 2 &&
            install_node b &&
            within "$generous" agent_is_healthy b &&
            within 10 has_more_replies "$pings" "$(ping_replies "$pings")"
    } || status=1
    on_host a sh -c "kill $ping"
    [ "$status" = 0 ] || because "the node is not back after an upgrade: $(on_host b node-agent status)" || return
    # ping numbers its packets from 1, so without loss the last sequence number equals the number of replies.
    last=$(sed -n 's/.*icmp_seq=\([0-9]*\).*/\1/p' "$pings" | tail -n 1)
    [ "$(ping_replies "$pings")" = "$last" ] || because "an upgrade lost $((last - $(ping_replies "$pings"))) of $last pings" || return
    [ "$(wireguard_pid)" = "$before" ] || because "an upgrade ended wg0" || return
    within 60 reach || because "the nodes do not reach each other after an upgrade: $(on_host b node-agent status)"
}
come_back() {
    local id
    id=$(on_host b node-agent info) || return
    stop b
    remove_host b || return
    boot b 10.77.0.2 || return
    within 60 reach || because "the node is not back after a restart: $(on_host b node-agent status)" || return
    [ "$(on_host b node-agent info)" = "$id" ] || because "it has another identity: $(on_host b node-agent info)"
}
leave_nothing() {
    on_host b dpkg --remove clusteros-node || return
    on_host b test -e /var/lib/cluster-os/identity.json || because "a removal deleted the identity" || return
    on_host b sh -c '! pidof gossipd node-agent && ! ip link show wg0' || because "something still runs" || return
    on_host b dpkg --purge clusteros-node || return
    local left
    left=$(
        on_host b find / -path /root -prune -o -path /proc -prune -o -path /sys -prune -o -name '*cluster*os*' -print || true
        on_host b grep mesh /etc/hosts || true
    )
    [ -z "$left" ] || because "a purge left $left"
}
go_on_with_earlier_files() {
    local disk=$scratch/b
    mkdir -p "$disk/etc/cluster-os" "$disk/var/lib/cluster-os"
    install -m 600 "$earlier/node.yaml" "$disk/etc/cluster-os/"
    install -m 600 "$earlier"/{address.json,clock,identity.json,keyring} "$disk/var/lib/cluster-os/"
    install_node b &&
        within 60 reach ||
        because "the nodes do not reach each other: $(on_host b node-agent status)" || return
    on_host b node-agent info --json >"$scratch/info" || return
    jq -es '.[0].node_id == .[1].node_id and .[0].address == .[1].address' "$earlier/address.json" "$scratch/info" ||
        because "it has another identity or address: $(on_host b node-agent info)"
}
run_the_examples() {
    on_host a sh -c 'dpkg --install /root/clusteros-init_*.deb' || return
    mkdir -p "$scratch/a/root/checkout/tests/init"
    cp "$repo/README.md" "$scratch/a/root/checkout/" || return
    cp "$repo/tests/init/readme.sh" "$scratch/a/root/checkout/tests/init/" || return
    on_host a /root/checkout/tests/init/readme.sh /usr/bin || return
    on_host a initctl check /usr/share/doc/clusteros-node/examples/units.toml
}
check two_machines_become_a_cluster become_a_cluster
check an_upgrade_keeps_the_tunnels keep_the_tunnels
check a_machine_is_the_same_node_after_a_restart come_back
check the_other_package_runs_the_examples run_the_examples
check a_purge_leaves_nothing leave_nothing
check a_node_of_the_first_release_goes_on go_on_with_earlier_files
summary
