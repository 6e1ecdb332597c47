#!/usr/bin/env bash
# Follows a stick with `install: erase` through its life, in QEMU with Debian's full kernel. It waits, is cancelled,
# installs a UEFI PC whose boot order has only its NVMe disk, brings that PC a correction, and spares a second PC. It then
# takes the empty disk of a third, whose firmware has no room for variables.
#
#   tests/machine/stick.sh             LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

APPLIANCE_KERNEL=linux-image-amd64
# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
# shellcheck source=tests/machine/pcs.sh
. "$repo/tests/machine/pcs.sh"
export MTOOLS_SKIP_CHECK=1

stick=(-drive "if=none,id=stick,format=raw,file=$run/stick" -device 'usb-storage,id=port,drive=stick,removable=on')
# The same stick, as the first device in the boot order.
first_stick=("${stick[@]:0:3}" "${stick[3]},bootindex=1")
sata=(-drive "if=none,id=disk,format=raw,file=$run/laptop" -device 'ide-hd,drive=disk,model=Old SSD,bootindex=2')
# The disk announces several controllers, so Linux also lists a hidden path to it.
nvme=(-drive "if=none,id=disk,format=raw,file=$run/disk" -device 'nvme-subsys,id=ssd,nqn=ssd' -device 'nvme,serial=ssd,subsys=ssd' -device 'nvme-ns,drive=disk')

# `windows FILE` makes a disk with the partitions of Windows, and some data.
windows() {
    truncate -s 2G "$1" || return
    printf 'label: gpt\n,100M,U\n,,EBD0A0A2-B9E5-4433-87C0-68B6B72699C7\n' | sfdisk --quiet "$1" || return
    head -c 8M /dev/urandom | dd of="$1" bs=1M seek=101 conv=notrunc status=none || return
    cp --sparse=always "$1" "$1.before"
}
is_untouched() { cmp "$1" "$1.before" || because "${1##*/} has changed"; }
new_stick() { cp --sparse=always "$run/image" "$run/stick" && truncate -s 1000MB "$run/stick"; }
# `settings INSTALL [LINE...]` prints a node.yaml.
settings() { printf '%s\n' "cluster: {auth_key: $key}" '# Write erase for a used disk, küche.' "install: $1" "${@:2}"; }
# Converts its input to UTF-16 with a byte order mark and CRLF.
as_notepad() { printf '\xff\xfe' && sed 's/$/\r/' | iconv -f UTF-8 -t UTF-16LE; }
save() { settings "$@" | as_notepad | mcopy -D o -i "$run/stick@@513M" - ::node.yaml; }

stick_has() {
    mtype -i "$run/stick@@513M" ::node.yaml | cmp - <(settings "$@" | as_notepad) ||
        because "the stick lacks 'install: $1', or has other changes"
}

ssh_options=(-F /dev/null -i "$run/owner" -o UserKnownHostsFile=/dev/null -o StrictHostKeyChecking=no -o BatchMode=yes -o LogLevel=error)

# The image lacks the driver of one SCSI controller.
prepares() {
    openssl genpkey -algorithm ed25519 -out "$APPLIANCE_KEY" || return
    build image 0 module_blacklist=sym53c8xx || return
    ssh-keygen -q -t ed25519 -N '' -f "$run/owner" || return
    key=$(openssl rand -base64 32) || return
    login="login: {ssh_authorized_keys: $(<"$run/owner.pub")}"
    windows "$run/disk" || return
    windows "$run/laptop" || return
    new_stick || return
    start_lan >"$run/router.log" 2>&1
}

