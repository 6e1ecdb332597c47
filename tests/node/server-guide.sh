#!/usr/bin/env bash
# Follows the guides for a rented server and the laptop, with the Debian package on a server in QEMU. That server has
# Debian's kernel, systemd, systemd-networkd and ufw. The PCs and the laptop are those of cluster-guide.sh.
#
#   LAB_BIN=DIR tests/node/server-guide.sh     DIR holds the built programs
#   GUIDES_ROOT=DIR ...                     keep the root file systems in DIR and DIR-server, and reuse them in later runs
set -uo pipefail
umask 022

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/node/home.sh
. "$repo/tests/node/home.sh"

if [ "$(uname -m)" != x86_64 ] || ! command -v qemu-system-x86_64 >/dev/null; then
    skip server "it needs QEMU on amd64"
    summary
    exit
fi

# The server's disk has none of our files, except for the package in root's home.
prepare_server() {
    local server=$root-server
    prepare_root || return
    "$repo/images/release" --draft || return
    if [ ! -e "$server/etc/systemd/network/card.network" ]; then
        rm -rf --one-file-system "$server"
        debian_root "$server" systemd-sysv dbus udev openssh-server iproute2 ufw nftables tiny-initramfs linux-image-cloud-amd64 || return
        # shellcheck disable=SC2016 # the inner shell expands it
        in_debian "$server" sh -ec '
                systemctl enable systemd-networkd; apt-get clean; rm -r /var/lib/apt/lists/*; : >/etc/resolv.conf
                echo server >/etc/hostname; echo "127.0.0.1 localhost server" >/etc/hosts
                mktirfs -o /boot/initrd -m no -M no --include-modules=virtio_pci,virtio_blk "$(ls /lib/modules)"' || return
        printf '%s\n' '[Match]' 'Name=en*' '[Network]' Address=203.0.113.7/24 Gateway=203.0.113.1 \
            >"$server/etc/systemd/network/card.network" || return
    fi
    cp -a "$root"/etc/ssh/ssh_host_* "$server/etc/ssh/" || return
    cp -a "$root/root/.ssh" "$repo"/target/release-draft/clusteros-node_*.deb "$server/root/" || return
    mke2fs -q -t ext4 -d "$server" "$scratch/server.img" 3G
}
enter_namespaces "${1:-}" prepare_server

on_server() { on_laptop ssh -o ConnectTimeout=60 root@203.0.113.7 "${@@Q}"; }
boot_id=
# Succeeds if the server answers with another boot id than $boot_id, and then stores the new one there.
has_new_boot() {
    local id
    if id=$(on_server cat /proc/sys/kernel/random/boot_id) && [ "$id" != "$boot_id" ]; then
        boot_id=$id
        return 0
    fi

    # Each login is expensive on an emulated machine.
    sleep 5
    return 1
}
# Waits for the end of the server's next boot. No service may fail.
await_server_boot() {
    within "$very_generous" has_new_boot || because "no boot: $(tail "$scratch/server.log")" || return
    on_server systemctl is-system-running --wait || because "a service has failed: $(on_server systemctl --failed)"
}

rent_server() {
    ip tuntap add to-server mode tap || return
    ip link set to-server up master internet || return
    # tests/kit/guest.sh explains norandmaps.
    "$repo/images/appliance/qemu" amd64 -m 768 -serial stdio -device virtio-rng-pci \
        -kernel "$root-server/vmlinuz" -initrd "$root-server/boot/initrd" \
        -append 'console=ttyS0 root=/dev/vda rw quiet norandmaps no_timer_check systemd.getty_auto=no' \
        -drive "file=$scratch/server.img,format=raw,if=virtio,cache=unsafe" \
        -nic tap,ifname=to-server,script=no,downscript=no,model=virtio-net-pci >"$scratch/server.log" 2>&1 </dev/null &
    echo $! >"$scratch/server.pid"
    boot pc1 home 192.168.1.10 || return
    boot pc2 home 192.168.1.11 || return
    boot laptop home 192.168.1.50 || return
    await_server_boot || return
    on_server sh -ec 'ufw allow 22/tcp; ufw --force enable'
}

follow_guides() {
    read_guide debian 'A home and a rented server' || return
    follow 'apt install' on_server || return
    (read_guide firewall && follow 'ufw allow clusteros-node' on_server) || return
    form_cluster on_server || return
    admit_laptop || return
    nothing_remains || return
    identity=$(on_server node-agent info) || return
    on_server grep -x DEVTYPE=wireguard /sys/class/net/wg0/uevent
}

works() {
    reaches server || return
    reaches pc1 || return
    reaches pc2 || return
    within "$generous" has_nodes pc1 3 || because "not all nodes are healthy: $(on_host pc1 node-agent nodes)" || return
    [ "$(on_server node-agent info)" = "$identity" ] || because "the server is another node"
}
survives() { on_server sh -ec "$1" && works; }
reboots() {
    on_server systemctl reboot || true
    await_server_boot || return
    works || return
    on_server sh -c 'ufw status | grep -x "Status: active"'
}

is_blocked() { ! on_laptop ssh -o ConnectTimeout=10 root@pc1.mesh true; }
advises() { is_blocked && [[ $(on_server node-agent status) == *"$1"* ]]; }
# This check also shows that the other checks have passed through ufw.
names_missing_rule() {
    local rule='allow in on wg0 out on wg0'
    on_server sh -c "ufw route delete $rule" &&
        is_blocked ||
        because "ufw does not filter the laptop's packets" || return
    within "$generous" advises "ufw route $rule" || because "no advice: $(on_server node-agent status)" || return
    on_server sh -c "ufw route $rule" || return
    reaches pc1
}

purges() {
    local left
    on_server sh -ec 'echo "192.0.2.5 nas" >>/etc/hosts; apt purge -y clusteros-node; ufw reload' || return
    left=$(on_server sh -c 'pidof gossipd node-agent; ip -o link | grep wg0; nft list tables | grep clusteros
        ip rule | grep -vE "lookup (local|main|default)$"; find /etc /run /var/lib -name "*cluster*os*"; cat /etc/hosts') || true
    [ "$left" = $'127.0.0.1 localhost server\n192.0.2.5 nas' ] || because "the purge leaves: $left"
}

step network network
step a-server-with-ufw rent_server
step the-guides follow_guides
step a-restart-of-ufw survives 'ufw disable; ufw --force enable'
step a-restart-of-networkd survives 'systemctl restart systemd-networkd'
step a-package-upgrade survives 'dpkg --install clusteros-node_*.deb'
step a-reboot reboots
step a-missing-rule-is-named names_missing_rule
step a-purge purges
power_off
summary
