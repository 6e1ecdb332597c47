#!/usr/bin/env bash
# Injects faults into a machine that boots from disk, in QEMU with a BIOS: a full, failing, read-only or corrupt
# disk, a deleted partition, a hung PID 1, a hung boot. The node must never change its identity, and must report the
# fault. Also checks the serial console, IPv6 router advertisements and disk growth.
#
#   tests/machine/faults.sh            LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
image=$run/disks/node1.img
export APPLIANCE_FIRMWARE=${APPLIANCE_FIRMWARE:-bios}

start() { appliance 1 || because "the node does not start: $(tail -n 5 "$APPLIANCE_RUN/node1/console.log")"; }
# The disk gets new GUIDs before its first boot, as a tool for cloning gives them.
first_start() {
    local partition
    new_disk || return
    sfdisk --quiet --disk-id "$image" "$(</proc/sys/kernel/random/uuid)" || return
    for partition in 1 2; do
        sfdisk --quiet --part-uuid "$image" "$partition" "$(</proc/sys/kernel/random/uuid)" || return
    done
    start || return
    inside node-agent info >"$run/before"
}
# `write_to_config FILE` writes standard input to FILE on the partition `config`.
write_to_config() { mcopy -D o -i "$image@@513M" - "::$1"; }
# `complains TEXT` checks that `node-agent status` and the console report the problem TEXT, and that the node is
# unhealthy.
complains() {
    status_has "wrong      $1" || because "the status does not say \"$1\": $(inside node-agent status)" || return
    ! is_node1_healthy >"$run/said" &&
        grep -q 'unable to use the disk' "$run/said" ||
        because "its check says: $(<"$run/said")" || return
    types ''
    within "$generous" shows "wrong      $1" || because "the console does not say \"$1\""
}

# Succeeds if the console has the page in colour. Its copy in the log has none.
has_coloured_page() { grep -qa $'^\e\\[[0-9;]*mnode1 is healthy' "$run/node1/console.log"; }
serial() {
    within "$generous" shows '| peers      0, 0 connected' || because "the state is not in the log" || return
    ! has_coloured_page &&
        types '' &&
        within "$generous" has_coloured_page || because "Enter does not show the state" || return
    ! within 10 shows 'login:' || because "there is a login, which node.yaml does not allow"
}

has_ipv6() {
    [[ $(inside ip -6 -o address show dev eth0) == *' fd99::5054:ff:fe99:1/64 '* ]] &&
        [[ $(inside ip -6 route show default) == *'via fe80::'* ]]
}
# Checks that the machine accepts router advertisements even with IPv6 forwarding, which k3s enables.
ipv6() {
    inside sh -c 'echo 1 >/proc/sys/net/ipv6/conf/all/forwarding' || return
    (as_router ip address add fd99::1/64 dev lan nodad) || return
    as_router dnsmasq --keep-in-foreground --conf-file=/dev/null --port=0 --interface=lan --bind-interfaces --user= \
        --pid-file= --leasefile-ro --enable-ra --ra-param=lan,4 --dhcp-range=fd99::,ra-only >/dev/null 2>&1 &
    within "$generous" has_ipv6 || because "no address or no route: $(inside sh -c 'ip -6 address; ip -6 route')"
}

megabytes() { inside df -m /var | awk 'END { print $2 }'; }
# Grows the disk, and installs a second upgrade key as UTF-16 with CRLF, as PowerShell writes it. The signature is
# verified before the version, so a refusal for the same version proves that the key was accepted.
larger() {
    local key=$run/other.pem
    appliance stop || return
    truncate -s +1001M "$image" || return
    openssl genpkey -algorithm ed25519 -out "$key" || return
    openssl pkey -in "$key" -pubout | sed 's/$/\r/' | iconv -t UTF-16 | write_to_config upgrade.pub || return

    start || return
    same_node || return
    [ "$(megabytes)" -gt 2300 ] || because "/var has $(megabytes) MB" || return

    APPLIANCE_KEY=$key build other 0 || return
    offer other || return
    [[ $(inside node-agent upgrade "$url") == *'the same as'* ]] || because "$(inside node-agent upgrade "$url")"
}
full() {
    is_node1_healthy || return
    # fallocate takes all but a megabyte, and cat the rest.
    # shellcheck disable=SC2016 # the guest's shell expands it
    inside sh -c 'fallocate -l $(($(df -k /var | awk "END { print \$4 }") * 1024 - 999999)) /var/large
        cat /dev/zero >/var/rest; sync' || true
    complains '/var is full'
}
# Deletes the data partition from the GPT; the node must restore it. The file system is still full from the previous
# check.
missing() {
    appliance stop || return
    sfdisk --quiet --delete "$image" 3 || return
    start || return
    same_node || return
    shows 'the partition for data was missing' || because "the console does not say so" || return
    complains '/var is full' || return
    inside sh -c 'rm /var/large /var/rest && sync' || return
    is_node1_healthy
}

failing() {
    inside sh -c 'echo test >/sys/fs/ext4/dm-0/trigger_fs_error' &&
        complains '/var cannot be written any more'
}