waits() {
    save erase "$login" 'backup: {to: /mnt/a, password: YOUR PASSWORD}' || return
    in_lan ip link set pc2 nomaster || return
    power_pc 2 "${first_stick[@]}" "${sata[@]}" -vga std
    gets_to_show 2 'waits for an address, and for your own backup.password' || return
    in_lan ip link set pc2 master lan || return
    gets_to_show 2 'waits for your own backup.password' || return
    ! has_shown 2 ERASE
}
# Prints the text memory of the graphics card. QEMU may not have written the new copy yet.
monitor_text() {
    echo "pmemsave 0xb8000 32768 \"$run/vga\"" >"$run/buttons2.in" &&
        python3 -c 'import sys; print(open(sys.argv[1], "rb").read()[::2].decode("ascii", "replace"))' "$run/vga" |
        tr -d '\0'
}
monitor_has() { has "$(monitor_text)" "$@"; }
counts_down() {
    settings erase "$login" | on_pc 2 node-agent config apply - || return
    within "$generous" monitor_has 'will ERASE a disk in 2' '/dev/sda (Old SSD, 2.1 GB)' 'press the power button' || return
    within 30 monitor_has 'will ERASE a disk in 1' || return
    has_shown 2 '2.1 GB) is overwritten in 30 s'
}
the_button_cancels() {
    press_the_button 2 || return
    is_untouched "$run/laptop" || return
    mtype -i "$run/stick@@513M" ::node.yaml | grep -x 'install: erase'
}
a_controller_without_a_driver() {
    power_pc 2 "${first_stick[@]}" "${sata[@]}" -device lsi53c810
    gets_to_show 2 'unable to install: the storage controller PCI 1000:0001 has no driver' || return
    ! has_shown 2 AHCI || return
    pull_the_plug 2 || return
    is_untouched "$run/laptop"
}

# The owner has forgotten the login and `bootstrap`, and chooses the stick only once.
installs() {
    local began
    new_stick || return
    save erase 'roles: {k3s: true}' || return
    install_uefi 1 "${nvme[@]}" || return
    power_pc 1 "${stick[@]}" "${nvme[@]}"
    choose_the_stick_once 1 || return
    gets_to_show 1 'will ERASE a disk' || return
    began=$SECONDS || return
    gets_to_show 1 '/dev/nvme0n1 (QEMU NVMe Ctrl, 2.1 GB)' 'nobody can log in' 'needs expect or bootstrap' || return

    # On a busy host, the screen and this script notice the countdown some seconds late.
    within "$generous" is_disk_overwritten &&
        ((SECONDS - began >= 25)) ||
        because "the disk is erased after $((SECONDS - began)) s" || return
    gets_to_show 1 'is erasing a disk' 'take the stick out' || return
    ! has_shown 1 'the firmware refuses' || return
    press_the_button 1
}
is_disk_overwritten() { ! cmp --silent --bytes=1M "$run/disk" "$run/disk.before"; }
has_used_up_erase() { stick_has if-empty 'roles: {k3s: true}'; }

# The owner copies a corrected file over that of the stick. The firmware now prefers the disk.
takes_a_correction() {
    head -c 200M /dev/urandom >"$run/encrypted" || return
    save erase "$login" || return
    power_pc 1 "${stick[@]}" "${nvme[@]}" -drive "if=virtio,format=raw,file=$run/encrypted"
    gets_to_show 1 '"ClusterOS" from HD(1,GPT,' 'has replaced node.yaml of this machine' || return
    within "$generous" slowly on_pc 1 true
}
lists_the_disks() {
    local listed
    listed=$(on_pc 1 node-agent install) || return
    echo "$listed" || return
    [ "$(grep -c nvme <<<"$listed")" = 1 ] || return
    grep '^/dev/nvme0n1 .* this system$' <<<"$listed" || return
    grep '^/dev/vda .* data (no signature)$' <<<"$listed"
}
# `plug_in_again K COMMAND...` takes the stick out of PC K while COMMAND runs.
plug_in_again() {
    echo 'device_del port' >"$run/buttons$1.in" || return
    within "$generous" on_pc "$1" test ! -e /dev/sda || return
    "${@:2}" || return
    printf '%s\n' "drive_add 0 ${stick[1]}" "device_add ${stick[3]}" >"$run/buttons$1.in"
}
write_another_key() { stick_has if-empty "$login" && key=$(openssl rand -base64 32) save if-empty; }
write_an_unknown_zone() { save if-empty "$login" 'time_zone: Europe/Berlim'; }
checks_the_file_as_the_command_does() {
    cp --sparse=always "$run/stick" "$run/used" || return
    plug_in_again 1 write_an_unknown_zone || return
    gets_to_show 1 'no zone Europe/Berlim' || return

    ! on_pc 1 grep Berlim /etc/cluster-os/node.yaml || because "the machine has taken the file" || return
    plug_in_again 1 cp --sparse=always "$run/used" "$run/stick" || return
    within "$generous" on_pc 1 test -e /dev/sda
}
keeps_a_later_change() {
    settings if-empty "$login" 'time_zone: Europe/Berlin' | on_pc 1 node-agent config apply - || return
    plug_in_again 1 save if-empty "$login" 'gpu: false' || return
    gets_to_show 1 'is not used: it would undo later changes' || return

    on_pc 1 grep Berlin /etc/cluster-os/node.yaml || because "the machine has lost its time zone" || return
    plug_in_again 1 cp --sparse=always "$run/used" "$run/stick" || return
    within "$generous" on_pc 1 test -e /dev/sda
}
names_an_ignored_file() {
    cp --sparse=always "$run/stick" "$run/used" || return
    plug_in_again 1 write_another_key || return
    gets_to_show 1 'is not used: its auth_key is not that of this machine' || return
    on_pc 1 true || return
    press_the_button 1 || return
    cp "$run/used" "$run/stick"
}

