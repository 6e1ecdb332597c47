# shellcheck shell=bash disable=SC2154,SC2034
# Functions shared by the build scripts in images/appliance. The caller defines $repo, $out, `fail` and `say`,
# and $arch if it does not build for amd64.

# shellcheck source=images/lib/cross.sh
. "$repo/images/lib/cross.sh"

# Checks for Rust and installs a linker, if cargo has to build. It then locks $out against other builds.
prepare_build() {
    if [ -z "${LAB_BIN:-}" ]; then
        require_rust "$repo"
        install_packages "${linker_packages[@]}"
    fi
    mkdir -p "$out"
    alone "$out"
}

# Sets $bin to the directory of our programs. That is LAB_BIN if it is set; otherwise cargo builds them first.
build_programs() {
    if [ -n "${LAB_BIN:-}" ]; then
        bin=$(readlink -f "$LAB_BIN")
        return
    fi
    say "building release binaries (some minutes the first time)"
    # Descriptor 8 holds the build lock. It is closed because cargo may start a compiler cache daemon, which would keep
    # the lock.
    (cd "$repo" && cargo build --release --bins 8>&-) || fail "unable to build: cargo failed; its messages are above"
    bin=${CARGO_TARGET_DIR:-$repo/target}/$(rustc -vV | sed -n 's/^host: //p')/release
}

# `kernel_package META` prints the package that the metapackage META depends on, such as linux-image-6.1.0-59-amd64. It
# prints nothing if apt's package lists lack META.
kernel_package() {
    { LC_ALL=C apt-cache "${apt_options[@]}" depends "$1" 2>/dev/null || true; } |
        sed -n 's/.*Depends: \(linux-image-[^ ]*\).*/\1/p' | head -n 1
}

# `kernel DIR META` unpacks the kernel of the metapackage META into DIR, unless DIR already has a kernel. It sets
# $release to the kernel release.
kernel() {
    local directory=$1 meta=$2 package
    if ! compgen -G "$directory/boot/vmlinuz-*" >/dev/null; then
        [ -n "${arch:-}" ] || [ "$host_arch" = amd64 ] ||
            fail "unable to fetch a kernel: this one is for amd64 alone; build there, or only the disk with images/appliance/disk/build"
        package=$(kernel_package "$meta")
        if [ -z "$package" ]; then
            apt-get "${apt_options[@]}" update >/dev/null || fail "unable to read Debian's package lists: apt-get update failed; its messages are above"
            package=$(kernel_package "$meta")
        fi
        [ -n "$package" ] || fail "unable to find Debian's kernel: no $meta in the package lists, as on Ubuntu; build on Debian"
        unpack "$directory" "$package"
    fi
    # Debian 13 has the modules below /usr.
    [ -e "$directory/lib" ] || ln -s usr/lib "$directory/lib"
    release=$(basename "$directory"/lib/modules/*)
    [ -e "$directory/lib/modules/$release/modules.dep" ] || depmod -b "$directory" "$release"
}
