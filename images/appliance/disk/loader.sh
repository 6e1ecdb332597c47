# shellcheck shell=bash disable=SC2154,SC2034
# Writes the unified kernel image $work/system.efi, and the disk $image with its boot loader. images/appliance/disk/build
# sources this file after it has written $work/initrd.

case $arch in
amd64) efi=x64 efi_target=x86_64-efi consoles='console=tty0 console=ttyS0 ' ;;
# The serial port is ttyAMA0 in QEMU, ttyS1 on a Raspberry Pi 4, and ttyS0 on many servers. The firmware names it.
arm64) efi=aa64 efi_target=arm64-efi consoles='' ;;
esac
stub=$loader/usr/lib/systemd/boot/efi/linux$efi.efi.stub

# --- the unified kernel image: systemd-boot starts it whole, and for GRUB a node unpacks it ---------------------------

# A node with GRUB refuses an image without CLUSTEROS_GRUB.
printf 'ID=clusteros\nNAME="ClusterOS"\nPRETTY_NAME="ClusterOS %s"\nVERSION_ID=%s\nCLUSTEROS_GRUB=1\n' "$version" "$version" \
    >"$work/osrel"
# A node refuses an image with which it would lose its k3s.
if [ -n "$k3s_binary" ]; then supply=program; elif [ -n "$k3s" ]; then supply=tools; else supply=nothing; fi
echo "CLUSTEROS_K3S=$supply" >>"$work/osrel"
# The self-tests of the ciphers would take a tenth of the boot. Mainline Linux leaves them out by default.
arguments="${consoles}quiet panic=10 cryptomgr.notests rdinit=/init${APPLIANCE_WORDS:+ $APPLIANCE_WORDS}"
printf '%s\0' "$arguments" >"$work/cmdline"
cp "$tree/boot/vmlinuz-$release" "$work/linux"
link_uki "$stub" "$work" "$work/system.efi"
verify_uki "$stub" "$work" "$work/system.efi"

# --- the boot loader -------------------------------------------------------------------------------------------------

# Puts the image and its boot entry on the ESP, as src/cluster-node/upkeep/upgrade/boot_loader.rs does for later ones.
add_first_image() {
    local files=$work/esp/EFI/clusteros/$version entry=$work/esp/loader/entries/clusteros-$version.env
    cp "$work/linux" "$files.linux"
    cp "$work/initrd" "$files.initrd"
    # The kernel splits its arguments at spaces outside of double quotes.
    {
        printf start
        grep -oE '([^[:space:]"]|"[^"]*")+' <<<"$arguments" | sed "s/\"//g; s/'/'\\\\''/g; s/.*/ '&'/" | tr -d '\n'
        echo
    } >"$files.grub"
    # Only newer images are installed, so this one has the lowest order.
    printf '# GRUB Environment Block\nversion=%s\norder=0\ntries=good\n' "$version" >"$entry"
}

# UEFI starts shim, which Microsoft has signed. shim verifies GRUB, and GRUB the kernel, by Debian's key.
add_uefi_loader() {
    local package
    mkdir -p "$work"/esp/EFI/{BOOT,debian}
    cp "$loader/usr/lib/shim/shim$efi.efi.signed" "$work/esp/EFI/BOOT/BOOT${efi^^}.EFI"
    # If an earlier system has left a request to enrol a key, shim does not boot without MokManager.
    cp "$loader/usr/lib/shim/mm$efi.efi.signed" "$work/esp/EFI/BOOT/mm$efi.efi"
    cp "$loader/usr/lib/grub/$efi_target-signed/grub$efi.efi.signed" "$work/esp/EFI/BOOT/grub$efi.efi"
    # The signed GRUB reads this path on its own partition.
    echo 'source /EFI/clusteros/grub.cfg' >"$work/esp/EFI/debian/grub.cfg"
    for package in shim-signed "grub-efi-$arch-signed"; do
        cp "$loader/usr/share/doc/$package/copyright" "$work/esp/EFI/debian/$package.txt"
    done
}

# `poke FILE OFFSET BYTES` overwrites a part of FILE. BYTES has the escapes of printf.
poke() { printf %b "$3" | dd of="$1" bs=1 seek="$2" conv=notrunc status=none; }