spares_a_second_pc() {
    power_pc 2 "${first_stick[@]}" "${sata[@]}"
    gets_to_show 2 'unable to install: /dev/sda has data (partitions)' "write 'install: erase'" || return
    press_the_button 2 || return
    is_untouched "$run/laptop"
}
# The second PC has refused to install with the same value of `install`. That must not stop the third from trying.
the_firmware_refuses() {
    local empty=(-drive "if=none,id=disk,format=raw,file=$run/empty" -device 'nvme,serial=empty,drive=disk')
    truncate -s 2G "$run/empty" || return
    install_uefi 3 "${empty[@]}" || return
    fill_the_variables 3 || return
    power_pc 3 "${stick[@]}" "${empty[@]}"
    choose_the_stick_once 3 || return
    gets_to_show 3 'will install itself' 'the firmware refuses to return to the stick: choose the stick again' || return

    : >"$run/screen3"
    choose_the_stick_once 3 || return
    gets_to_show 3 'the firmware refuses the boot entry' 'put /dev/nvme0n1 (QEMU NVMe Ctrl, 2.1 GB) first' 'take the stick out'
}
edit_the_stick_of_pc1() { mv "$run/used" "$run/stick" && save if-empty; }
names_a_foreign_stick() {
    within "$generous" slowly on_pc 3 true || return
    plug_in_again 3 edit_the_stick_of_pc1 || return
    gets_to_show 3 'is not used: the stick has installed another machine' || return
    on_pc 3 true || return
    pull_the_plug 3
}
spares_a_node() {
    new_stick || return
    save erase "$login" 'roles: {k3s: true}' || return
    cp --sparse=always "$run/disk" "$run/disk.before" || return
    power_pc 2 "${first_stick[@]}" "${nvme[@]}"
    gets_to_show 2 'this PC has a node already, on /dev/nvme0n1; take the stick out' 'node-agent install /dev/nvme0n1 --erase'
}
has_gossip() { on_pc 2 netstat -ltn | grep ':7946 '; }
a_refused_stick_stays_out() {
    gets_to_show 2 'this stick joins no cluster' || return
    within "$generous" slowly on_pc 2 true || return
    ! has_gossip || because "gossip runs" || return
    says 'waiting for new-stick' on_pc 2 initctl status k3s-binary
}
runs_from_the_stick_when_told() {
    printf '%s\n' "cluster: {auth_key: $key}" "$login" | on_pc 2 node-agent config apply - || return
    within "$generous" slowly has_gossip || return
    pull_the_plug 2 || return
    is_untouched "$run/disk"
}

step disks prepares
step waits-for-an-address-and-a-password waits
step counts-down counts_down
step the-button-cancels the_button_cancels
step a-controller-without-a-driver a_controller_without_a_driver
step installs-when-chosen-once installs
step erase-is-used-up has_used_up_erase
step takes-a-correction takes_a_correction
step lists-the-disks lists_the_disks
step checks-the-file-as-the-command-does checks_the_file_as_the_command_does
step keeps-a-later-change keeps_a_later_change
step names-an-ignored-file names_an_ignored_file
step spares-a-second-pc spares_a_second_pc
step the-firmware-refuses the_firmware_refuses
step names-a-foreign-stick names_a_foreign_stick
step spares-a-node spares_a_node
step a-refused-stick-stays-out a_refused_stick_stays_out
step runs-from-the-stick-when-told runs_from_the_stick_when_told
summary
