# shellcheck shell=bash disable=SC2154
# The microcode of Intel's and AMD's processors. The caller has sourced debian.sh, inventory.sh and programs.sh.

# Succeeds if the image is for PCs. The cloud kernel is for virtual machines, whose host loads the microcode.
is_for_pcs() { [[ $arch == amd64 && $release != *-cloud-* ]]; }

# `lay_microcode DIR` writes the two files that the kernel looks for below DIR.
lay_microcode() {
    local packages=$out/debian/microcode files=$1/kernel/x86/microcode
    fetch_current "$packages" true intel-microcode amd64-microcode iucode-tool
    record_packages "$packages" intel-microcode amd64-microcode
    mkdir -p "$files"
    cat "$packages"/usr/lib/firmware/amd-ucode/*.bin >"$files/AuthenticAMD.bin"
    # Debian repeats an update in the file of each processor that takes it. iucode_tool writes it once.
    run_debian "$packages/usr/sbin/iucode_tool" --quiet --write-to="$files/GenuineIntel.bin" "$packages/usr/lib/firmware/intel-ucode"
}

# `pack_microcode DIR` prints the archive that must begin the initramfs. The kernel reads it before it can decompress.
pack_microcode() (
    cd "$1" || exit
    # Intel's processors need an update at a multiple of 16 bytes. The header of this empty file moves it there.
    : >kernel/align
    find . -exec touch --date="@$SOURCE_DATE_EPOCH" {} +
    # The archive lacks the directories, so the kernel does not also unpack the files into the root, which is in memory.
    printf '%s\n' kernel/{align,x86/microcode/{GenuineIntel,AuthenticAMD}.bin} | cpio --quiet --reproducible --owner=0:0 -o -H newc
)
