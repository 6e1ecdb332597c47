#!/usr/bin/env bash
# Builds the image for PCs as a release has it, and boots it in QEMU. It checks the microcode, the time zones, the SBOM,
# the links to devices, a card without a driver, and that Intel's graphics driver loads only by request.
# QEMU has neither that GPU nor microcode to replace.
#
#   tests/machine/pc.sh                LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

APPLIANCE_KERNEL=linux-image-amd64
# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
root=$run/root firmware=$repo/target/appliance/debian/microcode/usr/lib/firmware

builds() {
    first --k3s-tools || return
    mcopy -i "$run/image@@1M" '::EFI/clusteros/*.initrd' "$run/initrd" || return
    unpack_initramfs "$run/initrd" "$root" || return
    [ "$(stat -c %s "$run/image.upgrade")" -le 100000000 ] ||
        because "the upgrade file has $(stat -c %s "$run/image.upgrade") bytes"
}
# The updates are those for Core processors of the 4th and the 12th generation, and for Zen 2.
has_microcode() {
    python3 - "$run/initrd" "$root"/kernel/x86/microcode/{GenuineIntel,AuthenticAMD}.bin \
        "$firmware"/{intel-ucode/06-3c-03*,intel-ucode/06-97-02,amd-ucode/microcode_amd_fam17h.bin} <<'END'
import sys
initrd, intel, amd, haswell, alder_lake, zen = (open(path, "rb").read() for path in sys.argv[1:])
assert initrd.index(intel) % 16 == 0, "Intel's updates are not aligned"
assert intel.count(haswell) == 1 and intel.count(alder_lake) == 1 and zen in amd, "an update is missing or repeated"
END
}
names_sources() {
    jq -e '[.. | objects | select(.type == "operating-system").name] == ["debian"] and (
        [.components[] | select(.purl // "" | startswith("pkg:deb/"))] | all(.licenses != []) and
        (map({key: (.name | sub("^linux-image.*"; "kernel")), value: .properties[0].value}) | from_entries |
            .libc6 == "glibc" and .kernel == "linux" and ."intel-microcode" == "intel-microcode"))' "$run/image.cdx.json"
}
boots() {
    truncate -s 8M "$run/sata" || return
    APPLIANCE_QEMU="-device qemu-xhci -chardev null,id=dongle -device usb-serial,chardev=dongle,serial=A1,always-plugged=on \
        -drive if=none,id=sata,format=raw,file=$run/sata -device ide-hd,drive=sata,model=Disk,serial=S1" appliance 1 || return
    within "$generous" inside initctl status || return
    ! inside dmesg | grep -i 'initramfs unpacking failed' || return
    inside test ! -e /kernel || because "the microcode stays in memory"
}
has_time_zones() { [ "$(inside sh -c 'date +%Z; TZ=Asia/Tokyo date +%Z')" = $'UTC\nJST' ]; }
links_to() { [ "$(inside readlink -f "$1")" = "$2" ] || because "the links are: $(inside ls -l "${1%/*}")"; }
has_links() {
    within "$generous" slowly links_to /dev/serial/by-id/usb-QEMU_QEMU_USB_SERIAL_A1-if00-port0 /dev/ttyUSB0 &&
        links_to /dev/disk/by-id/ata-Disk_S1 /dev/sda
}
takes_the_settings() {
    inside test ! -e /sys/module/i915 || return
    inside sh -c '{ cat /etc/cluster-os/node.yaml; echo "gpu: true"; echo "time_zone: Asia/Tokyo"; } | node-agent config apply -' || return
    within "$generous" slowly inside sh -c 'date +%Z | grep JST' || return
    inside sh -c 'reboot >/dev/null 2>&1 &' || return
    within "$very_generous" has_started 2 || return
    within "$generous" inside test -e /sys/module/i915 || return
    within "$generous" slowly inside node-agent status --check || return
    ! status_has gpu
}
# The card loses its driver, as if the image had none.
names_the_card() {
    # shellcheck disable=SC2016 # the guest's shell expands it
    inside sh -c 'card=$(readlink -f /sys/class/net/eth0/device/..) && echo "${card##*/}" >"$card/driver/unbind"' &&
        within "$generous" shows 'PCI 1af4:1000' ||
        because "the console says: $(tail -n 12 "$run/node1/console.log")" || return
}
# The boot may have deleted the driver's files, so this runs in the unpacked image.
keeps_the_gpu_off() {
    local file version modprobe=(chroot "$root" /usr/bin/modprobe)
    while read -r file; do [ -s "$root$file" ] || because "$file is missing" || return; done <"$root/usr/share/cluster-os/gpu-files"
    grep -q '/i915/.*guc' "$root/usr/share/cluster-os/gpu-files" || because "the list lacks the firmware" || return
    version=$(ls "$root/lib/modules") || return
    ln -s "$version" "$root/lib/modules/$(uname -r)" || return
    # -D prints what would be loaded. The alias is that of an N100's GPU.
    has "$("${modprobe[@]}" -D -a i915 mei_me mei_gsc mei_pxp)" /{i915,mei-me,mei-gsc,mei_pxp}.ko || return
    ! "${modprobe[@]}" -D -a -b -q i915 mei_me pci:v00008086d000046D1sv00000000sd00000000bc03sc00i00 | grep .
}

step disk builds
check the-microcode-comes-first has_microcode
check the-sbom-names-the-sources names_sources
check the-gpu-stays-off keeps_the_gpu_off
step boot boots
step time-zones has_time_zones
step links-by-id has_links
step the-zone-and-the-gpu-by-request takes_the_settings
step a-card-without-a-driver-is-named names_the_card
summary
