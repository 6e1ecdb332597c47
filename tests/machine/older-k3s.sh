#!/usr/bin/env bash
# Upgrades a server to an image with the next minor version of k3s built in. `node-agent rollback` must refuse the first
# image, whose k3s cannot use the data any more, until k3s is stopped for a restore.
#
#   tests/machine/older-k3s.sh         LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
old=$(version_of 0) new=$(version_of 1)

builds() {
    # shellcheck disable=SC2016 # the fake expands these
    k3s_script 'start() { mkdir -p $data/server/db/etcd/member/wal && echo $version >>$data/starts && exec sleep 1d; }' >"$run/k3s-old"
    sed s/v1.36.2/v1.37.0/ "$run/k3s-old" >"$run/k3s-new"
    first --k3s "$run/k3s-old" || return
    build new 1 '' --k3s "$run/k3s-new"
}
has_run() { inside grep -q "$1" /var/lib/rancher/k3s/starts; }
runs() { within "$generous" has_run "$1" || because "k3s $1 does not start: $(inside node-agent status)"; }
# `boots_by NUMBER COMMAND` waits until COMMAND has led to that boot.
boots_by() {
    inside sh -c "$2 >/run/said 2>&1 &" || true
    within "$very_generous" has_started "$1" || because "it does not reboot: $(inside cat /run/said)"
}

upgrades() {
    offer new || return
    APPLIANCE_CONFIG=$'  bootstrap: true\nroles: {k3s: true}' power_on || return
    within "$generous" has_started 1 || because "the machine does not boot" || return
    runs v1.36.2 || return

    inside node-agent upgrade "$url" || return
    boots_by 2 'initctl reboot' || return
    runs v1.37.0
}
is_refused() {
    local said
    ! said=$(inside node-agent rollback 2>&1) || because "it rolls back: $said" || return
    [[ $said == *'k3s 1.36.2 cannot use data that 1.37.0 has run with'* ]] || because "it says: $said" || return
    status_has "system     $new"$'\n'
}
rolls_back_for_a_restore() {
    inside initctl stop k3s --wait || return
    boots_by 3 'node-agent rollback' || return
    await_status "system     $old"$'\n'
}

step images builds
step upgrade upgrades
step refused-while-k3s-runs is_refused
step allowed-for-a-restore rolls_back_for_a_restore
summary
