#!/usr/bin/env bash
# Changes node.yaml and units.d of a running machine, in QEMU with UEFI firmware: trials that are confirmed, time out or
# meet a reboot. The machine then boots with a bad file, and must use the last good one. Last, a stick repairs it.
#
#   tests/machine/config.sh            LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
# shellcheck source=tests/machine/shell.sh
. "$repo/tests/machine/shell.sh"
# shellcheck source=tests/kit/page.sh
. "$repo/tests/kit/page.sh"

# `dbclient_at ADDRESS COMMAND...` runs COMMAND on the machine over SSH.
dbclient_at() {
    local pid
    read -r pid _ <"$run/node0/pid"
    # setsid detaches dbclient from the terminal, on which it would ask for a password.
    setsid timeout 200 nsenter -t "$pid" -n dbclient -y -y -i "$run/key" "root@$1" "${@:2}" 2>&1
}
accepts_dbclient() { dbclient_at "${1:-10.99.0.1}" true </dev/null; }
pids() { inside systemctl show --property MainPID "$@"; }
# `node_yaml_with [LINE...]` prints a node.yaml with the cluster's key, or with $key, and these lines.
node_yaml_with() {
    printf '%s\n' "cluster: {auth_key: ${key:-$(<"$run/disks/cluster.key")}}" 'discovery: {lan: true, node_name: node1}' "$@"
}

# `apply_node_yaml [LINE...]` applies that file. A trial outlasts the test, unless $seconds is set.
apply_node_yaml() {
    inside sh -c "echo $(node_yaml_with "$@" | base64 -w 0) | base64 -d | node-agent config apply - --timeout ${seconds:-3600} 2>&1"
}
# `with_config_mounted SCRIPT` runs SCRIPT while the partition is mounted on /mnt, as its owner does it.
with_config_mounted() {
    inside sh -c "mount -t vfat /dev/config /mnt && { $1; } 2>&1; ended=\$?; umount /mnt && exit \$ended"
}

stored() { with_config_mounted 'cat /mnt/node.yaml'; }

# Attaches a second disk, whose partition config has a repair file with another key.
strangers_disk() {
    local disk=$run/disks/node1.second
    mkdir -p "$run/disks" || return
    truncate -s 8M "$disk" || return
    sfdisk -q "$disk" <<<$'label: gpt\nsize=1M\nsize=4M, name=config' || return
    mformat -i "$disk@@2M" -T 8192 :: || return
    key=$(openssl rand -base64 32) node_yaml_with | mcopy -i "$disk@@2M" - ::repair-node1.yaml
}
start() {
    mkfifo "$run"/monitor.{in,out} || return
    login="login: {ssh_authorized_keys: [\"$(dropbearkey -t ed25519 -f "$run/key" | grep '^ssh-' | cut -d ' ' -f 1,2) PC\\user\"]}"
    strangers_disk || return
    APPLIANCE_QEMU="-monitor pipe:$run/monitor -device pcie-root-port,id=spare" appliance 1 || return
    inside node-agent info >"$run/before"
}

build_refuses() {
    local said
    printf 'cluster:\n\tauth_key: x\n' >"$run/tab.yaml"
    ! said=$(build bad 0 '' "$run/tab.yaml" 2>&1) || because "it builds an image" || return
    has "$said" 'line 2: cluster: the line is indented with a tab'
}

harmless() {
    local before
    before=$(pids gossip node-agent dhcp) || return
    has "$(apply_node_yaml $'network:\n\tmtu: 1400')" 'line 4: network: the line is indented with a tab' 'nothing was changed' || return
    has "$(apply_node_yaml '# a comment' 'roles: {k3s: true}')" '+ roles.k3s: true' 'only after a reboot' 'stored, and applied' || return
    has "$(inside env 'EDITOR=sed -i /^roles/d' node-agent config edit)" '- roles.k3s: true' 'stored, and applied' || return
    [ "$(stored)" = "$(node_yaml_with '# a comment')" ] || because "the partition has: $(stored)" || return
    [ "$(pids gossip node-agent dhcp)" = "$before" ] || because "a unit has restarted"
}

