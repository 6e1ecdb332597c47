# Nodes with a real mesh for the tests of copies: each has a network namespace, a small disk, and its three daemons. They
# are set up for k3s, which is not installed. A test sources this file.
# shellcheck shell=bash disable=SC2034,SC2154

# shellcheck source=tests/backup/node.sh
. "$(dirname "${BASH_SOURCE[0]}")/node.sh"
mount -t tmpfs none /run && ip link add lan up type bridge || exit 70

# `at K COMMAND...` runs node-agent on node K.
at() { ip netns exec "n$1" node-agent --root "$work/n$1" "${@:2}" </dev/null; }
# `claim K NAME` prints the directory of that claim on node K.
claim() { echo "$work/n$1/var/lib/rancher/k3s/storage/pvc-1_default_$2"; }
id_of() { at "$1" info | awk '$1 $2 == "nodeid" { print $3 }'; }
address_of() { jq -r .self.address "n$1/run/cluster-os/peers.json"; }
# `shelf K SOURCE` prints the directory in which node K holds the copy of node SOURCE.
shelf() { echo "$work/n$1/var/lib/rancher/copies/$(id_of "$2")"; }
holder_of() { at "$1" backup status --json | jq -er '.copy.node | ltrimstr("n")'; }
used_percent() { df --output=pcent "n$1" | tr -dc 0-9; }
says_in_status() { has_finding "$2" at "$1" backup status --json; }

# `add_node K SIZE [LINE...]` creates a node with a disk of that size. The lines are added to its node.yaml.
add_node() {
    add_host "n$1" lan "10.0.0.$1" || return
    mount_disk "n$1" "$2" || return
    mkdir -p "n$1"/{etc/cluster-os,var/kept/data,run} || return
    mount_disk "n$1/run" || return
    ln -s var/kept/data "n$1/data" || return
    printf '%s\n' "cluster: {auth_key: $key}" "networking: {interface: wg$1, hosts: false}" 'roles: {k3s: true}' \
        "discovery: {node_name: n$1, advertise: 10.0.0.$1, bootstrap_peers: [10.0.0.1, 10.0.0.2, 10.0.0.3]}" \
        "${@:3}" >"n$1/etc/cluster-os/node.yaml"
}

# `power_on K [DIRECTORY]` starts the node, with the programs of that directory.
power_on() {
    local PATH=${2:+$2:}$PATH
    rm -rf "n$1"/run/* || return
    at "$1" init || return
    (at "$1" wg0 >>"n$1.log" 2>&1 &)
    within "$generous" ip -n "n$1" link show "wg$1" >/dev/null 2>&1 || return
    (ip netns exec "n$1" gossipd "-config-file=$work/n$1/run/cluster-os/serf.json" -keep-joining >>"n$1.log" 2>&1 &)
    (at "$1" start >>"n$1.log" 2>&1 &)
}

is_off() { ! ip netns pids "n$1" | xargs kill -9 2>/dev/null; }
cut_power() {
    within "$generous" is_off "$1" || return
    ip -n "n$1" link delete "wg$1" 2>/dev/null || true
}

is_listening() { ip netns exec "n$1" ss -Hltn 'sport = :7124' | grep -q .; }
# `reaches K OTHER` succeeds if node K has a tunnel to a living OTHER.
reaches() {
    jq -e --arg name "n$2" 'any(.peers[]; .name == $name and .verified and .status == "alive")' "n$1/run/cluster-os/peers.json" &&
        ip netns exec "n$1" ping -c 1 -W 2 "$(address_of "$2")"
} >/dev/null 2>&1
misses() { ! jq -e --arg name "n$2" 'any(.peers[]; .name == $name and .status == "alive")' "n$1/run/cluster-os/peers.json" >/dev/null; }

# `await_mesh K...` waits until these nodes reach each other.
await_mesh() {
    local one other
    for one; do
        for other; do
            [ "$one" = "$other" ] || within "$generous" reaches "$one" "$other" || return
        done
    done
}

# `start_nodes K...` starts them, and waits for their stores.
start_nodes() {
    local k
    for k; do power_on "$k" || return; done
    await_mesh "$@" || return
    for k; do within "$generous" is_listening "$k" || return; done
}

remove_nodes() {
    local k
    for k in $(ip netns list | sed 's/^n//; s/ .*//'); do
        cut_power "$k" || return
        remove_host "n$k" || return
        umount -lR "n$k" || return
    done
    rm -f n?.log
}

# `fill K PERCENT` adds a file of the node's own, until its disk is so full.
fill() {
    local bytes
    bytes=$(df -B 1 --output=size,used "n$1" | awk -v percent="$2" 'NR == 2 { printf "%d", $1 * percent / 100 - $2 }')
    [ "$bytes" -le 0 ] || head -c "$bytes" /dev/zero >>"n$1/ballast"
}

# `fetch K SOURCE CLAIM [OPTION...]` restores a claim of node SOURCE on node K, and prints its file.
fetch() {
    rm -rf fetched && mkdir fetched || return
    at "$1" restore --volume "default/$3" --from "n$2" --to "$work/fetched" "${@:4}" >&2 || return
    cat fetched/pvc-*/file
}
