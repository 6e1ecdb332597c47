#!/usr/bin/env bash
# Upgrades a machine, and gives it kernel arguments that work, and others that panic. `node-agent rollback` then returns
# it to its first image. Its identity, /root and a key from ssh-copy-id must stay.
#
#   tests/machine/rollback.sh RELEASE     the first image is that of RELEASE, the last one
#
# LAB_BIN and RELEASED_BIN are as for released.sh.
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
# shellcheck source=tests/machine/shell.sh
. "$repo/tests/machine/shell.sh"
release=${1:?name a release, such as 0.4.1} working='console=ttyS0,115200 nomodeset'
old=$(version_of 0 "$release") new=$(version_of 1)

# `same_node_runs VERSION` checks that the same node runs this image, and has marked it good.
same_node_runs() {
    within "$generous" status_has "system     $1"$'\n' ||
        because "it does not keep $1: $(inside node-agent status)" || return
    [ "$(identity_sums)" = "$before" ] || because "it is another node"
}
# `reboots_by COMMAND` waits until the units start again.
reboots_by() {
    local started
    started=$(grep -ac 'screen is up' "$run/node1/console.log")
    inside sh -c "$1 >/run/said 2>&1 &" || true
    within "$very_generous" has_started $((started + 1)) || because "it does not reboot: $(inside cat /run/said)"
}
# `set_kernel_arguments [LINE]` replaces the line kernel_arguments of node.yaml.
set_kernel_arguments() {
    inside sh -c "{ grep -v ^kernel_arguments /etc/cluster-os/node.yaml; echo '${1:-}'; } | node-agent config apply -"
}

upgrades() {
    offer new || return
    ssh-keygen -q -t ed25519 -N '' -f "$run/openssh-key" || return
    login="login: {ssh_authorized_keys: [$(<"$run/openssh-key.pub")]}"
    APPLIANCE_CONFIG=$login appliance 1 || return
    before=$(identity_sums) || return
    inside node-agent upgrade "$url" || return
    reboots_by 'initctl reboot' || return
    same_node_runs "$new"
}
# `tries ARGUMENTS` checks that the machine ends up with the working arguments.
tries() {
    set_kernel_arguments "kernel_arguments: $1" || return
    reboots_by reboot || return
    same_node_runs "$new" || return
    has "$(inside cat /proc/cmdline)" "$working"
}
panics() {
    tries initcall_blacklist=populate_rootfs || return
    has "$(inside node-agent status)" 'is not applied: its trial boot has failed' || return
    finds 'is not applied' || return
    [ "$(grep -c 'Kernel panic' "$run/node1/console.log")" = 3 ] || because "they were not tried three times"
}
home_is_kept() { has "$(with_key second cat notes </dev/null)" kept; }
# SeaBIOS moves the cursor in the middle of words.
grub_shows() { [[ $(sed 's/\x1b\[[0-9;]*H//g' "$run/node1/console.log") == *"$1"* ]]; }
# Only GRUB's choice is checked, and the power is cut before the older image runs.
menu() {
    mkfifo "$run"/monitor.{in,out} || return
    inside sync || return
    power_off || return
    # SeaBIOS uses the serial port only on a machine without graphics.
    APPLIANCE_QEMU="-machine graphics=off -monitor pipe:$run/monitor" APPLIANCE_CONFIG=$login power_on || return
    # Esc comes from the keyboard, because EDK II delays a serial Esc by two seconds, and GRUB waits only one.
    within "$generous" grub_shows 'Press Esc' &&
        monitor 'sendkey esc' &&
        within "$generous" grub_shows "Selected: ClusterOS $new" &&
        monitor 'sendkey esc' &&
        within "$generous" grub_shows "Loading ClusterOS $old" || because "the menu does not boot $old" || return
    power_off || return
    APPLIANCE_CONFIG=$login appliance 1 || return
    same_node_runs "$new"
}

rolls_back() {
    set_kernel_arguments || return
    reboots_by 'node-agent rollback' || return
    same_node_runs "$old" || return
    with_key second true </dev/null
}

step first-disk build_released "$release"
step next-image build new 1
step upgrade upgrades
step boot-menu menu
step ssh-copy-id copies_key
step arguments-are-kept tries "$working"
step arguments-are-rolled-back panics
step the-home-is-kept home_is_kept
step rollback rolls_back
summary
