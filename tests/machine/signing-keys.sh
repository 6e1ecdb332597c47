#!/usr/bin/env bash
# Types what the manual says about the keys that sign upgrades, for one machine in QEMU that has a channel. The owner
# changes the built-in key, loses it, signs a release in each documented way, and publishes one by hand. The owner then
# goes back by the boot menu, accepts an image whose trial fails, and replaces the disk and its boot loader.
#
#   tests/machine/signing-keys.sh      LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
# shellcheck source=tests/machine/owner.sh
. "$repo/tests/machine/owner.sh"
export APPLIANCE_FIRMWARE=${APPLIANCE_FIRMWARE:-bios}
unset APPLIANCE_KEY
web=$run/node0/web

# `builds_on DAY [VARIABLE=VALUE]` types the command that was taken last, and dates its image as `build` does. It has no
# timeout, because a build waits for those of other jobs.
builds_on() { at_home env SOURCE_DATE_EPOCH=$((1798761600 + $1 * 86400)) "${@:2}" bash -e -c "$typed" </dev/null; }

# `builds PART FILE DAY` does that for the next command that contains PART. The image is $run/FILE.
builds() { take_own "$1" && builds_on "$3" APPLIANCE_IMAGE="$run/$2"; }

# Waits for the next boot.
boots() {
    within "$generous" has_started $((++boot_count)) ||
        because "it does not boot: $(tail -n 5 "$run/node1/console.log")"
}

reboots() { inside sh -c 'initctl reboot &'; }

# `runs_image_of_day DAY` waits until the machine has marked that image good.
runs_image_of_day() {
    within "$generous" slowly status_has "system     $(version_of "$1")"$'\n' ||
        because "it does not keep $(version_of "$1"): $(inside sh -c 'node-agent status; initctl logs -n 9 upgrade')" || return
    within "$generous" slowly has_ssh
}

