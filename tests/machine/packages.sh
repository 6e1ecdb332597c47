#!/usr/bin/env bash
# Checks what a disk image says of its packages, and how the build fetches them from a signed archive of this test.
# tests/machine/disk.sh calls it.
#
#   tests/machine/packages.sh IMAGE      IMAGE is the last result of images/appliance/disk/build, without the tools for k3s
set -euo pipefail
export LC_ALL=C

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
say() { echo "$*"; }
fail() {
    echo "$*"
    exit 1
}
# shellcheck source=images/appliance/parts.sh
. "$repo/images/appliance/parts.sh"
# shellcheck source=images/appliance/debian.sh
. "$repo/images/appliance/debian.sh"
# shellcheck source=images/appliance/disk/inventory.sh
. "$repo/images/appliance/disk/inventory.sh"
# shellcheck source=images/lib/linked.sh
. "$repo/images/lib/linked.sh"
made=$(readlink -m "${1%.img}") out=$(mktemp -d) arch=amd64
export GNUPGHOME=$out/gpg
trap 'gpgconf --kill gpg-agent; rm -rf "$out"' EXIT
cd "$out"
# apt reads the archive as another user.
chmod 755 . && umask 022

# --- the lists of the image ------------------------------------------------------------------------------------------

tar --touch -xf "$made.licences.tar.gz"
for package in libc6 busybox dropbear-bin ca-certificates shim-signed 'linux-image-[^ ]*'; do
    grep -q "^$package"$'\t' "$made.packages" || fail "the list lacks $package"
done
! grep -q ^nfs-common "$made.packages" || fail "the list has a package that was only fetched"
while read -r package _; do
    [[ $package == '#' || -s doc/$package/copyright ]] || fail "$package has no licence"
done <"$made.packages"
[ "$(grep -c '"pkg:deb/' "$made.cdx.json")" = "$(grep -vc '^#' "$made.packages")" ] ||
    fail "the SBOM has other packages"
grep -q '"pkg:cargo/gotatun@' "$made.cdx.json" || fail "the SBOM lacks a crate"
grep -q /package/linux/6 doc/clusteros/sources || fail "the source of the signed kernel is not named"
grep -q /rust-lang/rust/tree/1 doc/clusteros/sources || fail "the source of Rust's standard library is not named"
grep -qE '^(libc6-dev|# unknown: .* glibc )' "$made.packages" ||
    fail "the list is silent about the glibc of our programs"

outdated() { APPLIANCE_OFFLINE=yes "$repo/images/appliance/outdated" "$@" 2>&1 || echo "exit $?"; }
# Gives `outdated` the image's list, with older versions of libc6 and of the kernel.
# Its first two columns are a package's name and version. The kernel has its version in the name, too.
said=$(awk -F '\t' -v OFS='\t' '
    $1 == "libc6" { $2 = "2.41-1" }
    sub(/^linux-image-[^-]*-/, "linux-image-6.12.1+deb13-", $1) { $2 = "6.12.1-1" }
    { print }' "$made.packages" | outdated -)
[[ $said == *'libc6 2.41-1 -> 2.41-'*'amd64 6.12.1-1 -> 6.12.'*'exit 1' && $said != *pci.ids* ]] ||
    fail "outdated says: $said"
said=$(outdated "$made.cdx.json")
[[ $said == *'line 1 is not a package'*'exit 2' ]] || fail "outdated says of another file: $said"

# Of three prebuilt programs, one has an old glibc, and one does not name its glibc.
echo '.ident "Debian package: libc6-dev 2.41-1 amd64 glibc=2.41-1"' | as -o old
echo '.ident "Debian package: libc6-dev 9 amd64 glibc=9"' | as -o new
echo '.ident "GCC"' | as -o other
said=$(linked_packages old new other | outdated -)
[[ $said == *'are not checked'*'libc6-dev 2.41-1 -> 2.41-'*'exit 1' ]] ||
    fail "outdated says of prebuilt programs: $said"

# --- an archive that changes -----------------------------------------------------------------------------------------

mkdir -m 700 gpg
for key in archive stranger; do gpg --quiet --batch --passphrase '' --quick-generate-key "$key" ed25519; done
debian_keyring=$out/keyring.gpg
gpg --quiet --export archive >"$debian_keyring"
APPLIANCE_MIRROR=copy:$out APPLIANCE_SECURITY_MIRROR=copy:$out APPLIANCE_OFFLINE=
commit_date=1790000000

# `publish_package SUITE VERSION [KEY]` puts that version of the package `tool` into SUITE. Each is older than the
# commit.
publish_package() (
    date=$((commit_date - 86400 + $2 * 3600))
    mkdir -p tool/DEBIAN "dists/$1"/{main,non-free-firmware}/binary-amd64
    printf 'Package: tool\nVersion: %s\nArchitecture: amd64\nMaintainer: none\nDescription: none\n' "$2" >tool/DEBIAN/control
    echo "$2" >tool/version
    SOURCE_DATE_EPOCH=$date dpkg-deb --build tool "$2.deb" >/dev/null
    printf 'Filename: %s\nSize: %s\nSHA256: %.64s\n' "$2.deb" "$(stat -c %s "$2.deb")" "$(sha256sum "$2.deb")" |
        cat tool/DEBIAN/control - >"dists/$1/main/binary-amd64/Packages"
    cd "dists/$1"
    touch non-free-firmware/binary-amd64/Packages
    {
        printf 'Codename: %s\nDate: %s\nSHA256:\n' "$1" "$(date -Ru -d "@$date")"
        for list in */*/Packages; do
            printf ' %.64s %s %s\n' "$(sha256sum "$list")" "$(stat -c %s "$list")" "$list"
        done
    } | gpg --quiet --batch --local-user "${3:-archive}" --clearsign >InRelease
    # apt notices a change by the date of a file.
    touch -d "@$date" InRelease ./*/*/Packages
)
# `gets VERSION` does what a build does, and checks that it gets that version.
gets() {
    read_debian_lists
    fetch_current "$out/root" true tool
    [ "$(<root/version)" = "$1" ] || fail "the build takes version $(<root/version), not $1"
    date_version "$commit_date"
}

for suite in trixie{,-updates,-security}; do publish_package "$suite" 1; done
gets 1
before=$serial
publish_package trixie-security 2
gets 2
((SOURCE_DATE_EPOCH == commit_date && serial > before)) ||
    fail "a newer package makes no newer version: $before, $serial"
publish_package trixie-security 3 stranger
! (read_debian_lists) || fail "the build accepts a list with a stranger's signature"
rm -r dists/trixie-security
! (read_debian_lists) || fail "the build goes on without the security archive"
