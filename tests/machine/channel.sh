#!/usr/bin/env bash
# Three machines follow a channel on the test's web server. They refuse a release that panics after one of them has
# tried it, take the next one, and say both to an alert receiver. Nothing is typed on them.
#
#   tests/machine/channel.sh           LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
# shellcheck source=tests/machine/time.sh
. "$repo/tests/machine/time.sh"
old=$(version_of 0) bad=$(version_of 1) good=$(version_of 2)
export APPLIANCE_FIRMWARE=${APPLIANCE_FIRMWARE:-bios}
export APPLIANCE_CONFIG="upgrade: {channel: 'http://10.99.0.254/', window: '* * * * *', wait: 0s, soak: 3m}
alerts: {url: 'http://10.99.0.254:8080/alerts'}
network: {ntp: [10.99.0.254]}"

builds() {
    # shellcheck disable=SC2119
    first || return
    local -x APPLIANCE_OFFLINE=yes
    # The bad image panics: its init does not exist, and it names no root device.
    build bad 1 'rdinit=/none panic=1' || return
    build good 2
}

# `is_told TEXT` waits for an alert.
is_told() {
    within "$very_generous" was_told "$1" ||
        because "no alert says \"$1\": $(cat "$run/alerts"; inside sh -c 'node-agent status; initctl logs -n 30 node-agent')"
}
all_run() {
    local k
    for k in 1 2 3; do
        has "$(appliance exec "$k" node-agent status)" "system     $1" || return
    done
}

cluster() {
    appliance 3 || because "the nodes do not find each other" || return
    set_server_ahead 0
    serve_time >"$run/time.log" 2>&1 &
    receive_alerts >"$run/receiver.log" 2>&1 &
}
rolls_back_a_bad_release() {
    publish_release bad || return
    pass_an_hour || return
    is_told "rolled back from $bad" || return
    all_run "$old" || return
    [ "$(cat "$run"/node?/console.log | grep -ac 'Kernel panic')" = 3 ] ||
        because "not exactly one machine has tried it"
}

takes() {
    publish_release good || return
    pass_an_hour || return
    is_told "the upgrade to $good is done: 3 of 3" || return
    all_run "$good"$'\n'
}

is_quiet() { ! grep -E 'missing|blocked' "$run/alerts" || because "a planned reboot was reported"; }

step disks builds
step cluster cluster
step a-broken-release-is-refused rolls_back_a_bad_release
step a-good-release-is-taken takes
step no-false-alert is_quiet
summary