confirmed() {
    local before
    before=$(pids gossip dhcp) || return
    has "$(apply_node_yaml "$login" 'firewall: {allow: [22]}')" 'PC\user' 'SSH starts' 'restart: node-agent' 'applied, on trial' || return
    within "$generous" accepts_dbclient || because "no SSH: $(inside initctl status ssh)" || return
    within "$generous" status_has 'open ports: 22, ' &&
        status_has 'is on trial' ||
        because "$(inside node-agent status)" || return
    [[ $(stored) != *login* ]] || because "the change is stored before it is confirmed" || return
    has "$(dbclient_at 10.99.0.1 node-agent config confirm </dev/null)" 'confirmed, and stored' || return
    has "$(stored)" "$login" || return
    [ "$(pids gossip dhcp)" = "$before" ] || because "a unit has restarted without need"
}

# OpenSSH before 9.0 copies as with -O. From 10.1 on it warns unless the key exchange is post-quantum.
openssh() {
    dropbearconvert dropbear openssh "$run/key" "$run/openssh-key" || return
    chmod 600 "$run/openssh-key" || return
    (as_router scp -O -B -F none -i "$run/openssh-key" -o IdentityAgent=none -o UserKnownHostsFile=/dev/null \
        -o StrictHostKeyChecking=no -o KexAlgorithms=sntrup761x25519-sha512@openssh.com "$repo/LICENSE" root@10.99.0.1:/tmp/) || return
    has "$(inside sha256sum /tmp/LICENSE)" "$(sha256sum <"$repo/LICENSE" | cut -c -64)"
}

# The connection that closes the port of SSH stays open, and must not confirm the change.
old_login() {
    local said
    said=$(node_yaml_with "$login" 'firewall: {allow: [80]}' |
        dbclient_at 10.99.0.1 'node-agent config apply - --timeout 3600; node-agent config confirm' 2>&1) || true
    has "$said" 'firewall.allow lacks 22' 'applied, on trial' 'this SSH connection is older than the change' || return
    has "$(apply_node_yaml "$login" 'firewall: {allow: [22]}')" 'stored, and applied' || return
    within "$generous" accepts_dbclient
}

has_only_address() { [ "$(inside ip -4 -o address show dev eth0 | awk '{ print $4 }')" = "$1" ]; }
# The change stops SSH, which kills the command that has asked for it.
timed_out() {
    local lines=('firewall: {allow: [22]}' 'network: {address: 10.99.0.77/24}')
    apply_node_yaml "$login" "${lines[@]}" &&
        within "$generous" has_only_address 10.99.0.77/24 &&
        within "$generous" accepts_dbclient 10.99.0.77 ||
        because "the new address is not in force: $(inside ip address)" || return
    node_yaml_with "${lines[@]}" | dbclient_at 10.99.0.77 node-agent config apply - --timeout 10 &
    within "$generous" status_has 'was rolled back' &&
        within "$generous" has_only_address 10.99.0.1/24 &&
        within "$generous" accepts_dbclient ||
        because "it is not rolled back: $(inside initctl logs -n 9 node-yaml) $(inside ip address)" || return
    has "$(inside sh -c 'node-agent config confirm 2>&1')" 'it has timed out'
}

has_other_key() { is_node1_healthy && ! same_node; }
another_key() {
    local said other
    other=$(openssl rand -base64 32) || return
    said=$(key=$other apply_node_yaml "$login" 'firewall: {allow: [22]}') || return
    [[ $said != *"$other"* ]] || because "the key is shown" || return
    has "$said" '+ cluster.auth_key: (not shown)' 'applied, on trial' || return
    within "$generous" has_other_key || because "the key is not in force: $(inside initctl status)" || return
    has "$(apply_node_yaml "$login" 'firewall: {allow: [22]}')" 'stored, and applied' || return
    within "$generous" same_node || return
    within "$generous" is_node1_healthy
}

units() {
    with_config_mounted "printf '[unit.web]\\nexec = [\"sleep\", \"1d\"]\\n' >/mnt/units.d/web.toml" &&
        inside initctl reload &&
        within "$generous" inside initctl status web || because "the unit does not run" || return
    with_config_mounted 'echo [unit.bad >/mnt/units.d/bad.toml' || return
    has "$(inside sh -c 'initctl reload 2>&1; echo "exit $?"')" bad.toml:1 'exit 78' || return
    status_has 'is left out' || return
    finds 'is left out' || return
    with_config_mounted 'rm /mnt/units.d/bad.toml /mnt/units.d/web.toml && initctl reload' || return
    ! inside initctl status web || because "the unit stays" || return
    ! status_has 'is left out' || because "the problem stays"
}

