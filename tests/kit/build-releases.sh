#!/usr/bin/env bash
# Builds the programs of releases from this repository's history, unless they are there. It prints the directory
# that has one subdirectory for each release.
#
#   tests/kit/build-releases.sh dev|release VERSION...
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
repo=$PWD
# shellcheck source=tests/kit/releases.sh
. "$repo/tests/kit/releases.sh"

profile=$1 target=${CARGO_TARGET_DIR:-$PWD/target}
out=$target/releases/$profile
mkdir -p "$out"
exec 8>"$out/lock"
flock 8

# `share_build_tools SOURCES` gives those sources our versions of the crates that run only during the build. Most other
# crates depend on them, so a patch release of one has half of the dependencies compiled again.
share_build_tools() {
    local crate ours
    for crate in proc-macro2 syn@3 cc; do
        ours=$(cargo pkgid --locked "$crate")
        (cd "$1" && cargo update --quiet "$crate" --precise "${ours##*@}")
    done
}

# The sources are outside of the repository, since cargo would take them for a part of its workspace.
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
for release in "${@:2}"; do
    [ ! -d "$out/$release" ] || continue
    sources=$scratch/$release
    mkdir -p "$sources" "$out/$release.new"
    # cargo detects changes by mtime, so --touch gives the extracted files the current time.
    git archive "$(commit_of "$release")" | tar -x --touch -C "$sources"
    [ "$profile" != dev ] || share_build_tools "$sources"

    # The build shares the common build directory, which may have the dependencies already. The wrapper gives the old
    # crates other hashes there, so they replace no crate of this checkout. Debug information is off, since otherwise
    # the dependencies would differ and be built again.
    (cd "$sources" && CARGO_BUILD_BUILD_DIR=$target RUSTC_WORKSPACE_WRAPPER=/usr/bin/env CARGO_INCREMENTAL=0 \
        CARGO_PROFILE_DEV_DEBUG=false cargo build --locked --profile "$profile" --bins --target-dir "$sources/target" >&2 8>&-)
    find "$sources"/target/*-linux-*/"${profile/dev/debug}" -maxdepth 1 -type f -executable -exec cp -t "$out/$release.new" {} +
    mv "$out/$release.new" "$out/$release"
done
echo "$out"
