# Builds optimised programs for the tests that source this file.
# shellcheck shell=bash

# `build_release ARGUMENT...` is `cargo build --release`. With rustup's Rust on amd64, which has LLD, it links as
# images/lib/toolchain.sh does, so the programs have the sizes of the shipped ones, and lack the same unwinder.
build_release() {
    local flags=()
    if [ "$(uname -m)" = x86_64 ] && [ -x "$(rustc --print target-libdir)/../bin/rust-lld" ]; then
        flags=(--config 'target.x86_64-unknown-linux-gnu.rustflags = ["-Clink-arg=-fuse-ld=lld", "-Clink-arg=-Wl,-z,pack-relative-relocs"]')
    fi
    cargo build --locked --release "${flags[@]}" "$@"
}