# A BIOS starts the code in sector 0, which loads GRUB's core image from partition 4. grub-install would need a block
# device, so this function sets the same fields.
add_bios_loader() {
    local modules=$loader/usr/lib/grub/i386-pc
    # The search tries GRUB's own ESP first. That is unreadable only while an install is incomplete, and the stick must
    # then boot. UEFI goes on to the next disk by itself, but a BIOS may boot only the first.
    # shellcheck disable=SC2016 # GRUB's variables
    printf '%s\n' 'search.file /EFI/clusteros/grub.cfg root $root' 'set prefix=($root)/EFI/clusteros' \
        'configfile $prefix/grub.cfg' exit >"$work/early.cfg"
    run_debian "$loader/usr/bin/grub-mkimage" \
        --format i386-pc --directory "$modules" --prefix '(,gpt1)/EFI/clusteros' --config "$work/early.cfg" \
        --output "$work/core.img" \
        biosdisk part_gpt fat search_fs_file configfile normal linux chain loadenv probe regexp test echo sleep minicmd
    [ "$(stat -c %s "$work/core.img")" -le $((2014 * 512)) ] || unbootable "GRUB's core image does not fit into its partition"
    head -c 440 "$modules/boot.img" >"$work/boot.img"
    # The boot code loads sector 34, and that one loads the rest, from sector 35.
    poke "$work/boot.img" $((0x5c)) '\x22\0\0\0\0\0\0\0'
    poke "$work/core.img" $((0x1f4)) '\x23\0\0\0\0\0\0\0'
    # Two NOPs enable the check for a BIOS that passes a wrong drive number.
    poke "$work/boot.img" $((0x66)) '\x90\x90'
    dd if="$work/boot.img" of="$image" conv=notrunc status=none
    dd if="$work/core.img" of="$image" seek=34 conv=notrunc status=none
}

# --- the disk --------------------------------------------------------------------------------------------------------

# `fat DIR MEGABYTES LABEL [OPTION]` creates the FAT image $work/DIR.fat from the files in $work/DIR. OPTION is passed
# to mformat.
fat() {
    local file=$work/$1.fat path
    find "$work/$1" -exec touch --date="@$SOURCE_DATE_EPOCH" {} +
    truncate -s "$2M" "$file"
    mformat -i "$file" -v "$3" -N "$(printf '%08x' "$SOURCE_DATE_EPOCH")" -T $(($2 * 2048)) -h 255 -s 63 ${4:+"$4"} ::
    # A recursive mcopy would take the files in the order of the host's file system.
    while read -r path; do
        if [ -d "$work/$1/$path" ]; then mmd -i "$file" "::$path"; else mcopy -i "$file" -m -Q "$work/$1/$path" "::$path"; fi
    done <<<"$(find "$work/$1" -mindepth 1 -printf '%P\n' | sort)"
}
say "writing the disk"
mkdir -p "$work"/esp/{EFI/clusteros,loader/entries} "$work/config/units.d"
cp "$here/grub.cfg" "$work/esp/EFI/clusteros/"
add_first_image
add_uefi_loader
add_raspberry_pi "$work/esp"
cp "$config" "$work/config/node.yaml"
if [ -n "$k3s_binary" ] && [ "$config" = "$here/config/node.yaml" ]; then cat "$here/config/k3s.yaml" >>"$work/config/node.yaml"; fi
if [ -n "${APPLIANCE_CHANNEL:-}" ] && [ "$config" = "$here/config/node.yaml" ]; then
    cat >>"$work/config/node.yaml" <<END

# New releases appear in this channel, and the machines tell you. With a window, they also install them by themselves.
upgrade:
  channel: "$APPLIANCE_CHANNEL"
  #window: "0 3 * * 0"
END
fi
fat esp 512 ESP -F
fat config 32 CONFIG

image=$work/image
# The image includes free space for the data partition, because a virtual machine may use the file without enlarging it.
# It still fits on a 1 GB USB stick.
truncate -s 900M "$image"
# The first boot replaces these GUIDs, because two disks written from one image must have different ones.
# Windows rewrites a GPT as if its entries ended just before the first usable sector, which is true only of sector 34.
table='label: gpt
label-id: 3AB9C1A3-5D6B-4E0B-9B7C-2F0E5A0C1D00
first-lba: 34
start=2048, size=1048576, type=C12A7328-F81F-11D2-BA4B-00A0C93EC93B, uuid=3AB9C1A3-5D6B-4E0B-9B7C-2F0E5A0C1D01, name="esp"
start=1050624, size=65536, type=EBD0A0A2-B9E5-4433-87C0-68B6B72699C7, uuid=3AB9C1A3-5D6B-4E0B-9B7C-2F0E5A0C1D02, name="config"'
# Number 3 stays free for the data partition.
[ "$arch" != amd64 ] || table+='
4 : start=34, size=2014, type=21686148-6449-6E6F-744E-656564454649, uuid=3AB9C1A3-5D6B-4E0B-9B7C-2F0E5A0C1D04, name="bios"'
sfdisk --quiet "$image" <<<"$table"
[ "$arch" != amd64 ] || add_bios_loader
dd if="$work/esp.fat" of="$image" bs=1M seek=1 conv=notrunc,sparse status=none
dd if="$work/config.fat" of="$image" bs=1M seek=513 conv=notrunc,sparse status=none
