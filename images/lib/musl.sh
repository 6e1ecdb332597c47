# shellcheck shell=bash disable=SC2154
# Builds the container's programs as they are shipped: for musl, and PID 1 at a fixed address. The caller has sourced
# host.sh and cross.sh, and defines $repo, `fail` and `say`.

container_target=${CARGO_TARGET_DIR:-$repo/target}/container

# `container_programs ARCH` prints the directory to which `build_container_programs` writes.
container_programs() { echo "$container_target/$(machine_of "$1")-unknown-linux-musl/release"; }

has_musl_target() { has_target "$(machine_of "$1")-unknown-linux-musl"; }

# Prints the path of Rust's own LLD. Debian's Rust has none.
rust_lld() { echo "$(rustc --print target-libdir)/../bin/rust-lld"; }

# `can_build_for_musl ARCH` succeeds if Rust has the target, or if micromamba can fetch the source of its library.
can_build_for_musl() { has_musl_target "$1" || { command -v micromamba >/dev/null && [ -x "$(rust_lld)" ]; }; }

# `require_musl ARCH...` exits with an error unless Rust can build for musl on each. One command adds all that it lacks.
require_musl() {
    local arch lacking=()
    for arch; do
        can_build_for_musl "$arch" || lacking+=("$(machine_of "$arch")-unknown-linux-musl")
    done
    [ "${#lacking[@]}" = 0 ] || fail "unable to build for musl: Rust lacks ${lacking[*]}; $(how_to_add_targets "${lacking[@]}")"
}

# `compile_musl_sysroot ARCH DIR` compiles Rust's standard library for $musl_triple into the sysroot DIR, with Debian's musl.
compile_musl_sysroot() {
    local work=$2.work libraries=$2.work/sysroot/lib/rustlib/$musl_triple/lib version name
    version=$(rustc --version | cut -d ' ' -f 2)
    rm -rf "$work"
    mkdir -p "$libraries/self-contained"

    say "compiling Rust's standard library for $musl_triple, which rustup has not installed"
    micromamba create --yes --quiet --root-prefix "$work/mamba" --prefix "$work/source" --no-deps --override-channels \
        --channel conda-forge "rust-src=$version" >"$work/log" 2>&1 ||
        fail "unable to fetch the source of Rust $version: $(tail -n 1 "$work/log"); $(how_to_add_targets "$musl_triple")"

    (apt_for "$1" && unpack "$work/musl" musl-dev) || exit
    cp "$work/musl/usr/lib/${musl_triple/-unknown/}"/{libc.a,*.o} "$libraries/self-contained/"
    # rustc names these to the linker. Our programs have no unwinder, and no constructors in C++.
    for name in libunwind.a crt{begin,end}{,S}.o; do echo '!<arch>' >"$libraries/self-contained/$name"; done

    # These are the profile and the features of the library that rustup installs.
    env -u RUSTFLAGS -u CARGO_ENCODED_RUSTFLAGS -u CARGO_BUILD_BUILD_DIR -C "$work/source/lib/rustlib/src/rust/library" \
        RUSTC_BOOTSTRAP=1 CARGO_PROFILE_DIST_DEBUG=false \
        RUSTFLAGS="-Zforce-unstable-if-unmarked --remap-path-prefix=$work/source/lib/rustlib/src= -L$libraries/self-contained" \
        cargo build --quiet --locked --profile dist --package std --features backtrace,panic-unwind --target "$musl_triple" \
        --target-dir "$work/build" 8>&- || fail "unable to compile the standard library: cargo failed; its messages are above"
    cp "$work/build/$musl_triple"/dist/deps/*.{rlib,rmeta} "$libraries/"

    rm -rf "$2"
    mv "$work/sysroot" "$2"
    rm -rf "$work"
}

# `musl_cargo ARCH COMMAND ARGUMENT...` runs a command of cargo for musl. The results are in target/container.
musl_cargo() (
    musl_triple=$(machine_of "$1")-unknown-linux-musl || exit
    require_musl "$1"
    mkdir -p "$cross"
    alone "$cross"
    install_packages "${linker_packages[@]}"

    # Panic messages contain source paths. These are remapped, so that the programs do not depend on the build directory.
    flags=("-Clinker=$(rust_lld)" --remap-path-prefix={"$repo=.","${CARGO_HOME:-$HOME/.cargo}=cargo"})
    if ! has_musl_target "$1"; then
        sysroot=$cross/$musl_triple-$(rustc --version | cut -d ' ' -f 2)
        [ -d "$sysroot" ] || compile_musl_sysroot "$1" "$sysroot"
        flags+=("--sysroot=$sysroot")
    fi

    cd "$repo" || exit
    IFS=$'\037'
    CARGO_ENCODED_RUSTFLAGS=${flags[*]} CARGO_TARGET_DIR=$container_target cargo "$2" --target "$musl_triple" "${@:3}" 8>&- ||
        fail "unable to build: cargo failed; its messages are above"
)

# `build_container_programs ARCH [ARGUMENT...]` builds PID 1, clusteros-wrap, logd and initctl. The arguments go to cargo.
build_container_programs() {
    local options=(--locked --release --package clusteros-init --no-default-features --features ctl "${@:2}") name
    musl_cargo "$1" build "${options[@]}" --bin logd --bin initctl || return

    # Relocations would cost PID 1 a tenth of its start, and 28 KiB of private memory. It decodes no network input.
    for name in clusteros-init clusteros-wrap; do
        musl_cargo "$1" rustc "${options[@]}" --bin "$name" -- -Crelocation-model=static || return
    done
}
