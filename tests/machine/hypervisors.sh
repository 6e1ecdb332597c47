#!/usr/bin/env bash
# Boots the image with Debian's full kernel on the default hardware of Proxmox, libvirt and VirtualBox, as far as QEMU
# has it: SeaBIOS, and no source of entropy. Only a NoCloud volume configures each machine, and the test logs in by SSH.
#
#   tests/machine/hypervisors.sh [CHECK...]  LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

export APPLIANCE_KERNEL=linux-image-amd64
# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
# shellcheck source=tests/machine/guest-agent.sh
. "$repo/tests/machine/guest-agent.sh"
say() { echo "$*"; }
fail() { echo "$*" && exit 1; }
# shellcheck source=images/lib/host.sh
. "$repo/images/lib/host.sh"
namespace=
mac=52:54:00:00:00:01
cluster="cluster: {auth_key: $(head -c 32 /dev/urandom | base64)}"

prepare() {
    local name
    (install_packages qemu-system-x86_64:qemu-system-x86 genisoimage:genisoimage socat:socat jq:jq ip:iproute2) || return
    first || return
    for name in first second; do
        dropbearkey -t ed25519 -f "$run/$name" | grep '^ssh-' >"$run/$name.public" || return
    done
    mkdir "$run"/{node1,files}
    # This process holds the network namespace of the machines and of the SSH client.
    hold_network namespace
}

# `boot ADDRESS NIC OPTION...` boots $run/disk, which the options attach as the drive `disk`. They may attach $run/volume
# as the drive `volume`. The machine must be healthy, and let the key $login in at ADDRESS.
boot() {
    local volume=()
    if [[ $* == *-cd,drive=volume* ]]; then
        volume=(-drive "if=none,id=volume,format=raw,file=$run/volume,media=cdrom")
    elif [[ $* == *drive=volume* ]]; then
        volume=(-drive "if=none,id=volume,format=raw,file=$run/volume")
    fi

    if [ -n "${qemu:-}" ]; then
        end_jobs "$qemu"
    fi
    : >"$run/node1/console.log"
    nsenter -t "$namespace" -n "$repo/images/appliance/qemu" amd64 -m 1024 -device VGA \
        -serial "file:$run/node1/console.log" -drive "if=none,id=disk,format=raw,file=$run/disk" "${volume[@]}" \
        -netdev "user,id=wire,restrict=on,hostfwd=tcp:127.0.0.1:2222-$1:22" -device "$2,netdev=wire,mac=$mac,romfile=" "${@:3}" &
    qemu=$!
    within "$generous" shows ' is healthy' ||
        because "it does not come up: $(tail -n 20 "$run/node1/console.log")" || return
    within "$generous" inside true || because "the key '$login' has no login" || return
    inside dmesg | grep -E 'crng init done|Run /init'
}
inside() {
    HOME=$run nsenter -t "$namespace" -n dbclient -y -y -i "$run/$login" -p 2222 root@127.0.0.1 "${*@Q}" </dev/null 2>"$run/ssh.log"
}
# `prints_exactly EXPECTED COMMAND...` checks the output of a command on the machine.
prints_exactly() { [ "$(inside "${@:2}")" = "$1" ] || because "'${*:2}' does not print $1, but: $(inside "${@:2}")"; }

