# The home and the rented server of the guides: their Debian, their network, and the steps that connect them. It needs
# $repo.
# shellcheck shell=bash disable=SC2154

# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/network.sh
. "$repo/tests/kit/network.sh"
# shellcheck source=tests/kit/debian.sh
. "$repo/tests/kit/debian.sh"
# shellcheck source=tests/kit/page.sh
. "$repo/tests/kit/page.sh"
# shellcheck source=tests/node/hosts.sh
. "$repo/tests/node/hosts.sh"

# The user `me` may use sudo, and log in as root on every host. The programs and services are those of the package.
prepare_root() {
    local service
    if [ ! -e "$root/root/.ssh/authorized_keys" ]; then
        # The package recommends ca-certificates, and the hosts reach no mirror.
        debian_root "$root" ca-certificates systemd openssh-server sudo iproute2 wireguard-tools wireguard-go || return
        # shellcheck disable=SC2016 # the inner shell expands it
        in_debian "$root" sh -ec '
            useradd -m me; echo "me ALL=(ALL) NOPASSWD: ALL" >/etc/sudoers.d/me
            runuser -u me -- ssh-keygen -q -t ed25519 -N "" -f /home/me/.ssh/id_ed25519
            echo "* $(cat /etc/ssh/ssh_host_ed25519_key.pub)" >/etc/ssh/ssh_known_hosts
            : >/etc/machine-id; : >/etc/resolv.conf; : >/etc/tmpfiles.d/systemd-nologin.conf
            install -D /home/me/.ssh/id_ed25519.pub /root/.ssh/authorized_keys' || return
    fi
    for service in "$repo"/images/debian/clusteros-node.*.service; do
        cp "$service" "$root/lib/systemd/system/${service#"$repo/images/debian/clusteros-node."}" || return
    done
    install "$LAB_BIN"/{node-agent,gossipd} "$root/usr/bin/"
}

# `enter_namespaces ARGUMENT PREPARE` runs the function PREPARE, and then the whole script again in new namespaces. It
# returns only in that second run, which it tells by the script's first ARGUMENT.
enter_namespaces() {
    [ "$1" != inside ] || return 0
    : "${LAB_BIN:?it must name the directory of the programs}"
    cgroup=$(findmnt -n -f -t cgroup2 -o TARGET)
    if ! { [ "$(id -u)" = 0 ] && [ -w "$cgroup" ] && [ -c /dev/net/tun ] && command -v debootstrap >/dev/null; }; then
        skip guides "they need root, debootstrap, /dev/net/tun and a writable mount of cgroup v2"
        summary
        exit
    fi

    scratch=$(mktemp -d /var/tmp/clusteros-guides-XXXXXX)
    export scratch root=${GUIDES_ROOT:-$scratch/root} cgroup=$cgroup/${scratch##*/}
    trap '[ ! -d "$cgroup" ] || within 10 find "$cgroup" -type d -delete; rm -rf --one-file-system "$scratch" "$checks"' EXIT

    CHECKS='*' check debian "$2"
    if [ "$failed" != 0 ]; then
        summary
        exit
    fi
    "${isolated[@]}" "$0" inside
    exit
}

# This namespace is the router between the home and the internet.
network() {
    mount -t tmpfs tmpfs /run || return
    echo 1 >/proc/sys/net/ipv4/ip_forward || return

    ip link add home up address 02:00:00:00:00:01 type bridge || return
    ip address add 192.168.1.1/24 dev home || return
    ip link add internet up address 02:00:00:00:00:02 type bridge || return
    ip address add 203.0.113.1/24 dev internet || return

    local iptables=iptables
    iptables -t nat -S || iptables='iptables-legacy'
    "$iptables" -t nat -A POSTROUTING -o internet -j MASQUERADE || return
    "$iptables" -A INPUT -i internet -j DROP || return
    "$iptables" -A FORWARD -i internet -m conntrack --ctstate NEW -j DROP
}

on_laptop() { on_host laptop runuser -u me -- env -C /home/me "$@"; }
# Runs `timeout ARGUMENT...` on the laptop, in a pseudo-terminal.
on_terminal() {
    on_laptop SHELL=/bin/bash TERM=xterm script -qec "$(printf '%q ' "$1" --foreground "${@:2}")" /dev/null
}

reaches() {
    within "$generous" on_laptop ssh -o ConnectTimeout=5 "root@$1.mesh" true || because "the laptop does not reach $1"
}

# `has_nodes NAME COUNT` succeeds if that host sees COUNT healthy nodes.
has_nodes() { [ "$(on_host "$1" node-agent nodes | grep -c '^[a-z0-9]* *healthy ')" = "$2" ]; }

# `next_guide NAME HEADING` goes on to that section, unless the current one has commands left.
next_guide() { nothing_remains && read_guide "$@"; }

# `form_cluster RUNNER...` follows the numbered steps of the guide for a rented server. RUNNER enters the server.
form_cluster() {
    follow NODE_BOOTSTRAP "$@" || return
    follow NODE_ADVERTISE "$@" || return
    follow 'systemctl restart' "$@" || return
    follow 'node-agent invite' "$@" || return
    follow 'for pc in' on_laptop || return
    follow_until_it_works 'node-agent nodes' on_laptop
}

# Follows the laptop's guide.
admit_laptop() {
    next_guide guests 'Add a laptop' || return
    not_run 'guest add' 'it only names the command' || return
    follow 'wg genkey' on_laptop || return
    follow 'wg-quick up' on_laptop || return
    follow 'systemctl enable' on_laptop || return
    follow 'guest hosts' on_laptop || return
    reaches pc1 || return
    follow_until_it_works 'guest list' on_laptop
}
