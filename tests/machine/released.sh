#!/usr/bin/env bash
# Upgrades a machine of an earlier release. It boots from a stick, and is installed on a disk. It rolls back to its own
# image from a new one that panics, and from one that runs but is not healthy. It then keeps a new image, and rolls back
# to that from a broken one. Its identity must stay.
#
#   tests/machine/released.sh [RELEASE]     the default is 0.1.0b
#
# LAB_BIN and RELEASED_BIN name prebuilt programs of this checkout and of RELEASE; without them, cargo builds release ones.
# A debug build of 0.1.0b needs `--config profile.dev.package.sha2.opt-level=3`, or an upgrade takes half an hour.
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
release=${1:-0.1.0b}
# The disk has systemd-boot.
export APPLIANCE_FIRMWARE=uefi
old=$(version_of 0 "$release") panicking=$(version_of 1) unhealthy=$(version_of 2)
good=$(version_of 3) broken=$(version_of 4)
panic='rdinit=/none panic=1'

images() {
    build_released "$release" || return
    build panicking 1 "$panic" || return
    # PID 1 passes the variable on, and the unit `identity` refuses it.
    build unhealthy 2 SERF_BIND_PORT=none || return
    build good 3 || return
    build broken 4 "$panic"
}

# Compares the node's identity with the one that the first call has saved.
is_same() {
    identity_sums >"$run/after" || return
    inside node-agent info | grep '^node id' >>"$run/after" || return
    [ -e "$run/before" ] || cp "$run/after" "$run/before"
    cmp "$run/before" "$run/after" || because "another node: $(<"$run/after")"
}

installs() {
    mkdir -p "$run/disks" || return
    truncate -s 3G "$run/disks/node1.second" || return
    appliance 1 || return
    is_same || return

    inside sh -c 'node-agent install /dev/vdb >/run/said 2>&1 &'
    within "$generous" has_started 2 || because "the machine does not reboot: $(inside cat /run/said)" || return
    within "$generous" is_same || return

    appliance stop || return
    mv "$run/disks/node1.second" "$run/disks/node1.img" || return
    printf '[unit.upgrade]\nexec = ["node-agent", "upgrade", "--confirm=20"]\n' |
        mcopy -i "$run/disks/node1.img@@513M" - ::units.d/upgrade.toml || return
    appliance 1 || return
    is_same
}

# The console has the log of the trial. Requests in flight tell a disk that hangs from a check that fails.
describe_machine() {
    inside sh -c 'node-agent status; grep . /sys/block/vd*/inflight /dev/null' || true
    tail -n 40 "$run/node1/console.log"
}

# `boots FILE BOOTS LINE` installs that build, and reboots. After BOOTS boots with units, the status must have LINE.
# The console is polled first, because the boot loader would read a shell command as key presses.
boots() {
    local started
    started=$(grep -ac 'screen is up' "$run/node1/console.log")
    offer "$1" || return
    inside node-agent upgrade "$url" || return
    inside sh -c 'initctl reboot &' || return
    within "$very_generous" has_started $((started + $2)) &&
        within "$generous" status_has "system     $3" ||
        because "the status lacks \"$3\": $(describe_machine)" || return
    is_same
}
# `rollback_text RUNNING FAILED CAUSE` prints the text that the status has after a rollback from FAILED to RUNNING.
rollback_text() { echo "$1 again, because $2 did not become good in three tries: $3"; }
keeps() {
    # Removes the unit that shortens the trial, which only the unhealthy image has needed.
    appliance stop || return
    mdel -i "$run/disks/node1.img@@513M" ::units.d/upgrade.toml || return
    appliance 1 || return
    boots good 1 "$good"$'\n'
}

step images images
step install installs
step rollback-from-a-panic boots panicking 1 "$(rollback_text "$old" "$panicking" 'it stopped before')"
step rollback-from-an-unhealthy-image boots unhealthy 4 "$(rollback_text "$old" "$unhealthy" 'when it was last seen, the unit identity')"
step upgrade keeps
step rollback-to-the-new-image boots broken 1 "$(rollback_text "$good" "$broken" 'it stopped before')"
summary