# Replaces the disk by a new copy of the image, and removes the files of the volume.
fresh() {
    cp --sparse=always "$run/image" "$run/disk.new" || return
    mv "$run/disk.new" "$run/disk" || return
    rm -f "$run"/files/*
}

# `iso LABEL` makes $run/volume an ISO image of $run/files.
iso() {
    rm -f "$run/volume" &&
        genisoimage -quiet -iso-level 3 -J -R -V "$1" -o "$run/volume" "$run/files"
}

fat() {
    rm -f "$run/volume" || return
    mformat -C -i "$run/volume" -v CIDATA -T 4096 :: || return
    mcopy -i "$run/volume" "$run"/files/* ::
}

# `proxmox_volume NAME ADDRESS` writes the files of Proxmox's Cloudinit.pm, with node.yaml as vendor data.
proxmox_volume() {
    printf '%s\n' '#cloud-config' "hostname: $1" 'manage_etc_hosts: true' "fqdn: $1.lan" 'ssh_authorized_keys:' \
        "  - $(<"$run/$login.public")" chpasswd: '  expire: False' users: '  - default' 'package_upgrade: true' >"$run/files/user-data"
    printf '%s\n' 'version: 1' config: '    - type: physical' '      name: eth0' "      mac_address: '$mac'" '      subnets:' \
        '      - type: static' "        address: '$2'" "        netmask: '255.255.255.0'" "        gateway: '10.0.2.2'" \
        '    - type: nameserver' '      address:' "      - '10.0.2.3'" '      search:' "      - 'lan'" >"$run/files/network-config"
    echo "instance-id: $1" >"$run/files/meta-data"
    echo "$cluster" >"$run/files/vendor-data"
    iso cidata
}
proxmox() {
    login=first
    fresh || return
    proxmox_volume pve1 10.0.2.20 || return
    # shellcheck disable=SC2086 # several options
    boot 10.0.2.20 virtio-net-pci -machine pc -cpu kvm64 $agent_devices \
        -device virtio-scsi-pci -device scsi-hd,drive=disk,bootindex=1 -device ide-cd,drive=volume,bus=ide.1 || return
    prints_exactly pve1 hostname || return
    prints_exactly 'nameserver 10.0.2.3' grep nameserver /etc/resolv.conf || return
    inside node-agent config || return
    ! shows 'cidata on' || because "the volume causes a warning: $(grep -a 'cidata on' "$run/node1/console.log")"
}
guest_agent() {
    # A new client's request may reach the agent before the notice that the client has connected, so this repeats it.
    for _ in {1..100}; do
        ask_guest_agent ping '.return == {}' || return
    done
    agent_answers 10.0.2.20 || return
    agent_freezes
}
# PID 1 works during a freeze that the host never ends, and logd loses no line.
forgotten_freeze() {
    local before
    before=$(inside pidof logd) &&
        freeze &&
        inside sh -c 'echo during the freeze >/dev/kmsg' &&
        inside initctl restart screen --wait &&
        inside test ! -e /run/written || because "PID 1 waits for the thaw" || return
    is_thawed || return
    ask_guest_agent fsfreeze-thaw '.error.desc | contains("has ended")' || return
    prints_exactly "$before" pidof logd || return
    within "$generous" inside grep -q 'during the freeze' /var/log/cluster-os/kernel-events.log || return
    inside node-agent status --check
}
killed_agent() {
    local pid
    pid=$(inside systemctl show --property MainPID guest-agent) || return
    freeze || return
    inside kill -KILL "${pid#*=}" || return
    is_thawed || return
    ask_guest_agent ping '.return == {}'
}
agent_shutdown() {
    inside node-agent info | grep '^node id' >"$run/before" || return
    freeze || return
    ask_guest_agent shutdown || return
    within "$generous" shows 'Power down' &&
        shows 'gossip is down' ||
        because "it does not shut down in order" || return
    wait "$qemu"
}
# The hardware is the default of `qm create`.
changed_volume() {
    login=second
    proxmox_volume pve2 10.0.2.21 || return
    boot 10.0.2.21 e1000 -machine pc -cpu kvm64 -device lsi53c895a \
        -device scsi-hd,drive=disk,bootindex=1 -device scsi-cd,drive=volume || return
    prints_exactly pve2 hostname || return
    inside node-agent info | grep -Ff "$run/before" || return
    ! login=first inside true || because "the key that the volume no longer has still works" || return
    [[ $(inside initctl status guest-agent) == *skipped* ]] || because "the agent runs without its port"
}

# Writes a node.yaml as the user data, with the cluster key and the SSH key $login.
write_user_data() {
    printf '%s\nlogin: {ssh_authorized_keys: [%s]}\n' "$cluster" "$(<"$run/$login.public")" >"$run/files/user-data"
}

libvirt() {
    login=first
    fresh || return
    write_user_data || return
    echo 'local-hostname: virt1' >"$run/files/meta-data" || return
    iso CIDATA || return
    boot 10.0.2.15 e1000e -machine q35 -cpu qemu64 -device virtio-blk-pci,drive=disk,bootindex=1 \
        -device ide-cd,drive=volume,bus=ide.0 || return
    prints_exactly virt1 hostname
}
virtualbox() {
    login=first
    fresh || return
    write_user_data || return
    printf 'version: 2\nethernets:\n  enp0s3: {addresses: [10.0.2.22/24]}\n' >"$run/files/network-config" || return
    fat || return
    boot 10.0.2.22 e1000 -machine pc -cpu core2duo -device ahci,id=sata -device ide-cd,bus=ide.1 \
        -device ide-hd,drive=disk,bus=sata.0,bootindex=1 -device ide-hd,drive=volume,bus=sata.1
}
# Boots the same disk as a physical PC, with a stranger's volume in place of its own.
strange_volume() {
    inside sync || return
    login=second write_user_data || return
    fat || return
    boot 10.0.2.22 rtl8139 -machine q35 -cpu qemu64,-hypervisor \
        -device ide-hd,drive=disk,bus=ide.0,bootindex=1 -device ide-hd,drive=volume,bus=ide.1 || return
    ! login=second inside true || because "the stranger has a login" || return
    status_has 'this machine is configured already' || because "the status is: $(inside node-agent status)"
}
drivers() {
    # shellcheck disable=SC2016 # the guest's shell expands it
    prints_exactly '' sh -c 'grep -E "^(bnx2x?|rtl_nic)/" /usr/share/doc/firmware | while read -r file package; do
        test -s "/lib/firmware/$file" -a -s "/usr/share/doc/$package/copyright" || echo "$file"; done' || return
    inside test -d /lib/firmware/bnx2 -a -d /lib/firmware/bnx2x -a -d /lib/firmware/rtl_nic || return
    # shellcheck disable=SC2016 # the guest's shell expands it
    inside sh -c 'for name in exfat cdc-acm cp210x ch341 ftdi_sio; do modprobe "$name" || exit; done'
}

[ $# != 0 ] ||
    set -- proxmox guest_agent forgotten_freeze killed_agent agent_shutdown changed_volume libvirt virtualbox drivers strange_volume
check disk prepare
for name; do step "${name//_/-}" "$name"; done
summary
