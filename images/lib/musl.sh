# shellcheck shell=bash disable=SC2154
# Builds the container's programs as they are shipped: for musl, and PID 1 at a fixed address. The caller has sourced
# host.sh and cross.sh, and defines $repo, `fail` and `say`.

container_target=${CARGO_TARGET_DIR:-$repo/target}/container

# `container_programs ARCH` prints the directory to which `build_container_programs` writes.
container_programs() { echo "$container_target/$(machine_of "$1")-unknown-linux-musl/release"; }

has_musl_target() { has_target "$(machine_of "$1")-unknown-linux-musl"; }

# Prints the path of Rust's own LLD.
rust_lld() { echo "$(rustc --print target-libdir)/../bin/rust-lld"; }

# `musl_cargo ARCH COMMAND ARGUMENT...` runs a command of cargo for musl. The results are in target/container.
musl_cargo() (
    musl_triple=$(machine_of "$1")-unknown-linux-musl || exit
    require_targets "$musl_triple"
    mkdir -p "$cross"
    alone "$cross"
    install_packages "${linker_packages[@]}"

    # Panic messages contain source paths. These are remapped, so that the programs do not depend on the build directory.
    flags=("-Clinker=$(rust_lld)" --remap-path-prefix={"$repo=.","${CARGO_HOME:-$HOME/.cargo}=cargo"})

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
