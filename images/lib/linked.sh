# shellcheck shell=bash disable=SC2154
# Finds out which glibc, libgcc and standard library of Rust are linked into our programs. The facts come from the
# programs themselves, so they also hold for prebuilt ones. The caller defines $repo and `say`.

# `elf_comments PROGRAM...` prints the lines that the compilers and toolchain.sh have left in these programs.
# A script has none.
elf_comments() {
    local program
    for program; do
        [ "$(head -c 2 "$program")" = '#!' ] || readelf --string-dump=.comment "$program" || exit
    done | sed -n 's/^ *\[ *[0-9a-f]*\]  //p' | sort -u
}

# `linked_packages PROGRAM...` prints lines for a list of packages. A program that toolchain.sh has not built gets a
# comment instead, which sbom.jq and appliance/outdated read.
linked_packages() {
    local program unknown=()
    for program; do [[ $(elf_comments "$program") == *'Debian package: '* ]] || unknown+=("${program##*/}"); done
    [ "${#unknown[@]}" = 0 ] || echo "# unknown: the versions of glibc and libgcc in ${unknown[*]}"
    elf_comments "$@" | sed -n 's/^Debian package: //p' | tr ' ' '\t'
}

# `rust_versions PROGRAM...` prints the versions of Rust that have built these programs.
rust_versions() { elf_comments "$@" | sed -n 's/^rustc version \([^ ]*\).*/\1/p'; }

# `warn_of_unknown_libraries LIST` warns if that list of packages is incomplete.
warn_of_unknown_libraries() {
    ! grep -q '^# unknown: ' "$1" ||
        say "warning: the prebuilt programs have a glibc whose version and source are unknown; to pass the result on, unset LAB_BIN"
}

# `write_rust_licence DIR PROGRAM...` writes the licence of Rust's standard library to DIR.
write_rust_licence() {
    local version notices
    for version in $(rust_versions "${@:2}"); do
        {
            printf 'The standard library of Rust %s, copyright The Rust Project Contributors: MIT OR Apache-2.0\n\n' "$version"
            cat /usr/share/common-licenses/Apache-2.0
        } >"$1/rust-std-$version-LICENSE"
        # rustup installs the notices of the crates within that library.
        [[ $(rustc --version 2>/dev/null) == "rustc $version "* ]] || continue
        notices=$(rustc --print sysroot)/share/doc/rust/COPYRIGHT-library.html
        [ ! -e "$notices" ] || install -m 644 "$notices" "$1/rust-std-$version-COPYRIGHT.html"
    done
}
