#!/usr/bin/env bash
# Tests the appliance's DHCP client and its hook `lease`, in network namespaces. The router is switched off, and
# replaced by another one.
#
#   tests/boot/lease.sh
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"

if [ "$(id -u)" != 0 ] || ! type -P dnsmasq busybox ip unshare >/dev/null; then
    skip lease "it needs root, dnsmasq, busybox and iproute2"
    summary
    exit
fi
# The test needs its own network, and its own /run and /etc/resolv.conf, which `lease` writes.
if [ "${1:-}" != inside ]; then
    rm -rf "$checks"
    exec unshare --net --mount --pid --fork --kill-child "$0" inside
fi
mount -t tmpfs run /run && mkdir -p /run/cluster-os /run/netns && touch /run/resolv && mount --bind /run/resolv /etc/resolv.conf
mount -t proc proc /proc && mount -t sysfs sysfs /sys
ip netns add router && ip link add eth0 type veth peer name lan netns router && ip link set eth0 up
ip -n router link set lan up

# `router NETWORK OPTION...` replaces the DHCP server by one at NETWORK.1 that leases NETWORK.20. The options are passed
# to dnsmasq.
server=
router() {
    local network=$1
    shift
    [ -z "$server" ] || { kill "$server" && wait "$server"; }
    ip -n router address flush dev lan && ip -n router address add "$network.1/24" dev lan
    ip netns exec router dnsmasq --keep-in-foreground --conf-file=/dev/null --port=0 --interface=lan --bind-interfaces --user= \
        --no-ping --dhcp-leasefile=/run/leases --pid-file= --dhcp-range="$network.20,$network.20,2m" \
        --dhcp-option="option:dns-server,$network.1" "$@" &
    server=$!
}
has() { [[ $(ip -4 -o address show dev eth0) == *" $1 "* ]]; }
said() { ip -4 -o address show dev eth0 && ip route && cat /run/said; }
# Makes udhcpc renew its lease. The appliance's script `dhcp` sends the same signal when the carrier returns.
replug() { kill -USR1 "$client"; }

first() {
    router 10.99.1
    busybox udhcpc -f -A 1 -t 3 -T 1 -i eth0 -s "$repo/images/appliance/disk/root/usr/libexec/cluster-os/lease" >/run/said &
    client=$!
    within 30 has 10.99.1.20/24 || because "no address: $(said)" || return
    within 5 grep -qx 'nameserver 10.99.1.1' /etc/resolv.conf || because "no name server: $(cat /etc/resolv.conf)" || return
    [[ $(ip route show default) == 'default via 10.99.1.1 dev eth0 '* ]] || because "no default route: $(said)"
}
# Checks that a renewal keeps addresses that other programs, such as k3s, have added. `lease` rewrites dns-eth0 at each
# renewal, which shows that one has happened.
others_stay() {
    ip address add 10.99.1.200/32 dev eth0 && rm /run/cluster-os/dns-eth0 && replug
    within 30 test -e /run/cluster-os/dns-eth0 || because "no renewal: $(said)" || return
    has 10.99.1.20/24 || because "the address is lost: $(said)" || return
    has 10.99.1.200/32 || because "a renewal takes another address: $(said)"
}
router_off() {
    kill "$server" && wait "$server"
    server=
    replug
    within 60 grep -qx 'no DHCP server answers on eth0' /run/said || because "it does not say so: $(said)" || return
    has 10.99.1.20/24 || because "the address is lost: $(said)"
}
another_router() {
    router 10.99.2 --dhcp-option=option:router
    within 60 has 10.99.2.20/24 || because "no new address: $(said)" || return
    ! has 10.99.1.20/24 || because "the old address stays: $(said)" || return
    within 5 has_no_route || because "the old route stays: $(said)"
}
has_no_route() { [ -z "$(ip route show default)" ]; }

check an-address-by-dhcp first
if [ "$failed" = 0 ]; then
    check other-addresses-stay others_stay
    check the-address-stays-without-a-router router_off
    check another-router another_router
fi
summary
