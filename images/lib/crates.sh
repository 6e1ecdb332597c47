# shellcheck shell=bash disable=SC2154
# The licences of the crates in our programs, for the release's tarball and the disk image. The caller defines $repo and
# `fail`.

# `write_crate_licences TRIPLE DIR COMMON [OPTION...]` copies the licence texts of all linked crates to DIR, and lists the
# crates in DIR/CRATES. COMMON is Debian's directory common-licenses, for a crate without a text of its own. The options
# select cargo's features.
write_crate_licences() {
    local triple=$1 directory=$2 common=$3 linked crate number manifest licence text
    # Procedural macros are left out, since they run only in the compiler.
    linked=$(cd "$repo" && cargo tree --locked --edges normal,no-proc-macro --target "$triple" --prefix none --format '{p}' "${@:4}" 8>&- |
        awk '{ print $1 " " substr($2, 2) }' | sort -u)
    (cd "$repo" && cargo metadata --locked --format-version 1 --filter-platform "$triple" 8>&-) |
        jq -r '.packages[] | select(.source) | [.name, .version, .manifest_path, .license // "see its files"] | @tsv' | sort |
        while IFS=$'\t' read -r crate number manifest licence; do
            grep -qxF "$crate $number" <<<"$linked" || continue
            printf '%s %s: %s\n' "$crate" "$number" "$licence" >>"$directory/CRATES"
            # A crate that follows the REUSE specification has its texts in the directory LICENSES.
            find "${manifest%/*}" -maxdepth 2 -type f -regextype posix-extended \
                -iregex ".*/$crate-[^/]*/((licen[cs]e|copying|notice)[^/]*|LICENSES/[^/]*)" | sort |
                while read -r text; do install -m 644 "$text" "$directory/$crate-$number-${text##*/}"; done
            compgen -G "$directory/$crate-$number-*" >/dev/null ||
                install -m 644 "$common/$licence" "$directory/$crate-$number-LICENSE" ||
                fail "unable to find the licence of $crate: it has no text of its own, and $licence is none of Debian's"
        done
}