repair() {
    local before
    before=$(stored) || return
    cp --sparse=always "$run/image" "$run/stick" || return
    node_yaml_with "$login" '# repaired' | mcopy -i "$run/stick@@513M" - ::repair-node1.yaml ||
        return
    monitor "drive_add 0 if=none,id=stick,format=raw,file=$run/stick" 'device_add virtio-blk-pci,drive=stick,bus=spare'
    within "$generous" status_has 'has replaced node.yaml' || because "no repair: $(inside node-agent status)" || return
    has "$(stored)" '# repaired' || return
    has "$(mdir -b -i "$run/stick@@513M" ::)" used-repair-node1.yaml || return

    read_guide reference/recovery 'A repair from a stick'
    take before-repair.yaml || return
    [ "$(inside sh -ec "$typed")" = "$before" ] || because "$place does not print the former node.yaml"
}

# The machine loses its power during a trial that has no login, and in the middle of a store whose file has a tab.
last_good() {
    local said
    said=$(with_config_mounted "printf 'network:\\n\\tntp: 192.168.1.1\\n' >>/mnt/node.yaml; node-agent config; echo \"exit \$?\"")
    has "$said" 'node.yaml on the partition config: line 6: network: the line is indented with a tab' 'exit 78' || return

    has "$(apply_node_yaml)" 'SSH stops' 'applied, on trial' || return
    # Fakes an interrupted store: store.tmp has the file and its checksum, and node.yaml is empty.
    with_config_mounted 'cd /mnt && { cat node.yaml; sha256sum <node.yaml | cut -c -64 | xxd -r -p; } >store.tmp; : >node.yaml; cd /' || return

    # The command runs in the background, since the shell of a machine that reboots never answers.
    inside sh -c 'echo b >/proc/sysrq-trigger &' || true
    within "$generous" has_started 2 &&
        within "$generous" accepts_dbclient ||
        because "there is no SSH after the reboot" || return
    within "$generous" status_has 'node id' || return
    same_node || return

    has "$(inside node-agent status)" 'has a mistake: line 6: network: ' 'the last good file is used' \
        'not confirmed before the reboot' 'its auth_key is not that of this machine' || return

    has "$(inside env "EDITOR=sed -i /^network/,\$d" node-agent config edit)" 'stored, and applied' || return
    within "$generous" is_node1_healthy
}

# `has_virtual_ip ADDRESS` succeeds if the stored node.yaml ends with the owner's line, and has no other virtual_ip.
has_virtual_ip() {
    [ "$(stored | tail -n 1)" = "virtual_ip: $1 # reserved" ] &&
        [ "$(stored | grep -c '^ *virtual_ip:')" = 1 ]
}

virtual_ip() {
    inside sh -c '{ cat /etc/cluster-os/node.yaml; echo "virtual_ip: 10.99.0.50 # reserved"; } | node-agent config apply -' &&
        has_virtual_ip 10.99.0.50 || because "the command has stored: $(stored)" || return
    with_config_mounted 'sed -i s/10.99.0.50/10.99.0.51/ /mnt/node.yaml' || return
    inside sh -c 'echo b >/proc/sysrq-trigger &' || true
    within "$generous" has_started 3 || return
    within "$generous" is_node1_healthy || return
    has_virtual_ip 10.99.0.51 || because "the boot has left: $(stored)"
}

check disk first
step start start
if [ "$failed" = 0 ]; then
    check the-build-refuses-a-bad-file build_refuses
    check a-harmless-change-is-stored harmless
    check a-trial-is-confirmed confirmed
    check openssh-copies-a-file openssh
    check an-old-login-does-not-confirm old_login
    check a-trial-times-out timed_out
    check another-key-and-back another_key
    check reload-reads-the-partition units
    check a-boot-uses-the-last-good-file last_good
    check an-edit-in-etc-gets-a-warning warns_of_edits
    check ssh-copy-id-lasts copies_key
    check the-virtual-ip-stays-where-it-is-written virtual_ip
    # This check comes last, because with the new device the firmware would try the network first at a reboot.
    check a-stick-repairs repair
fi
summary
