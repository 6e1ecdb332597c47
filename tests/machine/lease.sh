#!/usr/bin/env bash
# Tests the appliance's unit `dhcp` with udhcpc and dnsmasq, in network namespaces and a chroot: the options of a lease,
# router advertisements, a router that is switched off or replaced, and changes of node.yaml.
#
#   tests/machine/lease.sh             LAB_BIN names prebuilt programs; without it, cargo builds debug ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/network.sh
. "$repo/tests/kit/network.sh"

if [ "$(id -u)" != 0 ] || ! type -P dnsmasq busybox ip unshare jq >/dev/null; then
    skip lease "it needs root, dnsmasq, busybox, iproute2 and jq"
    summary
    exit
fi
if [ "${1:-}" != inside ]; then
    rm -rf "$checks"
    if [ -z "${LAB_BIN:-}" ]; then
        (cd "$repo" && cargo build --locked --bins) || exit
        LAB_BIN=${CARGO_TARGET_DIR:-$repo/target}/$(rustc -vV | sed -n 's/^host: //p')/debug
        export LAB_BIN
    fi
    exec "${isolated[@]}" "$0" inside
fi
# The files are copied first: they may be below /run, which the test replaces for `ip netns`.
root=$checks/root
"$repo/images/root.sh" "$root" "$LAB_BIN" &&
    cp -R "$repo/images/appliance/disk/root/." "$root/" || exit
mount -t tmpfs run /run &&
    mkdir -p /run/netns /run/root &&
    mount --bind "$root" /run/root || exit
root=/run/root
mount -t sysfs sysfs /sys &&
    mount -t proc proc $root/proc &&
    mount -t sysfs sysfs $root/sys
touch $root/dev/null && mount --bind /dev/null $root/dev/null
add_network router &&
    ip link add eth0 type veth peer name lan netns router &&
    ip -n router link set lan up

# `router NETWORK OPTION...` replaces the DHCP server by one at NETWORK.1 that leases NETWORK.20. The options are passed
# to dnsmasq, which sends only those DHCP options that the client requests. With $last, the leases range from NETWORK.20
# to NETWORK.$last.
server=
router() {
    local network=$1
    shift
    stop_router
    ip -4 -n router address flush dev lan || return
    ip -n router address add "$network.1/24" dev lan || return
    ip netns exec router dnsmasq --keep-in-foreground --conf-file=/dev/null --port=0 --interface=lan --bind-interfaces --user= \
        --no-ping --dhcp-authoritative --leasefile-ro --pid-file= --dhcp-range="$network.20,$network.${last:-20},1h" \
        --dhcp-option="option:dns-server,$network.1" "$@" &
    server=$!
}
stop_router() {
    if [ -n "$server" ]; then
        end_jobs "$server"
    fi
    server=
}
# `restart_dhcp ETH0 [KEYS [LINKS]]` restarts the unit with these settings for eth0, and more keys and interfaces. A
# veth interface is no NIC, so it is only used if node.yaml names it.
daemon=
restart_dhcp() {
    if [ -n "$daemon" ]; then
        end_jobs "$daemon"
    fi
    echo "network: {links: {eth0: {$1}${3:-}}, ${2:-}}" >$root/etc/cluster-os/node.yaml
    chroot $root /usr/bin/applianced dhcp >>/run/said 2>&1 &
    daemon=$!
}
# Takes the carrier away, and brings it back.
replug() { ip -n router link set lan down && ip -n router link set lan up; }

