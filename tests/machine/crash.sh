#!/usr/bin/env bash
# Kills the child of /init, which prepares the machine. After one crash the node must run from memory with its identity,
# and after two the screen must say so. The disk must stay as it was. Then the kernel panics: the status must have its
# last line, and pstore must be empty. An orderly reboot must add no crash.
#
#   LAB_BIN=DIR tests/machine/crash.sh     DIR has the programs
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

: "${LAB_BIN:?name the directory of the programs}"
# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"

# A wrapper stands in for applianced, and crashes as the machine's product name says. The real program takes the place of
# k3s, which is the only file that the build lets a caller add.
image() {
    mkdir "$run/bin" || return
    cp "$LAB_BIN"/{clusteros-init,logd,initctl,gossipd,node-agent} "$run/bin/" || return
    # shellcheck disable=SC2016 # the guest's shell expands it
    printf '%s\n' '#!/usr/bin/sh' '[ "$1" != boot ] || read -r name </sys/class/dmi/id/product_name' \
        'case $name:$* in once:boot | twice:boot*) kill -SEGV $$ ;; esac' 'exec -a "$0" /usr/bin/k3s "$@"' >"$run/bin/applianced"
    chmod +x "$run/bin/applianced" || return
    printf 'cluster: {auth_key: %s}\n' "$(head -c 32 /dev/urandom | base64)" >"$run/node.yaml"
    local real=$LAB_BIN/applianced
    LAB_BIN=$run/bin first --k3s "$real" "$run/node.yaml"
}
# `crashes once|twice` power-cycles the machine with that product name, which the wrapper of `image` reads.
crashes() { power_off && APPLIANCE_QEMU="-smbios type=1,product=$1" power_on; }

first_boot() {
    appliance 1 || return
    inside node-agent info >"$run/before" || return
    inside sync
}

one_crash() {
    crashes once || return
    within "$generous" has_started 1 || return
    within "$generous" same_node || return
    status_has 'runs from memory' || because "the status is: $(inside node-agent status)" || return
    ! is_node1_healthy
}

two_crashes() {
    crashes twice || return
    within "$generous" shows 'the boot has crashed twice' || return
    ! shows 'mesh address'
}

next_boot() {
    power_off || return
    appliance 1 || return
    same_node || return
    inside node-agent status --check
}

kernel_panic() {
    inside sh -c 'sync; (sleep 2; echo c >/proc/sysrq-trigger) >/dev/null 2>&1 &'
    within "$generous" has_started 2 || return
    within "$generous" same_node || return
    within "$generous" status_has 'its kernel crashed: Kernel panic' ||
        because "the status is: $(inside node-agent status)" || return
    inside grep -qw pstore /proc/mounts || return
    [ -z "$(inside ls /sys/fs/pstore)" ]
}
stored_crashes() { inside grep -o '"crashes".*' /var/lib/cluster-os/boots.json; }
orderly_reboot() {
    local before
    within "$generous" inside node-agent status --check || return
    before=$(stored_crashes) || return
    inside initctl reboot || true
    within "$generous" has_started 3 || return
    within "$generous" inside node-agent status --check || return
    [ "$(stored_crashes)" = "$before" ] || because "the status is: $(inside node-agent status)"
}

for name in image first_boot one_crash two_crashes next_boot kernel_panic orderly_reboot; do
    step "${name/_/-}" "$name"
done
summary
