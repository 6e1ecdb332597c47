#!/usr/bin/env bash
# Types what the manual says about the keys that sign upgrades, for one machine in QEMU that has a channel. The owner
# changes the built-in key, loses it, signs a release in each documented way, and publishes one by hand.
#
#   tests/machine/signing-keys.sh      LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
# shellcheck source=tests/machine/owner.sh
. "$repo/tests/machine/owner.sh"
export APPLIANCE_FIRMWARE=${APPLIANCE_FIRMWARE:-bios} APPLIANCE_WAIT=${APPLIANCE_WAIT:-300}
unset APPLIANCE_KEY
web=$run/node0/web

# `builds_on DAY [VARIABLE=VALUE]` types the command that was taken last, and dates its image as `build` does. It has no
# timeout, because a build waits for those of other jobs.
builds_on() { at_home env SOURCE_DATE_EPOCH=$((1798761600 + $1 * 86400)) "${@:2}" bash -e -c "$typed" </dev/null; }

# `builds PART FILE DAY` does that for the next command that contains PART. The image is $run/FILE.
builds() { take_own "$1" && builds_on "$3" APPLIANCE_IMAGE="$run/$2"; }

# `runs DAY` waits until the machine has booted once for each image up to that one, and has marked it good.
runs() {
    within "$APPLIANCE_WAIT" has_started $(($1 + 1)) || because "it does not boot: $(tail -n 5 "$run/node1/console.log")" || return
    within "$APPLIANCE_WAIT" slowly status_has "system     $(version_of "$1")"$'\n' ||
        because "it does not keep $(version_of "$1"): $(inside sh -c 'node-agent status; initctl logs -n 9 upgrade')" || return
    within "$APPLIANCE_WAIT" slowly has_ssh
}

# `says_of FILE TEXT` checks why the machine refuses that file. It verifies the signature before the version.
says_of() { ln -f "$1" "$web/tried.upgrade" && has "$(inside node-agent upgrade "${url%/*}/tried.upgrade")" "$2"; }
trusts() { says_of "$1" 'the same as'; }
distrusts() { says_of "$1" 'signature is not of'; }

# `publish FILE` makes that build the release of the channel.
publish() { cp "$run/$1.upgrade" "$web/" && "$repo/images/channel" "$web" "$1.upgrade"; }

# `installs_from_the_channel DAY` types the guide's command, whose connection ends with the reboot.
installs_from_the_channel() {
    read_guide channel 'Install the release now' && take 'upgrade --channel --now' || return
    in_lan ssh root@10.99.0.1 "$typed" </dev/null
    runs "$1"
}

first_key() {
    set_up_home && read_guide development/building 'Upgrade files' && builds genpkey image 0 || return
    # Debian may publish a fix during this test.
    export APPLIANCE_OFFLINE=yes
    builds APPLIANCE_NEXT_KEY both 1 && builds 'APPLIANCE_KEY=~/new.pem' new 2
}

# Only a machine with a channel checks in its trial boot that the image trusts its own file.
start() {
    APPLIANCE_CONFIG="login: {ssh_authorized_keys: [$(<"$home/.ssh/id_ed25519.pub")]}
upgrade: {channel: 'http://10.99.0.254/'}" appliance 1 && within "$APPLIANCE_WAIT" slowly has_ssh
}

takes_both_keys() { distrusts "$run/new.upgrade" && publish both && installs_from_the_channel 1; }
drops_the_old_key() { publish new && installs_from_the_channel 2 && distrusts "$run/both.upgrade"; }

give_the_key() { read_guide channel 'Make a channel' && type_own upgrade.pub in_lan; }
# `on_partition SCRIPT` runs SCRIPT in the partition config.
on_partition() { inside sh -c "mount -t vfat /dev/config /media && trap 'umount /media' EXIT && (cd /media && $1)"; }

a_failed_write_is_reported() {
    on_partition '! cat /dev/zero >full' || return
    ! give_the_key || because "it succeeds although the partition is full" || return
    has "$printed" 'No space left' || return
    ! inside grep /media /proc/mounts || because "the partition stays mounted" || return
    on_partition 'rm full'
}

# The owner makes a key anew. An editor has left the file on the partition without its last line end.
replaces_a_lost_key() {
    rm "$home"/*.pem && read_guide channel 'Make a channel' && type_own genpkey at_home || return
    cp "$run/new.upgrade" "$home/release.upgrade" && read_guide development/building 'Upgrade files' || return
    type_own 'pkeyutl -sign' at_home && distrusts "$home/own.upgrade" || return

    on_partition 'printf "# my keys" >upgrade.pub' && give_the_key && trusts "$home/own.upgrade"
}

revokes_the_built_in_key() {
    trusts "$run/new.upgrade" && on_partition 'echo only >>upgrade.pub' || return
    distrusts "$run/new.upgrade" && trusts "$home/own.upgrade"
}

# A directory stands for the web server's.
publishes_by_hand() {
    read_guide channel 'Make a channel' && take_own 'images/release-disks' || return
    typed=${typed/files.example:\/var\/www\/clusteros/$web}
    builds_on 3 || return

    read_guide leave-it-alone '5. Check' && type_on_machine 'node-agent upgrade --channel' && has "$printed" "$(version_of 3)"
}

# The agent signs the file. The reboot ends the connection.
upgrades_by_the_guide() {
    read_guide upgrade 'Upgrade machines' && take_own 'ssh -A' || return
    has "$(in_lan bash -ec "${typed/VERSION/*}" 2>&1 </dev/null)" "$(version_of 3) is installed" && runs 3 || return
    type_own 'rm /var/new.upgrade' in_lan && has "$printed" "$(version_of 3)"
}

signs_at_home() {
    cp "$home"/target/disks/*.upgrade "$home/new.upgrade" && says_of "$home/new.upgrade" 'it is not signed' || return
    read_guide reference/upgrade "Rules for a machine's image" && type_own 'ssh-keygen -Y sign' at_home && trusts "$home/new.upgrade"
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
summary
