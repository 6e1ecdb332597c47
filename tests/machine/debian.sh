#!/usr/bin/env bash
# Builds the disk image on each supported release of Debian, in a chroot. The images must have the same files, and must
# boot. A machine whose image differs only by Debian's previous kernel must take the upgrade. Run it before a
# release and after a change of images/appliance.
#
#   LAB_BIN=DIR tests/machine/debian.sh [RELEASE...]     DIR has the programs; the default is bookworm trixie
#   DEBIAN_ROOTS=DIR                                  keep the chroots in DIR, and reuse them in later runs
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

: "${LAB_BIN:?name the directory of the programs}"
# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
roots=${DEBIAN_ROOTS:-$run/roots}
if [ $# = 0 ]; then
    set -- bookworm trixie
fi

# `version FILE` prints the version of the image $run/FILE.
version() { sed -n '1s/^# ClusterOS //p' "$run/$1.packages"; }

# `build_on RELEASE FILE` builds $run/FILE in a minimal system of that release, so the build installs its own tools.
build_on() {
    local root=$roots/$1 suffix
    if [ ! -e "$root.complete" ]; then
        rm -rf --one-file-system "$root" || return
        mkdir -p "$root" || return
        debootstrap --variant=minbase "$1" "$root" || return
        touch "$root.complete" || return
    fi

    mkdir -p "$root"/{sources,programs,out} || return
    cp /etc/hosts /etc/resolv.conf "$root/etc/" || return
    # Without git, the build takes the date of Cargo.toml for that of the commit.
    rm -rf "$root"/sources/{images,rootfs} || return
    cp -Rp "$repo"/{images,rootfs,LICENSE,Cargo.toml} "$root/sources/" || return
    cp "$LAB_BIN"/{clusteros-init,logd,initctl,gossipd,node-agent,applianced} "$root/programs/" || return
    cp "$APPLIANCE_KEY" "$root/out/key.pem" || return

    unshare --mount --pid --fork --mount-proc="$root/proc" chroot "$root" env -i PATH=/usr/bin:/usr/sbin LAB_BIN=/programs \
        APPLIANCE_KEY=/out/key.pem APPLIANCE_IMAGE=/out/image APPLIANCE_KERNEL="$APPLIANCE_KERNEL" \
        APPLIANCE_WORDS=norandmaps /sources/images/appliance/disk/build || return
    for suffix in '' .upgrade .packages; do
        mv "$root/out/image$suffix" "$run/$2$suffix" || return
    done
}

# `files RELEASE` prints the checksums of the files on both partitions of that image, and of those in its initramfs.
files() (
    mkdir -p "$run/files-$1"/{esp,config,root} &&
        cd "$run/files-$1" || exit
    mcopy -s -i "$run/$1@@1M" '::*' esp &&
        mcopy -s -i "$run/$1@@513M" '::*' config || exit
    # The initramfs is compared unpacked, because each release of zstd compresses differently.
    unpack_initramfs esp/EFI/clusteros/*.initrd root &&
        rm esp/EFI/clusteros/*.initrd || exit
    # Lists each path with its mode and link target, and then the checksums of the regular files.
    find . -printf '%p %m %l\n' -type f -fprint0 ../names | sort &&
        sort -z ../names | xargs -0 sha256sum
)
# `same_files RELEASE FIRST` compares the files of two images.
same_files() { files "$1" >"$run/sums-$1" && diff "$run/sums-$2" "$run/sums-$1"; }

# `build_previous RELEASE` builds $run/previous with the second newest kernel that Debian still has.
build_previous() {
    local kernel
    kernel=$(sed -n "s/^Package: \(linux-image-[0-9][^-]*${APPLIANCE_KERNEL#linux-image}\)\$/\1/p" \
        "$roots/$1"/sources/target/appliance/debian/apt/lists/*_Packages | sort -urV | sed -n 2p)
    [ -n "$kernel" ] || because "Debian has only one kernel" || return
    APPLIANCE_KERNEL=$kernel build_on "$1" previous || return
    diff "$run/previous.packages" "$run/$1.packages" | grep '^[<>] [^#]' >"$run/changes" || true
    [ "$(wc -l <"$run/changes")" = 2 ] || because "the images do not differ in one package: $(<"$run/changes")"
}

# `runs_build FILE` waits until the machine runs that image and its kernel, has marked it good, and is healthy.
runs_build() {
    within "$generous" status_has "system     $(version "$1")"$'\n' &&
        within "$generous" inside initctl status ||
        because "it does not run $(version "$1"): $(inside node-agent status; inside initctl status)" || return
    has "$(<"$run/$1.packages")" "linux-image-$(inside uname -r)"$'\t' || return
    # The test network has no time server.
    ! grep -ahE ' (warning|error): ' "$run/node1/console.log" | grep -v 'no time server' >"$run/complaints" ||
        because "the boot complains: $(<"$run/complaints")"
}

# `boots FILE` boots a new disk with that image.
boots() {
    appliance stop || return
    rm -rf "$run/disks" || return
    ln -f "$run/$1" "$run/image" || return
    appliance 1 || because "the machine does not come up: $(tail -n 5 "$run/node1/console.log")" || return
    runs_build "$1" || return
    inside node-agent info >"$run/before"
}

# `upgrades FILE` upgrades the running machine to that image.
upgrades() {
    offer "$1" || return
    inside node-agent upgrade "$url" || return
    inside initctl reboot || return
    runs_build "$1" || return
    same_node
}

openssl genpkey -algorithm ed25519 -out "$APPLIANCE_KEY"
for release; do
    step "build-on-$release" build_on "$release" "$release"
    step "files-of-$release" same_files "$release" "$1"
done
step build-with-the-previous-kernel build_previous "$1"
step "boot-$1" boots previous
step a-newer-package-is-an-upgrade upgrades "${*: -1}"
for release in "${@:2}"; do step "boot-$release" boots "$release"; done
summary
