# shellcheck shell=bash disable=SC2154,SC2034
# What the build and the boot of a disk need of the host. The scripts that compile for minutes before they get there ask
# for it first. The caller has sourced host.sh, and defines $repo, `fail` and `say`.

# shellcheck source=images/lib/cross.sh
. "$repo/images/lib/cross.sh"
# shellcheck source=images/appliance/debian.sh
. "$repo/images/appliance/debian.sh"

# `check_key VARIABLE` exits with an error unless VARIABLE names a private Ed25519 key outside the repository.
check_key() {
    local key=${!1} make='umask 077; set -C; openssl genpkey -algorithm ed25519'
    [[ $(readlink -m "$key") != "$repo"/* ]] || fail "unable to use $1: $key is among the sources; keep it outside of $repo"
    [ -e "$key" ] || fail "unable to read $1: there is no $key; make it once, and keep it safe: ($make >'$key')"
    [ "$(openssl pkey -in "$key" -pubout -outform DER | wc -c)" = 44 ] ||
        fail "unable to use $1: $key is no private Ed25519 key in PEM; make one, and name it: ($make >~/clusteros.pem)"
}

# `require_for_disk ARCH` installs the tools of images/appliance/disk/build, and checks its variables.
require_for_disk() {
    local machine needed=(cpio:cpio depmod:kmod mformat:mtools sfdisk:fdisk zstd:zstd xz:xz-utils objcopy:binutils
        openssl:openssl jq:jq "$debian_keyring:debian-archive-keyring")
    machine=$(machine_of "$1") || exit
    [[ -z ${APPLIANCE_CHANNEL:-} || $APPLIANCE_CHANNEL =~ ^https?://[][A-Za-z0-9._~:/%@+=-]+/$ ]] ||
        fail "unable to use APPLIANCE_CHANNEL: $APPLIANCE_CHANNEL is no URL of a directory; name one such as https://example.org/channel/"
    [[ -z ${APPLIANCE_KERNEL:-} || $APPLIANCE_KERNEL =~ ^linux-image-[a-z0-9.+-]+$ ]] ||
        fail "unable to use APPLIANCE_KERNEL: $APPLIANCE_KERNEL is no kernel package; name one such as linux-image-$1"

    [ "$1" = "$host_arch" ] || needed+=("qemu-$machine:qemu-user" "$machine-linux-gnu-objcopy:binutils-${machine/_/-}-linux-gnu")
    install_packages "${needed[@]}"

    [ -n "${APPLIANCE_KEY:-}" ] || return 0
    check_key APPLIANCE_KEY
    [ -z "${APPLIANCE_NEXT_KEY:-}" ] || check_key APPLIANCE_NEXT_KEY
}

# `require_for_release_disks ARCH` does the same for images/release-disks.
require_for_release_disks() {
    [ -z "${APPLIANCE_WORDS:-}" ] || fail "unable to make a release: APPLIANCE_WORDS would be in every image; unset it"
    require_for_disk "$1"
    install_packages qemu-img:qemu-utils
}

# Prints the architectures of a release. With LAB_BIN, it has the second one only if that has prebuilt programs too.
release_arches() {
    echo "$host_arch"
    [[ -z ${LAB_BIN:-} || -n ${LAB_BIN_ARM64:-}${LAB_BIN_AMD64:-} ]] || return 0
    if [ "$host_arch" = amd64 ]; then echo arm64; else echo amd64; fi
}

ovmf=/usr/share/OVMF/OVMF aavmf=/usr/share/AAVMF/AAVMF_CODE.fd u_boot=/usr/lib/u-boot/qemu_arm64/u-boot.bin

# The command that runs another one in a new network namespace.
in_own_network=(unshare --net)
[ "$(id -u)" = 0 ] || in_own_network+=(--map-root-user)

# `require_for_boot [ARCH...]` installs what images/appliance/run needs for disks of these architectures, or without one
# for an initramfs, and checks that this host can connect the machines.
require_for_boot() {
    local programs=(qemu-system-x86_64:qemu-system-x86 ip:iproute2 jq:jq)
    [[ ${APPLIANCE_FIRMWARE:-uefi} =~ ^\ *((bios|uefi|secure|u-boot)(\ +|$))+$ ]] ||
        fail "unable to boot with APPLIANCE_FIRMWARE='$APPLIANCE_FIRMWARE': no such firmware; name bios, uefi, secure or u-boot"
    "${in_own_network[@]}" true ||
        fail "unable to boot machines: no network namespace can be made here; run this as root, and give a container --privileged"
    [[ $# == 0 || -c /dev/net/tun ]] ||
        fail "unable to boot machines: there is no /dev/net/tun; run 'modprobe tun' as root, and give a container --privileged"

    [ $# = 0 ] || programs+=("${ovmf}_CODE_4M.fd:ovmf" mcopy:mtools dnsmasq:dnsmasq-base busybox:busybox-static)
    [[ $* != *arm64* ]] || programs+=(qemu-system-aarch64:qemu-system-arm "$aavmf:qemu-efi-aarch64")
    [[ ${APPLIANCE_FIRMWARE:-} != *u-boot* ]] || programs+=("$u_boot:u-boot-qemu")
    install_packages "${programs[@]}"
}