# Hangs PID 1 by freezing its cgroup, since PID 1 ignores SIGSTOP. The machine must reboot, which also repairs the file
# system error of the previous check.
frozen() {
    inside sh -c 'cd /sys/fs/cgroup &&
        mkdir frozen &&
        echo 1 >frozen/cgroup.procs &&
        echo 1 >frozen/cgroup.freeze' || return
    within "$generous" has_started 2 || because "the machine does not restart" || return
    within "$generous" is_node1_healthy || return
    same_node
}
read_only() {
    appliance stop || return
    APPLIANCE_CONFIG='roles: {k3s: true}' APPLIANCE_QEMU='-set drive.disk.readonly=on' start || return
    same_node || return
    complains 'this machine runs from memory, without k3s, and stores nothing: /dev/vda is read-only' || return
    finds 'this node runs from memory' || return
    [[ $(inside node-agent upgrade "$url") == *'/dev/vda is read-only'* ]] || because "it tries an upgrade" || return
    [[ $(inside initctl status k3s) == 'k3s: '*skipped*' for '* ]] ||
        because "k3s starts without its data: $(inside initctl status k3s)"
}
# Corrupts the log directory by overwriting its first block. The node must keep its identity and run from memory.
# `ssv state 2` marks the file system as having errors, so that the next boot checks it.
damaged() {
    local data
    appliance stop || return
    data="$image?offset=$(data_offset)" || return
    e2fsck -p "$data" || true
    debugfs -w -f - "$data" <<<$'zap_block -f /log/cluster-os -p 0x55 0\nssv state 2' || return
    start || return
    same_node || return
    complains 'this machine runs from memory, without k3s, and stores nothing: the data on /dev/vda3 is damaged'
}

# Clears the inode of identity.json. `e2fsck -p` then deletes the file and reports success, but the node must not create
# a new identity. This also disables the unit `watchdog` for the next check.
repaired() {
    local data
    appliance stop || return
    data="$image?offset=$(data_offset)" || return
    e2fsck -f -y "$data" || true
    debugfs -w -f - "$data" <<<$'clri /lib/cluster-os/identity.json\nssv state 2' || return
    printf '[unit.watchdog]\nenabled = false\n' | write_to_config units.d/off.toml || return
    power_on || return
    within "$generous" shows 'identity.json, and no new one is made' ||
        because "it does not say so: $(inside node-agent info)" || return
    inside test ! -e /var/lib/cluster-os/identity.json || because "it has made a new identity"
}
is_unwatched() { [ "$(inside cat /sys/class/watchdog/watchdog0/state)" = inactive ]; }
# The wait is short, because a watchdog that is on would restart the machine.
unwatched() { within 60 is_unwatched || because "the watchdog is on, and nothing feeds it"; }

# `explains TEXT` power-cycles the machine, and checks that the console shows TEXT.
explains() {
    power_off || return
    power_on || return
    within "$generous" shows "$1" || because "it does not say \"$1\""
}

mistake() {
    APPLIANCE_CONFIG='clutser: 1' explains 'error: node.yaml on the partition config has a mistake: line 6: clutser: unknown key'
}

no_key() {
    : >"$run/disks/cluster.key" &&
        explains 'node.yaml on the partition config has no auth_key below cluster'
}

# Runs on a second machine, in parallel with the other checks. Replaces /var/lib/cluster-os/name with a FIFO, so that
# /init blocks on reading that file at the next boot.
hang() {
    # With this option SeaBIOS writes to the serial port.
    export APPLIANCE_RUN=$run/hang APPLIANCE_QEMU='-machine graphics=off'
    start || return
    inside sh -c 'cd /var/lib/cluster-os &&
        rm name &&
        mkfifo name
        initctl reboot >/dev/null &' || return
    within "$very_generous" shows 'the boot has made no progress' || because "it hangs for ever" || return
    within "$generous" has_loaded 3 || because "the machine does not restart"
}
# `has_loaded NUMBER` succeeds if the firmware has started the boot loader at least NUMBER times. SeaBIOS may move the
# cursor within a word.
has_loaded() {
    [ "$(sed 's/\x1b\[[0-9;]*[Hm]//g' "$APPLIANCE_RUN/node1/console.log" | grep -acE 'BdsDxe: starting|Booting from Hard')" -ge "$1" ]
}
# The result is in a file, because bash forgets a job's status once its pid is reused.
hung() {
    wait "$hanging" 2>/dev/null || true
    [ -e "$run/restarted" ] || because "$(tail -n 1 "$run/hung")"
}

check disk first --k3s "$run/k3s"
step start first_start
if [ "$failed" = 0 ]; then
    { hang && : >"$run/restarted"; } >"$run/hung" 2>&1 &
    hanging=$!
    check the-state-on-the-serial-port serial
    check ipv6-by-the-router ipv6
    check a-larger-disk-and-another-key larger
    check a-full-disk full
    check a-missing-partition missing
    check a-failing-disk failing
    check a-pid-1-that-hangs frozen
    check a-read-only-disk read_only
    check damaged-data-that-can-be-read damaged
    check a-repair-makes-no-identity repaired
    check no-watchdog-without-its-unit unwatched
    check a-mistake-is-shown mistake
    check a-missing-key-is-shown no_key
    check a-start-that-hangs hung
fi
summary
