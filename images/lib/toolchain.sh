# shellcheck shell=bash disable=SC2154,SC2034
# Builds the programs of a disk image or a release with Debian 13's current C compiler, glibc and libgcc, whichever
# release the host has. The caller has sourced host.sh, cross.sh and appliance/debian.sh.

# `shipped_programs ARCH` prints the directory to which `build_shipped_programs` writes.
shipped_programs() { echo "$repo/target/shipped/$1/cargo/$(machine_of "$1")-unknown-linux-gnu/release"; }

# `fetch_toolchain DIR` unpacks the static libraries for $arch into DIR/libraries, and the compiler into DIR/compiler.
fetch_toolchain() {
    local out=$1/lists-$arch arch=$arch gnu=${machine/_/-}-linux-gnu libraries
    read_debian_lists
    # Debian's packages for cross builds have a copy of glibc that gets no security fixes, so they are not used.
    fetch_current "$1/libraries" link_system libc6-dev libgcc-14-dev linux-libc-dev
    if [ "$arch" != "$host_arch" ]; then
        out=$1/lists-$host_arch arch=$host_arch
        read_debian_lists
    fi
    libraries=$(missing_libraries {cpp-14,binutils}-"$gnu") ||
        fail "unable to find the libraries of Debian's compiler: apt-get failed; its messages are above"
    # shellcheck disable=SC2086 # the list is split into names
    fetch_current "$1/compiler" link_system {gcc-14,cpp-14,binutils}-"$gnu" $libraries
}

# `wrap_tool DIR NAME PROGRAM [ARGUMENT...]` writes the script DIR/bin/NAME, which runs PROGRAM with the compiler's
# libraries. The host's glibc may be too old for PROGRAM.
wrap_tool() {
    local libraries
    libraries=$1/compiler/usr/lib/$(uname -m)-linux-gnu
    printf '#!/bin/bash\nexec %s"$@"\n' "$(printf '%q ' "$libraries"/ld-linux-*.so.? --library-path "$libraries" "${@:3}")" >"$1/bin/$2"
    chmod +x "$1/bin/$2"
}

# `wrap_toolchain DIR` writes DIR/bin/cc, and DIR/packages.o, from which a program gets the lines for `linked_packages`.
wrap_toolchain() {
    local gnu=$machine-linux-gnu tools=$1/compiler/usr usr=$1/libraries/usr name
    mkdir -p "$1/bin"
    for name in ar as ld; do wrap_tool "$1" "$name" "$tools/bin/$gnu-$name"; done
    for name in cc1 collect2; do wrap_tool "$1" "$name" "$tools"/libexec/gcc*/"$gnu/14/$name"; done
    # For a linker with the name gcc, rustc would not choose LLD, as it does in other builds for amd64.
    wrap_tool "$1" cc "$tools/bin/$gnu-gcc-14" --sysroot="$1/libraries" -fno-use-linker-plugin \
        -B{"$1/bin","$usr/lib/gcc/$gnu/14","$usr/lib/$gnu"}/ -nostdinc -isystem"$usr"/{"lib/gcc/$gnu/14/include","include/$gnu",include}
    # GNU ld drops the comments of an object of which it retains no section.
    sed -e '1i .section .rodata.packages, "aR"; .byte 0' -e 's/\t/ /g; s/.*/.ident "Debian package: &"/' \
        "$1"/libraries/.packages/{libc6-dev,libgcc-14-dev}/line |
        "$1/bin/as" --noexecstack -o "$1/packages.o"
}

# `prepare_toolchain ARCH` fetches all that a build for ARCH needs, and sets $arch, $directory, $machine and $triple.
# It keeps the lock, so call it in a subshell.
prepare_toolchain() {
    arch=$1 directory=$repo/target/shipped/$1
    machine=$(machine_of "$arch")
    triple=$machine-unknown-linux-gnu
    require_rust "$repo"
    require_targets "$triple"
    # The host's compiler links only what runs during the build.
    install_packages "${linker_packages[@]}" "$debian_keyring:debian-archive-keyring"

    mkdir -p "$directory" "$cross"
    alone "$cross"
    fetch_toolchain "$directory"
    wrap_toolchain "$directory"
}

# `links_with_lld FLAG...` succeeds if rustc links for $triple with its own LLD. Only rustup's Rust on amd64 does, and only
# for amd64. It exits with an error if an empty program does not link at all.
links_with_lld() {
    local command
    command=$(rustc --target "$triple" "$@" --print link-args -o "$directory/empty" - <<<'fn main() {}') ||
        fail "unable to build: rustc cannot link a program for $triple; its messages are above"
    [[ $command == *-fuse-ld=lld* ]]
}

# `build_with_toolchain ARCH [ARGUMENT...]` builds release programs. The arguments go to cargo.
build_with_toolchain() {
    local arch directory machine triple inputs flags encoded
    prepare_toolchain "$1"

    # cargo does not notice a new C library or compiler. The kernel's headers change often, and add no code.
    inputs=$(grep -hv ^linux-libc-dev "$directory"/{libraries,compiler}/.complete "$directory/bin/cc")
    if [ "$inputs" != "$(cat "$directory/inputs" 2>/dev/null)" ]; then
        rm -rf "$directory/cargo/$triple"
        echo "$inputs" >"$directory/inputs"
    fi

    cd "$repo" || exit
    # Panic messages contain source paths. These are remapped, so that the programs do not depend on the build directory.
    flags=(-Ctarget-feature=+crt-static -Clinker="$directory/bin/cc" -Clink-arg="$directory/packages.o"
        --remap-path-prefix={"$repo=.","${CARGO_HOME:-$HOME/.cargo}=cargo"})
    # src/build.rs makes the programs smaller only if the flags name LLD.
    if links_with_lld "${flags[@]}"; then flags+=(-Clink-arg=-fuse-ld=lld); fi
    # A relative relocation then takes a bit, which saves 60 KB. The programs for arm64 have fixed addresses.
    [ "$arch" != amd64 ] || flags+=('-Clink-arg=-Wl,-z,pack-relative-relocs')
    printf -v encoded '\037%s' "${flags[@]}"

    say "building the programs for $arch (some minutes the first time)"
    # The programs have the date of the commit. Another date for the image would make cargo compile them again.
    [ ! -e .git ] || unset SOURCE_DATE_EPOCH
    # The crate ring has C code. A compiler cache daemon would keep the lock on descriptor 8.
    env CARGO_ENCODED_RUSTFLAGS="${encoded:1}" "CC_${triple//-/_}=$directory/bin/cc" "AR_${triple//-/_}=$directory/bin/ar" \
        cargo build --release --locked --target "$triple" --target-dir "$directory/cargo" "${@:2}" 8>&- ||
        fail "unable to build: cargo failed; its messages are above"
}

# `build_shipped_programs ARCH [ARGUMENT...]` does that in a subshell, so the caller keeps its lock and its apt options.
build_shipped_programs() (build_with_toolchain "$@")
