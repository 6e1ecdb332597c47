#!/usr/bin/env bash
# Changes a Debian host from service files of its owner to the package, with the commands of CHANGELOG.md. It must
# stay the same node. It needs root and debootstrap.
#
#   LAB_BIN=DIR tests/node/own-services.sh     DIR holds the built programs
#   GUIDES_ROOT=DIR ...                        keep the Debian root file system in DIR, and reuse it in later runs
#   PACKAGES=DIR ...                           take the package from DIR, instead of making it with images/release
set -uo pipefail
umask 022

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/node/home.sh
. "$repo/tests/node/home.sh"

prepare() { prepare_root && { [ -n "${PACKAGES:-}" ] || "$repo/images/release" --draft; }; }
enter_namespaces "${1:-}" prepare

# The hosts share a read-only /usr with our files. pc gets a writable one without them, and the state of dpkg and apt.
remove_our_files() {
    cp -a "$root"/var/{cache,lib,log} "$scratch/pc/var/" || return
    on_host pc sh -ec '
        mkdir /run/upper /run/work
        mount -t overlay -o lowerdir=/usr,upperdir=/run/upper,workdir=/run/work overlay /usr
        mv /usr/bin/node-agent /usr/bin/gossipd /usr/local/bin/
        rm /lib/systemd/system/clusteros-*.service'
}

# `write_service NAME LINE...` takes the names that the page uses as placeholders.
write_service() {
    printf '%s\n' '[Install]' WantedBy=multi-user.target '[Service]' Type=notify "${@:2}" \
        >"$scratch/pc/etc/systemd/system/$1.service"
}

pc_connects() { within "$generous" seed_sees_pc || because "pc is not connected: $(on_host seed node-agent status)"; }
seed_sees_pc() { has_nodes seed 2 && on_host seed node-agent peers | grep '^pc .* connected$'; }
identity() { sha256sum "$scratch"/pc/{etc/cluster-os/node.yaml,var/lib/cluster-os/{identity.json,keyring}}; }

own_services() {
    local bin=/usr/local/bin
    boot seed home 192.168.1.10 || return
    boot pc home 192.168.1.11 || return
    remove_our_files || return
    on_host seed CLUSTER_AUTH_KEY="$(head -c 32 /dev/urandom | base64)" NODE_BOOTSTRAP=true node-agent init || return
    on_host seed systemctl start clusteros-node || return
    on_host seed node-agent invite | install -D -m 600 /dev/stdin "$scratch/pc/etc/cluster-os/node.yaml" || return

    write_service WG0 "ExecStartPre=$bin/node-agent init" "ExecStart=$bin/node-agent wg0" RemainAfterExit=yes \
        "ExecStop=$bin/node-agent wg0 --down"
    write_service GOSSIP "ExecStart=$bin/gossipd -config-file=/run/cluster-os/serf.json -keep-joining"
    write_service AGENT "ExecStart=$bin/node-agent start"
    on_host pc sh -ec 'systemctl daemon-reload; systemctl enable --now WG0; systemctl enable --now GOSSIP AGENT' || return
    pc_connects
}

change_to_the_package() {
    local before service
    before=$(identity) || return
    cp "${PACKAGES:-$repo/target/release-draft}"/clusteros-node_*.deb "$scratch/pc/root/" || return

    read_guide ../../CHANGELOG '0.1.0 - 2026-12-27'
    follow 'apt install' on_host pc || return
    on_host pc rm /etc/systemd/system/{GOSSIP,AGENT,WG0}.service /usr/local/bin/{node-agent,gossipd} || return

    pc_connects || return
    within "$generous" on_host pc node-agent status --check ||
        because "pc is not healthy: $(on_host pc node-agent status)" || return
    for service in clusteros-{wg0,gossip,node}; do
        on_host pc systemctl is-active "$service" || because "$service does not run" || return
    done
    on_host pc systemctl is-enabled clusteros-node || because "the next boot would not start the node" || return
    [ "$(identity)" = "$before" ] || because "pc has another identity, key or configuration"
}

CHECKS='*' check network network
CHECKS='*' check own-services own_services
check change-to-the-package change_to_the_package
power_off
summary
