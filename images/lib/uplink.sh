# Connects the lab's bridge to the host, and for `up --internet` to the host's networks, by NAT. images/lab.sh sources
# this file, and defines $repo, $state, $bridge and $net.
# shellcheck shell=bash disable=SC2154

# shellcheck source=images/lib/name-servers.sh
. "$repo/images/lib/name-servers.sh"

has_internet() { [ -e "$state/resolv.conf" ]; }

host_address() { printf '%s.1\n' "${net%.*}"; }

# The address goes with the bridge.
add_host_address() { ip address replace "$(host_address)/24" dev "$bridge"; }

# Writes the nodes' resolv.conf.
store_name_servers() {
    local servers
    servers=$(name_servers) || exit
    if [ -z "$servers" ]; then
        has_internet || fail "unable to find a name server for the nodes: this host has only local ones, or none; set LAB_DNS=ADDRESS"
        return
    fi
    # shellcheck disable=SC2086 # each server is one argument
    printf 'nameserver %s\n' $servers >"$state/resolv.conf"
}

# `rules ACTION` calls `ACTION TABLE CHAIN RULE...` for each rule of the uplink. A later one is inserted before an
# earlier one. Other networks reach a node only with replies.
rules() {
    "$1" filter FORWARD ! -i "$bridge" -o "$bridge" -j DROP
    "$1" filter FORWARD ! -i "$bridge" -o "$bridge" -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
    "$1" filter FORWARD -i "$bridge" -s "$net" -j ACCEPT
    "$1" nat POSTROUTING -s "$net" ! -d "$net" -j MASQUERADE
}
insert_rule() { iptables -w -t "$1" -C "${@:2}" 2>/dev/null || iptables -w -t "$1" -I "${@:2}"; }
delete_rule() { iptables -w -t "$1" -D "${@:2}" 2>/dev/null || true; }

# A host that did not forward before must not become a router between its other networks. The rule is the last one, so
# that those of Docker or of another lab come first.
no_transit=(FORWARD ! -i "$bridge" ! -o "$bridge" -j DROP)

# STATE/uplink exists from before the first change. The rule `no_transit` records that the lab has turned forwarding on.
open_uplink() {
    if [ ! -e "$state/uplink" ]; then
        touch "$state/uplink"
        say "this host forwards and masquerades the packets of $net, until images/lab.sh down"
    fi
    add_host_address
    rules insert_rule
    if [ "$(</proc/sys/net/ipv4/ip_forward)" = 0 ]; then
        iptables -w -C "${no_transit[@]}" 2>/dev/null || iptables -w -A "${no_transit[@]}"
        echo 1 >/proc/sys/net/ipv4/ip_forward
    fi
}

close_uplink() {
    [ -e "$state/uplink" ] || return 0
    rules delete_rule
    if iptables -w -C "${no_transit[@]}" 2>/dev/null; then
        # With grep -q, iptables would fail with SIGPIPE.
        if iptables -w -t nat -S | grep -- '-j MASQUERADE' >/dev/null; then
            warn "net.ipv4.ip_forward stays 1, since another program masquerades now; when that has ended: sysctl -w net.ipv4.ip_forward=0"
        else
            echo 0 >/proc/sys/net/ipv4/ip_forward
        fi
        delete_rule filter "${no_transit[@]}"
    fi
    rm "$state/uplink"
}
