#!/usr/bin/env bash
# Tests images/k3s-releases against a local server that has the faults of the real one.
#
#   tests/machine/k3s-releases.sh
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/k3s-server.sh
. "$repo/tests/kit/k3s-server.sh"
scratch=$(mktemp -d)
trap 'jobs -p | xargs -r kill; rm -rf "$scratch" "$checks"' EXIT
# The copy has its own cache of binaries.
cp -R "$repo"/{images,rootfs,Cargo.toml,LICENSE} "$scratch/"
cd "$scratch" && serve_k3s "$scratch/web" || exit

older=(v1.26=v1.26.3+k3s1 v1.33=v1.33.13+k3s1 v1.34=v1.34.10+k3s1 v1.35=v1.35.6+k3s2)
releases() { images/k3s-releases "$@"; }
# `lists WANTED [EARLIER]` checks the default and the versions, and leaves the list in new.json.
lists() {
    local found
    releases list "${@:2}" >new.json || return
    found=$(jq -r '[.default, .releases[].version] | join(" ")' new.json) || return
    [ "$found" = "$1" ] || because "it lists $found"
}
# `refuses_arguments TEXT ARGUMENT...` checks that the script fails with that text, and prints no result.
refuses_arguments() {
    ! releases "${@:2}" >result 2>said || because "it accepts ${*:2}" || return
    { grep -qF -e "$1" said && [ ! -s result ]; } || because "it says: $(cat result said)"
}
# `rank FILE` prints the number by which two lists of releases are compared.
rank() { jq -L images 'include "k3s-releases"; rank' "$1"; }

