#!/usr/bin/env bash
# Boots a machine from a simulated USB stick, in QEMU with UEFI firmware. It must use the address and the time server in
# node.yaml, and allow only the logins configured there. It is then installed on a disk, and must keep its identity when
# the stick is removed and the firmware is a BIOS.
#
#   tests/machine/install.sh           LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
# shellcheck source=tests/machine/time.sh
. "$repo/tests/machine/time.sh"

# Runs an NTP server whose clock is an hour ahead. The server starts only after the machine's first query has failed.
serve_time_late() {
    within "$generous" shows 'no time server answers yet: 10.99.0.254' || return
    set_server_ahead 3600 || return
    serve_time
}

# Checks a static address in a node.yaml that names no interface. DHCP would give the machine a different address.
static() {
    local said settings
    mkdir -p "$run/disks" || return
    truncate -s 3G "$run/disks/node1.second" || return
    # The second disk gets an unrelated file system, which `node-agent install` must not overwrite without --erase.
    mke2fs -q -F -t ext4 "$run/disks/node1.second" 100M || return
    serve_time_late &

    settings=$'network:\n  address: 10.99.0.77/24\n  gateway: 10.99.0.254\n  dns: 10.99.0.254\n  ntp: 10.99.0.254\n'
    settings+=$'firewall:\n  allow: [22]\nlogin:\n'
    dropbearkey -t ed25519 -f "$run/key" >"$run/key.pub" || return
    dropbearkey -t ed25519 -f "$run/other" || return
    settings+="  ssh_authorized_keys: $(grep '^ssh-' "$run/key.pub")"$'\n'
    settings+="  password_hash: $(openssl passwd -6 'a password')"

    APPLIANCE_CONFIG=$settings appliance 1 ||
        because "the node does not start" || return

    said=$(inside ip -4 -o address show scope global dev eth0)
    [[ $said == *" 10.99.0.77/24 "* && $said != *10.99.0.1/* ]] || because "its addresses are: $said" || return
    said=$(inside ip route show default)
    [[ $said == *"via 10.99.0.254 dev eth0"* ]] || because "its default route is: $said" || return
    said=$(inside cat /etc/resolv.conf)
    [ "$said" = "nameserver 10.99.0.254" ] || because "its name server is: $said" || return
    [ "$(inside hostname)" = node1 ] || because "its name is: $(inside hostname)" || return
    inside node-agent info >"$run/before"
}

# `dbclient_with_key KEY COMMAND...` runs COMMAND on the machine over SSH, with the private key KEY.
dbclient_with_key() {
    local pid key=$1
    shift
    read -r pid _ <"$run/node0/pid"
    # setsid detaches dbclient from the terminal, on which it would ask for a password.
    setsid nsenter -t "$pid" -n dbclient -y -y -i "$key" root@10.99.0.77 "$@" </dev/null
}
tells_name_by_ssh() { [ "$(dbclient_with_key "$run/key" hostname)" = node1 ]; }
login() {
    within "$generous" tells_name_by_ssh || because "no SSH with the key: $(inside initctl logs -n 5 ssh)" || return
    [[ $(inside node-agent status) == *'the mesh is closed; open ports: 22, gossip, WireGuard'* ]] ||
        because "the firewall is not loaded: $(inside node-agent status)" || return
    ! dbclient_with_key "$run/other" hostname || because "another key is accepted" || return
    types ''
    within "$generous" shows 'node1 login: ' || because "the console has no login" || return
    types root
    within "$generous" shows 'Password: ' &&
        types 'a password' &&
        within "$generous" shows '~ # ' ||
        because "the password is not accepted: $(tail -n 3 "$run/node1/console.log")" || return
    # shellcheck disable=SC2016 # the guest's shell expands it
    types 'echo "$(hostname) has $((6 * 7))"'
    within "$generous" shows 'node1 has 42' || because "no shell on the console: $(tail -n 3 "$run/node1/console.log")"
}

# `refuses_install ARGUMENT...` prints the refusal of `node-agent install`. It fails if the command succeeds.
refuses_install() {
    local said
    ! said=$(inside node-agent install "$@" 2>&1) || because "it takes ${1##*/}" || return
    echo "$said"
}
install() {
    local said
    said=$(inside node-agent install) || true
    echo "$said"
    grep -q '^/dev/vda .* this system$' <<<"$said" || because "the stick is not known: $said" || return
    grep -q '^/dev/vdb .*3.2 GB .* data (ext4)$' <<<"$said" || because "the disk is not known: $said" || return

    [[ $(refuses_install /dve/vdb) == *"/dve/vdb is not a disk"* ]] || because "it takes what is no disk" || return
    [[ $(refuses_install /dev/vda --erase) == *"runs from /dev/vda"* ]] || because "it takes the stick" || return
    [[ $(refuses_install /dev/vdb) == *"/dev/vdb has data (ext4)"*"--erase"* ]] ||
        because "it takes a disk with data" || return
    has_private_key "$run/disks/node1.img" || because "the test does not find the private key on the stick" || return

    # The command runs in the background, since the shell of a machine that reboots never answers.
    inside sh -c 'node-agent install /dev/vdb --erase >/run/said 2>&1 &'
    # The console is polled, not the shell: the firmware and the boot loader would read a shell command as key presses.
    within "$generous" has_started 2 || because "the machine does not start again: $(inside cat /run/said)" || return

    said=$(disk_below /var)
    [[ $said == vdb3 ]] || because "/var is $said" || return
    # The command fails until the agent has written its first report, but must name the stick then too.
    said=$(inside node-agent status) || true
    [[ $said == *"take the stick out"* ]] || because "it does not say that the stick is to go: $said" || return
    finds 'take the stick out' || return

    # An upgrade is refused, since the next boot would be from the stick again.
    said=$(inside node-agent upgrade /none 2>&1) || true
    [[ $said == *"; take /dev/vda out, "* ]] || because "it takes an upgrade: $said" || return

    within "$generous" same_node || return
    ! has_private_key "$run/disks/node1.img" || because "the stick still has the node's private key"
}

# Boots from the installed disk, without the stick. node.yaml now puts the address on a VLAN, and selects the interface
# by its MAC address.
alone() {
    local said vlan_config=$'network:\n  links:\n    52:54:00:99:00:01: {vlan: 20, address: 10.99.20.7/24}'
    appliance stop
    mv "$run/disks/node1.img" "$run/stick" || return
    mv "$run/disks/node1.second" "$run/disks/node1.img" || return

    # Two user errors are simulated: a unit table with CRLF line endings, and a newer node.yaml that a browser has saved
    # as `node (1).yaml`.
    printf '[unit.own]\r\nexec = ["sleep", "1d"]\r\n' |
        LC_ALL=C.UTF-8 mcopy -i "$run/disks/node1.img@@513M" - ::units.d/küche.toml || return
    touch -d tomorrow "$run/node (1).yaml" || return
    mcopy -m -i "$run/disks/node1.img@@513M" "$run/node (1).yaml" :: || return

    APPLIANCE_FIRMWARE=bios APPLIANCE_CONFIG=$vlan_config appliance 1 || because "the disk does not start" || return
    same_node || return
    said=$(inside node-agent status)
    [[ $said == *"node (1).yaml on the partition config is newer than node.yaml"* ]] ||
        because "the other file is not named: $said" || return

    # The shell's serial port is a terminal, so the state has colour.
    said=$(inside initctl status own) &&
        grep -qE '^own: (.\[[0-9]+m)?up(.\[0m)? for ' <<<"$said" ||
        because "a unit of the partition config is not up: $said" || return
    said=$(inside ip -4 -o address show scope global)
    [[ $said == *"eth0.20 "*" 10.99.20.7/24 "* && $said != *" eth0 "* ]] || because "its addresses are: $said" || return

    # The new node.yaml has no `login` section, so SSH and the password must be gone.
    said=$(inside netstat -ltn) || because "netstat fails: $said" || return
    [[ $said != *:22\ * ]] || because "a port for logins is open: $said" || return
    said=$(inside initctl status ssh) || true
    grep -q '^ssh: .*skipped' <<<"$said" || because "SSH is there: $said" || return
    inside test ! -e /etc/shadow || because "the password is still there"
}

check disk first
if [ "$failed" = 0 ]; then
    check static-address static
    check login login
    check time-of-network gets_ahead 3600
    check install install
    check disk-without-stick alone
fi
summary
