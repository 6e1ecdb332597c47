# Finds the name servers for the nodes of both labs, and for their pods. The caller defines `fail`.
# shellcheck shell=bash

# `routable_servers FILE` prints those name servers of a resolv.conf that a node can reach. Nodes have only IPv4.
routable_servers() { awk '$1 == "nameserver" && $2 ~ /^[0-9.]+$/ && $2 !~ /^(127|0)\./ { print $2 }' "$1" 2>/dev/null || true; }

# Prints those of LAB_DNS, or else of this host, one per line. systemd-resolved and NetworkManager list the servers
# behind their local ones in /run.
name_servers() {
    local file server servers=${LAB_DNS:-}
    for file in /etc/resolv.conf /run/systemd/resolve/resolv.conf /run/NetworkManager/no-stub-resolv.conf; do
        [ -n "$servers" ] || servers=$(routable_servers "$file")
    done
    for server in $servers; do
        [[ $server =~ ^([0-9]{1,3}\.){3}[0-9]{1,3}$ ]] || fail "unable to use LAB_DNS: '$server' is not an IPv4 address; correct it"
        echo "$server"
    done
}
