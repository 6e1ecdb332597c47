#!/usr/bin/env bash
# Boots two machines whose hardware clocks show 2012, in QEMU. One gets a time server without a reboot, and the other
# must take its time, forward and back. Also changes a VLAN without a reboot.
#
#   tests/machine/clock.sh             LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
# shellcheck source=tests/machine/time.sh
. "$repo/tests/machine/time.sh"

# The time server is this far ahead of the host.
ahead=7200
set_server_ahead "$ahead"

# `is_right NODE COMMAND...` succeeds if COMMAND prints the server's time, in seconds since 1970.
is_right() {
    local error=$(($(on_machine "$@") - $(date +%s) - ahead))
    [ "${error#-}" -lt 60 ]
}
node_status_has() { [[ $(on_machine "$1" node-agent status) == *"$2"* ]]; }

has_no_time_warning() {
    [[ $(on_machine "$1" node-agent status) =~ ^node\  ]] &&
        ! node_status_has "$1" 'time server'
}

node1_has_address() { [[ $(on_machine 1 ip -4 -o address show scope global) == *"$1"* ]]; }
node1_lacks_address() { ! node1_has_address "$1"; }
# `before_next_poll COMMAND...` waits for COMMAND to succeed. The wait is shorter than the five minutes after which a
# machine would ask its time servers again anyway.
before_next_poll() {
    within 150 "$@" && return
    for node in 1 2; do on_machine $node sh -c 'date; node-agent status; initctl logs -n 15 time dhcp node-agent'; done
    because "not true: $*"
}
# Checks that node2 has the right time in its clock, its hardware clock and on its disk, and that its tunnel works.
has_followed() {
    before_next_poll is_right 2 date +%s || return
    before_next_poll is_right 2 cat /sys/class/rtc/rtc0/since_epoch || return
    before_next_poll is_right 2 cat /var/lib/cluster-os/clock || return
    before_next_poll has_no_time_warning 2 || return
    before_next_poll on_machine 2 ping -c 1 node1.mesh || return
    before_next_poll on_machine 2 node-agent status --check || return
    before_next_poll on_machine 1 node-agent status --check
}

dead_clocks() {
    APPLIANCE_QEMU='-rtc base=2012-01-01T00:00:00' appliance 2 || because "the machines do not start" || return
    before_next_poll node_status_has 2 'no time server is known' || return
    before_next_poll on_machine 2 node-agent status --check
}
time_server() {
    apply_network '{ntp: 10.99.0.254}' || return
    before_next_poll node_status_has 1 'no time server answers yet: 10.99.0.254' || return
    serve_time &
    before_next_poll is_right 1 date +%s || return
    before_next_poll is_right 1 cat /sys/class/rtc/rtc0/since_epoch
}
peer_time() { has_followed && before_next_poll has_no_time_warning 1; }
# The state after a boot from a hardware clock in a time zone east of Greenwich.
local_time() {
    # shellcheck disable=SC2016 # the guest's shell expands it
    on_machine 2 sh -c 'initctl stop time &&
        date -s @$(($(date +%s) + 10800)) &&
        hwclock -w -u &&
        initctl restart wg0 node-agent' || return
    before_next_poll on_machine 2 ping -c 1 node1.mesh || return
    on_machine 2 initctl start time || return
    before_next_poll grep -qa 'the clock of this node is 3 h ahead of that of node1' "$run/node2/console.log" || return
    has_followed
}

no_route() {
    apply_network '{ntp: 192.0.2.1}' || return
    before_next_poll node_status_has 1 'no time server answers yet: 192.0.2.1' || return
    finds 'no time server'
}

vlan() {
    apply_network '{vlan: 20, address: 10.99.20.7/24, mtu: 1400}' || return
    before_next_poll node1_has_address 'eth0.20    inet 10.99.20.7/24' || return
    before_next_poll node1_lacks_address 10.99.0.1/ || return
    before_next_poll on_machine 1 grep -x 1400 /sys/class/net/eth0.20/mtu || return
    apply_network '{}' || return
    before_next_poll node1_has_address 10.99.0.1/24 || return
    before_next_poll on_machine 1 test ! -e /sys/class/net/eth0.20
}

check disk first
for name in dead_clocks time_server peer_time local_time no_route vlan; do
    step "${name//_/-}" "$name"
done
summary