supported_versions() {
    k3s_channels stable=v1.36.2+k3s1 "${older[@]}" v1.36=v1.36.2+k3s1 latest=v1.34.9+k3s1 v1.37=v1.37.0+k3s1 v1.38=v1.38.0-rc1+k3s1 \
        testing=v1.39.0+k3s1 v1.39= || return
    lists 'v1.36.2+k3s1 v1.34.10+k3s1 v1.35.6+k3s2 v1.36.2+k3s1 v1.37.0+k3s1' || return
    mv new.json first.json || return
    jq -e --arg source "$k3s_url/download/v1.35.6%2Bk3s2/k3s-arm64" --arg sha256 "$(sha256sum <web/download/v1.35.6+k3s2/k3s-arm64 | head -c 64)" \
        '.releases[1].binaries.arm64 == {$source, $sha256}' first.json
}
binaries() {
    local file
    file=$(releases binary stable amd64) || return
    cmp "$file" web/download/v1.36.2+k3s1/k3s || return
    [ -x "$file" ] || return
    [ "$(releases binary 1.36.2 amd64)" = "$file" ] &&
        [ "$(grep -c 'v1.36.2%2Bk3s1/k3s ' web/log)" = 1 ] ||
        because "it fetches again" || return

    echo damaged >"$file" || return
    cmp "$(releases binary v1.36.2%2Bk3s1 amd64)" web/download/v1.36.2+k3s1/k3s || return

    echo changed >>web/download/v1.26.3+k3s1/k3s-arm64 || return
    refuses_arguments 'its SHA-256 is' binary v1.26.3+k3s1 arm64 || return
    [ "$(ls target/k3s)" = v1.36.2+k3s1-amd64 ] || because "the cache has $(ls target/k3s)" || return

    refuses_arguments 'unable to read' binary v1.36.99 || return
    refuses_arguments 'no such file' binary ./k3s
}
# `image_has K3S` checks that the container image gets the list, and with --k3s K3S the default's binary.
image_has() {
    mkdir programs || return
    for program in clusteros-init logd initctl gossipd node-agent; do cp /bin/true "programs/$program"; done
    LAB_BIN=$scratch/programs images/build --context --k3s "$1" || return
    cmp first.json target/images/context/*/k3s/usr/share/cluster-os/k3s-releases.json || return
    [ "$(sh target/images/context/*/k3s/usr/local/bin/k3s --version)" = 'k3s version v1.36.2+k3s1' ]
}
never_backwards() {
    k3s_channels stable=v1.26.3+k3s1 "${older[@]}" v1.36=v1.36.1+k3s1 || return
    refuses_arguments 'stable names 1.26' list || return
    releases list first.json | cmp - first.json
}
patches_wait_for_stable() {
    local patches=(v1.34=v1.34.10+k3s1 v1.35=v1.35.7+k3s1 v1.36=v1.36.4+k3s1)
    k3s_channels stable=v1.36.2+k3s1 "${patches[@]}" || return
    releases list first.json | cmp - first.json || return
    lists 'v1.36.2+k3s1 v1.34.10+k3s1 v1.35.7+k3s1 v1.36.2+k3s1' || return
    k3s_channels stable=v1.36.4+k3s1 "${patches[@]}" || return
    lists 'v1.36.4+k3s1 v1.34.10+k3s1 v1.35.7+k3s1 v1.36.4+k3s1 v1.37.0+k3s1' first.json
}
newer_lists_rank_higher() {
    k3s_channels stable=v1.36.2+k3s1 v1.34=v1.34.10+k3s2 || return
    releases list first.json >patched.json || return
    k3s_channels stable=v1.37.0+k3s1 || return
    lists 'v1.37.0+k3s1 v1.35.6+k3s2 v1.36.2+k3s1 v1.37.0+k3s1' patched.json || return
    (($(rank first.json) < $(rank patched.json) && $(rank patched.json) < $(rank new.json)))
}
wrong_answers() {
    k3s_channels stable=v1.36.2+k3s1 v1.35=v1.35.6+k3s2 || return
    refuses_arguments 'no channel names a release of 1.34' list || return

    k3s_channels stable=v1.38.0-rc1+k3s1 "${older[@]}" || return
    refuses_arguments 'stable names no release' list || return

    k3s_channels stable=v1.36.3+k3s1 "${older[@]}" || return
    sed -i '/k3s-arm64/d' web/download/v1.36.3+k3s1/sha256sum-arm64.txt || return
    refuses_arguments 'no single checksum of k3s-arm64' list || return

    echo '<html>' >web/channels || return
    refuses_arguments 'unable to use the answer' list || return

    : >web/channels || return
    refuses_arguments 'unable to use the answer' list
}

outage() {
    rm web/channels || return
    releases add root 2>said || return
    grep 'warning: the image has no list' said || return
    [ ! -e root ]
}

given_lists() {
    : >web/log
    BUILD_K3S_LIST=none releases add root || return
    [ ! -e root ] || return
    BUILD_K3S_LIST=none refuses_arguments 'is none' binary v1.36.2 || return
    BUILD_K3S_LIST=first.json releases add root || return
    cmp first.json root/usr/share/cluster-os/k3s-releases.json || return
    BUILD_K3S_LIST=first.json refuses_arguments 'does not list it' binary v1.26.3 || return
    for mistake in '.default = "v1.2.3+k3s1"' '.releases[0].binaries.arm64.sha256 = "abc"' 'del(.releases[0].binaries)' empty; do
        jq "$mistake" first.json >wrong.json || return
        BUILD_K3S_LIST=wrong.json refuses_arguments 'it is no list' add root || return
    done
    [ ! -s web/log ] || because "the server was asked: $(<web/log)"
}

check the-supported-versions-are-listed supported_versions
check a-binary-is-verified-and-kept binaries
check the-container-image-has-both image_has stable
check a-list-never-goes-backwards never_backwards
check patches-wait-for-stable patches_wait_for_stable
check newer-lists-rank-higher newer_lists_rank_higher
check wrong-answers-give-no-list wrong_answers
check an-outage-only-warns outage
check a-given-list-asks-no-server given_lists
summary
