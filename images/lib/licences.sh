# shellcheck shell=bash disable=SC2154
# The notices that have to go with the container's programs. The caller has sourced cross.sh, crates.sh and linked.sh.

# `links_glibc PROGRAM` succeeds for a program for glibc, whose start files add a note that musl's lack.
links_glibc() { [[ $(readelf --wide --sections "$1") == *.note.ABI-tag* ]]; }

# `container_licence_label PROGRAM` prints the licences of an image with that program, as an expression of SPDX.
container_licence_label() {
    if links_glibc "$1"; then echo 'Apache-2.0 AND MIT AND LGPL-2.1-or-later'; else echo 'Apache-2.0 AND MIT'; fi
}

# `write_libc_licence DIR PROGRAM` writes the licence of the C library in PROGRAM to DIR.
write_libc_licence() {
    if links_glibc "$2"; then
        install -m 644 /usr/share/common-licenses/LGPL-2.1 "$1/glibc-LGPL-2.1"
        echo 'libgcc, copyright Free Software Foundation, Inc.: GPL-3.0-or-later WITH GCC-exception-3.1' >"$1/libgcc-NOTICE"
    else
        [ -d "$cross/musl" ] || (apt_for "$host_arch" && unpack "$cross/musl" musl) || exit
        install -m 644 "$cross/musl/usr/share/doc/musl/copyright" "$1/musl-COPYRIGHT"
    fi
}

# `write_container_licences DIR ARCH PROGRAM` writes the licences of all that the container's programs contain to DIR.
write_container_licences() {
    install -D -m 644 -t "$1" "$repo/LICENSE"
    write_crate_licences "$(machine_of "$2")-unknown-linux-musl" "$1" /usr/share/common-licenses \
        --package clusteros-init --no-default-features --features ctl
    write_libc_licence "$1" "$3"
    write_rust_licence "$1" "$3"
}