# `says_of FILE TEXT` checks why the machine refuses that file. It verifies the signature before the version.
says_of() {
    ln -f "$1" "$web/tried.upgrade" &&
        has "$(inside node-agent upgrade "${url%/*}/tried.upgrade")" "$2"
}

# A refusal for the same version shows that the signature was accepted.
trusts() { says_of "$1" 'the same as'; }
distrusts() { says_of "$1" 'signature is not of'; }

# `publish_by_name FILE` makes that build the release of the channel.
publish_by_name() { cp "$run/$1.upgrade" "$web/" && "$repo/images/channel" "$web" "$1.upgrade"; }

# `installs_from_the_channel DAY` types the guide's command without a terminal. The reboot ends the connection.
installs_from_the_channel() {
    read_guide channel 'Install the release now' || return
    take 'upgrade --channel --now' || return
    in_lan ssh root@10.99.0.1 "${typed/--now/--now --yes}" </dev/null || true
    boots || return
    runs_image_of_day "$1"
}

first_key() {
    mkfifo "$run"/monitor.{in,out} || return
    set_up_home || return
    read_guide reference/building 'Upgrade files' || return
    builds genpkey image 0 || return
    # The later builds are offline, because Debian may publish a fix during this test.
    export APPLIANCE_OFFLINE=yes
    builds APPLIANCE_NEXT_KEY both 1 || return
    builds 'APPLIANCE_KEY=~/new.pem' new 2
}

# Only a machine with a channel checks in its trial boot that the image trusts its own file.
start() {
    boot_count=1
    # SeaBIOS uses the serial port only on a machine without graphics.
    APPLIANCE_QEMU="-machine graphics=off -monitor pipe:$run/monitor" APPLIANCE_CONFIG="login: {ssh_authorized_keys: [$(<"$home/.ssh/id_ed25519.pub")]}
upgrade: {channel: 'http://10.99.0.254/'}" appliance 1 || return
    within "$generous" slowly has_ssh
}

takes_both_keys() {
    distrusts "$run/new.upgrade" || return
    publish_by_name both || return
    installs_from_the_channel 1
}

drops_the_old_key() {
    publish_by_name new || return
    installs_from_the_channel 2 || return
    distrusts "$run/both.upgrade"
}

give_the_key() { read_guide channel 'Make a channel' && type_own upgrade.pub in_lan; }
# `in_config_partition SCRIPT` runs SCRIPT in the partition config.
in_config_partition() {
    inside sh -c "mount -t vfat /dev/config /media &&
        trap 'umount /media' EXIT &&
        (cd /media && $1)"
}

a_failed_write_is_reported() {
    in_config_partition '! cat /dev/zero >full' || return
    ! give_the_key || because "it succeeds although the partition is full" || return
    has "$printed" 'No space left' || return
    ! inside grep /media /proc/mounts || because "the partition stays mounted" || return
    in_config_partition 'rm full'
}

# The owner makes a key anew. An editor has left the file on the partition without its last line end.
replaces_a_lost_key() {
    rm "$home"/*.pem || return
    read_guide channel 'Make a channel' || return
    type_own genpkey at_home || return
    cp "$run/new.upgrade" "$home/release.upgrade" || return
    read_guide reference/building 'Upgrade files' || return
    type_own 'pkeyutl -sign' at_home || return
    distrusts "$home/own.upgrade" || return

    in_config_partition 'printf "# my keys" >upgrade.pub' || return
    give_the_key || return
    trusts "$home/own.upgrade"
}

revokes_the_built_in_key() {
    trusts "$run/new.upgrade" || return
    in_config_partition 'echo only >>upgrade.pub' || return
    distrusts "$run/new.upgrade" || return
    trusts "$home/own.upgrade"
}

# A local directory replaces that of the web server.
publishes_by_hand() {
    read_guide channel 'Make a channel' || return
    take_own 'images/release-disks' || return
    typed=${typed/files.example:\/var\/www\/clusteros/$web}
    builds_on 3 || return

    read_guide leave-it-alone '5. Check' || return
    type_on_machine 'node-agent upgrade --channel' || return
    has "$printed" "$(version_of 3)"
}

# The SSH agent signs the file. The reboot ends the connection.
upgrades_by_the_guide() {
    read_guide upgrade 'Upgrade machines' || return
    take_own 'ssh -A' || return
    has "$(in_lan bash -ec "${typed/VERSION/*}" 2>&1 </dev/null)" "$(version_of 3) is installed" || return
    boots || return
    runs_image_of_day 3 || return
    type_own 'rm /var/new.upgrade' in_lan || return
    has "$printed" "$(version_of 3)"
}

signs_at_home() {
    cp "$home"/target/disks/*.upgrade "$home/new.upgrade" || return
    says_of "$home/new.upgrade" 'it is not signed' || return
    read_guide reference/upgrade "Rules for a machine's image" || return
    type_own 'ssh-keygen -Y sign' at_home || return
    trusts "$home/new.upgrade"
}

# --- going back, and repairs ------------------------------------------------------------------------------------------

# `grub_shows_anew TEXT` searches the console behind the offset $seen. SeaBIOS moves the cursor in the middle of words.
grub_shows_anew() { [[ $(tail -c "+$seen" "$run/node1/console.log" | sed 's/\x1b\[[0-9;]*H//g') == *"$1"* ]]; }
# `presses_esc_at TEXT` waits for that text of the boot loader.
presses_esc_at() {
    within "$generous" grub_shows_anew "$1" || because "the boot loader does not show: $1" || return
    monitor 'sendkey esc'
}

stays_with_the_chosen_image() {
    seen=$(stat -c %s "$run/node1/console.log")
    reboots || return
    presses_esc_at 'Press Esc for the boot menu' || return
    presses_esc_at "Selected: ClusterOS $(version_of 3)" || return
    boots || return
    within "$generous" slowly status_has 'chosen in the boot menu' || because "$(inside node-agent status)" || return
    within "$generous" slowly has_ssh || return

    # `take` skips the section's first `node-agent rollback`, which is for a machine that runs the newer image.
    read_guide go-back 'Return to the previous image' || return
    take 'node-agent rollback' || return
    type_on_machine 'node-agent rollback' || return
    has "$printed" "$(version_of 3) is removed" || return
    reboots || return
    boots || return
    runs_image_of_day 2
}

is_held_by() { [[ $(inside initctl logs upgrade) == *"is not good yet: "*"$1"* ]]; }

# The owner's unit works until the next boot. The file to install is the one that was signed at home.
accepts_a_failing_image() {
    local baseline
    # shellcheck disable=SC2016 # the backquotes are Markdown
    baseline=$(grep -oP 'although a check fails, delete `\K[^`]+' "$repo/src/docs/reference/upgrade.md") || return
    in_config_partition 'printf "%s\n" [unit.vault] "type = \"oneshot\"" "exec = [\"cat\", \"/run/unsealed\"]" >units.d/vault.toml' || return
    inside sh -c 'touch /run/unsealed &&
        initctl reload &&
        initctl start vault --wait' || return

    in_lan scp new.upgrade root@10.99.0.1:/var/ </dev/null || return
    read_guide upgrade 'Upgrade machines' || return
    take 'node-agent upgrade /var/new.upgrade' || return
    has "$(in_lan ssh root@10.99.0.1 "$typed" 2>&1 </dev/null)" "$(version_of 3) is installed" || return
    reboots || return
    boots || return
    within "$generous" slowly is_held_by vault ||
        because "the trial ignores the unit: $(inside initctl logs upgrade)" || return

    inside rm "$baseline" || return
    runs_image_of_day 3 || return
    in_config_partition 'rm units.d/vault.toml'
}

powers_off() {
    # The machine may be off before its shell has answered.
    inside sh -c 'poweroff &' || true
    within "$generous" test -e "$run/node1/exit" || because "it stays on" || return
    appliance stop
}
data_blocks() { inside stat -f -c %b /var; }

# The new disk is larger. `start` logs in, which needs the former host key.
replaces_the_disk() {
    local disk=$run/disks/node1.img former_blocks
    inside node-agent info >"$run/before" || return
    former_blocks=$(data_blocks) || return
    powers_off || return

    mv "$disk" "$run/former-disk" || return
    truncate -s 3G "$disk" || return
    dd if="$run/former-disk" of="$disk" bs=4M conv=notrunc,sparse || return
    start || return
    same_node || return
    runs_image_of_day 3 || return
    [ "$(data_blocks)" -gt "$former_blocks" ] || because "the data partition has not grown"
}

replaces_the_boot_loader() {
    local esp=$run/disks/node1.img@@1M directory
    # shellcheck disable=SC2016 # the backquotes are Markdown
    directory=$(grep -oP 'Replace the directory `\K[^`]+' "$repo/src/docs/reference/machine.md") || return
    powers_off || return

    # No file of the old loader is left that Secure Boot could accept.
    mdel -i "$esp" '::EFI/BOOT/*' || return
    mkdir "$run/loader" || return
    mcopy -i "$run/new@@1M" "::$directory/*" "$run/loader/" || return
    mcopy -i "$esp" "$run"/loader/* "::$directory/" || return
    APPLIANCE_FIRMWARE=secure start || return
    same_node || return
    runs_image_of_day 3 || return
    has "$(inside dmesg)" 'locked down from EFI Secure Boot'
}

step the-keys-and-their-images first_key
step start start
step an-image-with-both-keys-stays takes_both_keys
step the-next-image-drops-the-old-key drops_the_old_key
step a-failed-write-of-the-key-is-reported a_failed_write_is_reported
step a-lost-key-is-replaced replaces_a_lost_key
step the-built-in-key-is-revoked revokes_the_built_in_key
step a-release-is-published-by-hand publishes_by_hand
step the-agent-signs-an-upgrade upgrades_by_the_guide
step the-owner-signs-at-home signs_at_home
step the-boot-menu-and-a-rollback stays_with_the_chosen_image
step a-failing-trial-is-waived accepts_a_failing_image
step the-disk-is-copied replaces_the_disk
step the-boot-loader-is-replaced replaces_the_boot_loader
summary
