# shellcheck shell=bash disable=SC2154,SC2034
# Records which of Debian's packages are in the disk image. From that record come the image's list of packages, its
# licences and its SBOM. The caller has sourced debian.sh, crates.sh and linked.sh.

# For each package in the image, the directory into which `fetch_current` has unpacked it.
declare -A inventory=()

# `record_packages DIR PACKAGE...` records that the image has files of these packages of DIR.
record_packages() {
    local package
    for package in "${@:2}"; do inventory[$package]=$1; done
}

# `record_owners DIR ROOT` records each package of DIR of which ROOT has a file, under any name.
record_owners() {
    local owners
    owners=$(find "$2/usr" -type f ! -empty -exec md5sum {} + | (cd "$1/.packages" &&
        awk 'NR == FNR { copied[$1]; next } $1 in copied { print FILENAME }' - ./*/md5sums) | cut -d / -f 2 | sort -u)
    # shellcheck disable=SC2086 # the list is split into names
    record_packages "$1" $owners
}

# Prints the line of each recorded package.
package_lines() {
    local package
    for package in "${!inventory[@]}"; do cat "${inventory[$package]}/.packages/$package/line"; done
}

# `date_version SECONDS...` takes these dates and those of Debian's lists. It sets SOURCE_DATE_EPOCH to the newest, and
# $serial to their sum, in minutes since 2020, which rises with any of them. Each newer package comes with a newer list.
# The dates of the packages would not do, because a fix can remove a library from the image.
date_version() {
    local date lists start=1577836800
    lists=$(list_dates)
    SOURCE_DATE_EPOCH=0 serial=0
    for date in "$@" $lists; do
        ((date <= SOURCE_DATE_EPOCH)) || SOURCE_DATE_EPOCH=$date
        ((date <= start)) || serial=$((serial + (date - start) / 60))
    done
}

# `add_crates DIR` creates DIR with the list of the crates and their licences.
add_crates() {
    local cache=$out/crates inputs
    if ! command -v cargo >/dev/null; then
        say "warning: the image lacks the list and the licences of our crates, because there is no cargo; do not pass it on"
        install -D -m 644 /dev/null "$1/CRATES"
        return
    fi
    inputs=$(cat "$repo"/{Cargo.lock,Cargo.toml,src/*/*/Cargo.toml,images/lib/crates.sh} | sha256sum)
    if [ "$inputs" != "$(cat "$cache/inputs" 2>/dev/null)" ]; then
        rm -rf "$cache" && mkdir -p "$cache/texts"
        write_crate_licences "$machine-unknown-linux-gnu" "$cache/texts" "$system/usr/share/common-licenses"
        echo "$inputs" >"$cache/inputs"
    fi
    cp -R "$cache/texts" "$1"
}

# `licence_names DIR` prints a line with a package and a licence for each licence that a DIR/PACKAGE/copyright names.
# The terms of a file in free form have no name, so its line refers to the file.
licence_names() (
    cd "$1" || exit
    awk '{ package = FILENAME; gsub(/^\.\/|\/copyright$/, "", package) }
        FNR == 1 && !/^Format/ { print package "\tLicenseRef-" package "-copyright"; nextfile }
        sub(/^License: */, "") {
            for (count = split($0, names, /,? +(and|or|AND|OR) +/); count; count--) print package "\t" names[count]
        }
    ' ./*/copyright | sort -u
)

# `add_inventory ROOT` writes the licences to ROOT/usr/share, and the lists to ROOT/usr/share/doc/clusteros.
add_inventory() {
    local root=$1 ours=$1/usr/share/doc/clusteros package
    local programs=("$root"/usr/bin/{clusteros-init,logd,initctl,gossipd,node-agent,applianced})
    for package in "${!inventory[@]}"; do
        install -D -m 644 {"${inventory[$package]}","$root"}"/usr/share/doc/$package/copyright"
    done
    # Our programs contain these static libraries. All packages of one source have the same copyright file.
    install -D -m 644 "$system/usr/share/doc/libc6/copyright" "$root/usr/share/doc/libc6-dev/copyright"
    install -D -m 644 "$system/usr/share/doc/gcc-14-base/copyright" "$root/usr/share/doc/libgcc-14-dev/copyright"
    # The copyright files refer to these texts.
    cp -R "$system/usr/share/common-licenses" "$root/usr/share/"
    install -D -m 644 "$repo/LICENSE" "$ours/copyright"
    add_crates "$ours/crates"
    write_rust_licence "$ours/crates" "${programs[@]}"
    {
        printf '# ClusterOS %s\n# package\tversion\tarchitecture\tsources\n' "$version"
        { package_lines && linked_packages "${programs[@]}"; } | sort
    } >"$ours/packages"
    warn_of_unknown_libraries "$ours/packages"
    jq --null-input --arg version "$version" --rawfile packages "$ours/packages" --rawfile crates "$ours/crates/CRATES" \
        --arg k3s "$([ -z "$k3s_binary" ] || sha256sum <"$k3s_binary" | cut -d ' ' -f 1)" \
        --arg licences "$(licence_names "$root/usr/share/doc")" \
        --arg rust "$(rust_versions "${programs[@]}")" --from-file "$repo/images/sbom.jq" >"$ours/sbom.cdx.json"
    {
        echo "ClusterOS $version has the programs of $programs_version."
        sed -n 's/^# unknown: \(.*\)/This list lacks \1./p' "$ours/packages"
        echo "Its Debian packages and Rust crates are unmodified. Their exact sources are at these addresses:"
        echo
        jq -r '[.components[].externalReferences[]?.url] | unique[]' "$ours/sbom.cdx.json"
    } >"$ours/sources"
}