has_address() { [[ $(ip -o address show dev eth0) == *" $1 "* ]]; }
has_route() { [[ $(ip route && ip -6 route) == *"$1 "* ]]; }
has_mtu() { [ "$(</sys/class/net/eth0/mtu)" = "$1" ]; }
resolv_conf_is() { [ "$(paste -s -d ';' $root/etc/resolv.conf)" = "$1" ]; }
problems() { jq -r '.problems[] | "\(.severity): \(.text)"' $root/run/appliance/status.json; }
reports_problem() { [[ $(problems) == *"$1"* ]]; }
reports_nothing() { [ -z "$(problems)" ]; }
has_time_server() { [ "$(jq -r '.leases.eth0.ntp[0]' $root/run/cluster-os/network.json)" = "$1" ]; }
no() { ! "$@"; }
# `soon CONDITION...` waits for the condition, and shows the state if it does not come true.
# The wait is shorter than the two minutes or more after which dnsmasq's leases and advertisements expire.
soon() {
    within 90 "$@" && return
    ip -o address show dev eth0 &&
        ip route &&
        cat $root/etc/resolv.conf /run/said
    because "not true: $*"
}

first() {
    router 10.99.1 --domain=home.example
    restart_dhcp ''
    soon has_address 10.99.1.20/24 || return
    soon has_route 'default via 10.99.1.1 dev eth0' || return
    soon resolv_conf_is 'nameserver 10.99.1.1;search home.example'
}
# An address and a route that another program has added, as k3s does, must survive all later changes.
others_stay() { soon has_address 10.99.1.200/24 && soon has_route '10.200.0.0/16 dev eth0'; }
options() {
    ip address add 10.99.1.200/24 dev eth0 || return
    ip route add 10.200.0.0/16 dev eth0 || return
    router 10.99.1 --dhcp-option=option:mtu,1450 --dhcp-option=option:domain-search,a.example,b.example \
        --dhcp-option=option:ntp-server,10.99.1.9 \
        --dhcp-option=121,10.7.0.1/32,0.0.0.0,10.8.0.0/16,10.7.0.1,10.42.0.0/17,10.99.1.1
    replug

    soon resolv_conf_is 'nameserver 10.99.1.1;search a.example b.example' || return
    soon has_mtu 1450 || return
    soon has_time_server 10.99.1.9 || return
    soon has_route '10.7.0.1 dev eth0' || return
    soon has_route '10.8.0.0/16 via 10.7.0.1 dev eth0' || return
    soon has_route 'default via 10.99.1.1' || return
    soon reports_problem 'warning: the DHCP server on eth0 offers a route to 10.42.0.0/17' || return
    soon no has_route 10.42.0.0/17 || return
    others_stay
}
microsoft_routes() {
    router 10.99.1 --dhcp-option=249,10.9.0.0/16,10.99.1.1,0.0.0.0/0,10.99.1.2
    replug
    soon has_route '10.9.0.0/16 via 10.99.1.1' || return
    soon has_route 'default via 10.99.1.2' || return
    soon no has_route 10.8.0.0/16 || return
    soon has_mtu 1500 || return
    soon reports_nothing
}
router_off() {
    stop_router
    replug
    soon reports_problem 'warning: no DHCP server answers on eth0' || return
    soon grep -q 'no DHCP server answers on eth0' /run/said || return
    has_finding 'no DHCP server answers' cat $root/run/appliance/status.json || return
    soon has_address 10.99.1.20/24
}
another_router() {
    router 10.99.2 --dhcp-option=option:router,172.31.1.1
    replug
    soon has_address 10.99.2.20/24 || return
    soon no has_address 10.99.1.20/24 || return
    soon has_route 'default via 172.31.1.1 dev eth0' || return
    soon no has_route 10.9.0.0/16 || return
    soon reports_nothing || return
    others_stay
}
to_static() {
    restart_dhcp 'address: [10.99.3.7/24, "fd03::7/64"], gateway: [10.99.3.1, "fd03::1"], mtu: 1400, routes: [
        {to: 10.5.0.0/16, via: 10.99.3.2}, {to: 10.6.0.0/16}, {to: "fd05::/64", via: "fe80::1"}, {to: "fd06::/64"}]' 'dns: 10.99.3.53'

    soon resolv_conf_is 'nameserver 10.99.3.53' || return
    soon has_address 10.99.3.7/24 || return
    soon has_address fd03::7/64 || return
    soon no has_address 10.99.2.20/24 || return
    soon has_mtu 1400 || return
    soon has_route 'default via 10.99.3.1' || return
    soon has_route 'default via fd03::1' || return
    soon has_route '10.5.0.0/16 via 10.99.3.2' || return
    soon has_route '10.6.0.0/16 dev eth0' || return
    soon has_route 'fd05::/64 via fe80::1' || return
    soon has_route 'fd06::/64 dev eth0' || return
    soon reports_nothing || return
    others_stay
}
another_static() {
    restart_dhcp 'address: [10.99.3.7/25, "fd03::7/80"]' '' ', eth9: {}'

    soon reports_problem 'warning: there is no link eth9' || return
    soon has_address 10.99.3.7/25 || return
    soon has_address fd03::7/80 || return
    soon no has_address 10.99.3.7/24 || return
    soon no has_address fd03::7/64 || return
    soon has_mtu 1500 || return
    soon resolv_conf_is '' || return
    for route in default 10.5.0.0/16 10.6.0.0/16 fd05::/64 fd06::/64; do
        soon no has_route $route || return
    done

    ip link add eth9 type veth peer name wall netns router || return
    soon reports_nothing || return
    others_stay
}
to_dhcp() {
    restart_dhcp ''
    soon has_address 10.99.2.20/24 || return
    soon no has_address 10.99.3.7/25 || return
    soon no has_address fd03::7/80 || return
    soon resolv_conf_is 'nameserver 10.99.2.1' || return
    others_stay
}
# Forwarding is enabled as k3s does it.
advertisements() {
    echo 1 >/proc/sys/net/ipv6/conf/all/forwarding || return
    ip -n router address add fd99::1/64 dev lan nodad || return
    router 10.99.2 --enable-ra --ra-param=lan,4 --dhcp-range=fd99::,ra-only \
        '--dhcp-option=option6:dns-server,[fd99::53]' --dhcp-option=option6:domain-search,six.example

    soon resolv_conf_is 'nameserver 10.99.2.1;nameserver fd99::53;search six.example' || return
    soon has_route 'proto ra' || return

    # The stored advertisements are edited to expire in 3 s, because dnsmasq gives them two minutes or more.
    stop_router
    end_jobs "$daemon"
    daemon=
    jq --argjson at "$(($(cut -d . -f 1 /proc/uptime) + 3))" '.advertised[].expires = $at' $root/run/cluster-os/network.json >/run/state || return
    cp /run/state $root/run/cluster-os/network.json || return
    restart_dhcp ''

    soon resolv_conf_is '' || return
    soon has_address 10.99.2.20/24
}
# The router has forgotten its leases, and has many addresses to choose from. The machine has lost /run.
rebooted() {
    end_jobs "$daemon"
    daemon=
    rm $root/run/cluster-os/network.json || return
    ip -4 address flush dev eth0 || return
    last=250 router 10.99.2
    restart_dhcp ''
    soon has_address 10.99.2.20/24
}
no_address() {
    restart_dhcp 'address: none'
    soon no has_address 10.99.2.20/24 || return
    restart_dhcp 'address: 10.99.3.7/24, gateway: 10.98.0.1, routes: [{to: 10.98.0.1}]'
    soon has_route 'default via 10.98.0.1' || return
    soon reports_nothing
}

# Each check begins with the state that the one before has left.
check an-address-by-dhcp first
step routes-mtu-and-search-domains options
step option-249 microsoft_routes
step the-address-stays-without-a-router router_off
step a-router-outside-the-subnet another_router
step dhcp-to-static to_static
step static-to-static another_static
step static-to-dhcp to_dhcp
step name-servers-of-advertisements advertisements
step the-same-address-after-a-reboot rebooted
step no-address-and-an-on-link-gateway no_address
if [ -n "$daemon" ]; then
    end_jobs "$daemon"
fi
umount -R $root
summary
