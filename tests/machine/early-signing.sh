#!/usr/bin/env bash
# Upgrades a machine of 0.1.0c with a file that its owner's login key has signed, by the commands of older-disks.md.
#
# LAB_BIN and RELEASED_BIN are as for released.sh.
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
# shellcheck source=tests/machine/owner.sh
. "$repo/tests/machine/owner.sh"
export APPLIANCE_FIRMWARE=${APPLIANCE_FIRMWARE:-bios}

signed_at_home() {
    set_up_home || return
    APPLIANCE_KEY='' APPLIANCE_UNSIGNED=yes build new 1 || return
    cp "$run/new.upgrade" "$home/"

    read_guide reference/upgrade "Rules for a machine's image"
    type_own 'ssh-keygen -Y sign' at_home || return
    ln -f "$home/new.upgrade" "$run/image.upgrade"
}

start() {
    APPLIANCE_CONFIG="login: {ssh_authorized_keys: [$(<"$home/.ssh/id_ed25519.pub")]}" appliance 1 || return
    within "$generous" has_ssh
}

upgrades() {
    read_guide older-disks 'Signing for 0.1.0'
    type_own upgrade.pub in_lan || return

    inside node-agent upgrade "$url" || return
    inside sh -c 'initctl reboot &' || true
    within "$very_generous" has_started 2 || because "it does not reboot" || return
    within "$generous" slowly status_has "system     $(version_of 1)"$'\n' ||
        because "$(inside node-agent status)" || return
    has_ssh
}

step released-disk build_released 0.1.0c
step a-file-is-signed-at-home signed_at_home
step start start
step the-login-key-is-not-trusted-yet refuses signature inside node-agent upgrade "$url"
step the-key-is-added-and-the-machine-upgrades upgrades
summary
