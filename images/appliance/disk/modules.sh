# shellcheck shell=bash disable=SC2154
# The kernel of the disk image, its modules, and their firmware. The caller has sourced debian.sh, inventory.sh,
# programs.sh and microcode.sh, and defines $k3s.

# `index_modules TREE` decompresses the modules of an unpacked kernel, and writes their modules.dep. The image is smaller
# if it compresses all modules together, and they load faster.
index_modules() {
    ln -s usr/lib "$1/lib"
    find "$1/lib/modules" -name '*.ko.xz' -print0 | xargs -0 -r -n 200 -P "$(nproc)" xz --decompress
    depmod -C /dev/null -b "$1" "$(basename "$1"/lib/modules/*)"
}

# `fetch_kernel TREE PACKAGE` unpacks a kernel, or the current one of a metapackage, into TREE. It sets $release.
fetch_kernel() {
    local package
    package=$(kernel_package "$2")
    fetch_current "$1" index_modules "${package:-$2}"
    record_packages "$1" "${package:-$2}"
    release=$(basename "$1"/lib/modules/*)
}

# `add_modules TREE ROOT` copies modules from the unpacked kernel TREE to the root file system ROOT.
add_modules() {
    local tree=$1 root=$2 wanted unwanted from to
    # The image gets these kernel modules and their dependencies: drivers for disks, network cards and keyboards, file
    # systems, and networking.
    wanted='drivers/(ata|block|char/hw_random|firmware|hid|hv|input/serio|message/fusion|mmc|nvme|scsi|usb/(host|storage)|virtio|watchdog|xen)/'
    wanted+='|drivers/net/(ethernet|hyperv|mdio|phy|usb|vmxnet3|vxlan|wireguard)/|drivers/net/(bonding/|macvlan|tun|veth|virtio_net|xen-netfront)'
    # Intel's watchdog device is created by lpc_ich or i2c-i801. NVMe disks may sit behind a VMD controller.
    wanted+='|drivers/(mfd/lpc_ich|i2c/busses/i2c-i801|pci/controller/vmd)'
    # The power button is an ACPI device, or a GPIO line on some small PCs. evdev delivers its events.
    wanted+='|drivers/(acpi/button|input/(evdev|keyboard/gpio_keys|misc/soc_button_array))'
    wanted+='|fs/(efivarfs|ext4|fat|fuse|nls|overlayfs)/|net/(8021q|bridge|ipv4|ipv6|netfilter)/|crypto/crc32c'
    # A hypervisor provides a NoCloud volume, the port of the guest agent, and Hyper-V's PCI bus.
    wanted+='|fs/isofs/|drivers/(char/virtio_console|pci/controller/pci-hyperv)\.'
    # A small PC needs these to lower its clock, to report temperatures and a battery, and to control its fan.
    wanted+='|drivers/(cpufreq/acpi-cpufreq|hwmon/(coretemp|k10temp)|acpi/(ac|battery|fan|thermal))\.'
    # Zigbee and Z-Wave sticks and many UPSs are USB serial ports. Large sticks come with exFAT.
    wanted+='|drivers/usb/(class/cdc-acm|serial/(ch341|cp210x|ftdi_sio|pl2303))\.|fs/exfat/'
    # A Raspberry Pi 4 needs the regulators for its SD card, and the reset driver for USB. Its other drivers are above.
    wanted+='|drivers/(regulator/(fixed|gpio-regulator)|reset/reset-raspberrypi|cpufreq/(cpufreq-dt|raspberrypi-cpufreq))\.'
    wanted+='|drivers/(thermal/broadcom/|usb/dwc2/|usb/phy/phy-generic)'
    # A backup reads a snapshot of the data partition.
    wanted+='|drivers/md/dm-(mod|snapshot)\.'
    if [ -n "$k3s" ]; then
        # Volumes need these, and the ciphers of SMB and LUKS, which no module names as dependencies.
        wanted+='|fs/(nfs/nfs(v3|v4)?\.|xfs/|cifs/|smb/client/|btrfs/|ceph/)|drivers/md/dm-crypt\.'
        wanted+='|crypto/(aesni-intel|algif_skcipher|ccm|cmac|ctr|drbg|ecb|gcm|ghash-generic|jitterentropy_rng|seqiv|sha512_generic|xts)\.'
        # kube-proxy with IPVS and the node-local DNS cache need a dummy interface; other network plugins the other two.
        wanted+='|drivers/net/(dummy|geneve|ipvlan/ipvlan)\.'
        # The CNI plugin `bandwidth` shapes the traffic of a pod with these.
        wanted+='|drivers/net/ifb\.|net/sched/(act_mirred|cls_u32|sch_htb|sch_ingress|sch_tbf)\.'
    fi
    # The drivers for data centre adapters are left out, since they make up a quarter of all drivers.
    unwanted='block/(aoe|drbd|mtip32xx|rnbd)|ethernet/(brocade|cavium|chelsio|cisco|emulex|fungible|hisilicon|huawei|mellanox|myricom|neterion'
    unwanted+='|netronome|pensando|qlogic|sfc|tehuti)|scsi/(aic94xx|be2iscsi|bfa|bnx2fc|bnx2i|csiostor|cxgbi|elx|fcoe|fnic|libfc|lpfc|qedf|qedi|qla2xxx|qla4xxx|snic)'
    # These drivers for cards of the 1990s do not work without firmware, which the packages below lack.
    unwanted+='|ethernet/(adaptec|alteon)|scsi/(qla1280|wd719x)'
    [ -n "$k3s" ] || unwanted+='|block/rbd'
    from=$tree/lib/modules/$release
    to=$root/lib/modules/$release
    mkdir -p "$to"
    cp "$from"/modules.{builtin,builtin.modinfo,order} "$to/"
    grep -E "^[^:]*/($wanted)" "$from/modules.dep" | grep -vE "^[^:]*/($unwanted)" | tr -d : | tr ' ' '\n' | sort -u |
        (cd "$from" && cpio --quiet --pass-through --make-directories "$to")
    if is_for_pcs; then add_gpu_modules "$from" "$root"; fi
    # Each release of depmod writes other files.
    run_debian "$system/usr/sbin/depmod" -C /dev/null -b "$root" "$release"
    add_firmware "$root"
    if is_for_pcs; then (cd "$root" && find lib/firmware/i915 -type f -printf '/%p\n' | sort) >>"$root/$gpu_files"; fi
}

# This file lists the modules and the firmware that only `gpu: true` needs. Without that setting the boot deletes them.
gpu_files=usr/share/cluster-os/gpu-files

# `add_gpu_modules FROM ROOT` adds Intel's graphics driver, and keeps it from loading by itself: it hangs some small PCs.
add_gpu_modules() {
    local root=$2 modules=lib/modules/$release file
    mkdir -p "$root"/{etc/modprobe.d,usr/share/cluster-os}
    # Arc cards and protected video need the drivers of the Management Engine.
    grep -E '^[^:]*/(i915|mei[-_](me|gsc|pxp))\.ko' "$1/modules.dep" | tr -d : | tr ' ' '\n' | sort -u | while read -r file; do
        [ ! -e "$root/$modules/$file" ] || continue
        install -D -m 644 "$1/$file" "$root/$modules/$file"
        echo "/$modules/$file"
    done >"$root/$gpu_files"
    grep -q '/i915\.ko' "$root/$gpu_files" || fail "unable to find the module i915 in $release; name another APPLIANCE_KERNEL"
    # The Management Engine would also bring its watchdog, which cannot reset the machine.
    { sed 's|.*/||; s/\.ko.*//; s/-/_/g' "$root/$gpu_files" && echo mei_wdt; } | sed 's/^/blacklist /' >"$root/etc/modprobe.d/gpu.conf"
}

# `add_firmware ROOT` adds the files that the modules in ROOT name. /usr/share/doc/firmware lists the package of each.
# A driver also names files for chips that work without them, so a missing file is no error.
add_firmware() {
    local root=$1 packages=(firmware-{realtek,bnx2,bnx2x,intel-misc,misc-nonfree}) files file package found
    mapfile -t files < <(find "$root/lib/modules/$release" -name '*.ko*' -exec modinfo -F firmware {} + | sort -u)
    [ "${#files[@]}" != 0 ] || return 0
    if is_for_pcs; then packages+=(firmware-intel-graphics); fi
    for package in "${packages[@]}"; do fetch_current "$out/debian/$package" true "$package"; done
    mkdir -p "$root/usr/share/doc"
    for file in "${files[@]}"; do
        for package in "${packages[@]}" missing; do
            found=$out/debian/$package/usr/lib/firmware/$file
            [ -f "$found" ] || continue
            install -D -m 644 "$found" "$root/lib/firmware/$file"
            record_packages "$out/debian/$package" "$package"
            break
        done
        echo "$file $package"
    done >"$root/usr/share/doc/firmware"
    ! grep -E '^(bnx2x?|i915|rtl_nic)/.* missing$' "$root/usr/share/doc/firmware" >&2 ||
        say "warning: Debian's packages lack the firmware above, so these cards may not work"
}
