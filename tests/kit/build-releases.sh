#!/usr/bin/env bash
# Builds the programs of released commits from this repository's history, unless they are there. It prints the directory
# that has one subdirectory for each commit.
#
#   tests/kit/build-releases.sh dev|release COMMIT...
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
profile=$1 target=${CARGO_TARGET_DIR:-$PWD/target}
out=$target/releases/$profile
mkdir -p "$out"
exec 8>"$out/lock"
flock 8

# The sources are outside of the repository, since cargo would take them for a part of its workspace.
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
for commit in "${@:2}"; do
    [ ! -d "$out/$commit" ] || continue
    sources=$scratch/$commit
    mkdir -p "$sources" "$out/$commit.new"
    # cargo detects changes by mtime, so --touch gives the extracted files the current time.
    git archive "$commit" | tar -x --touch -C "$sources"

    # The common build directory has most dependencies already. A wrapper gives the old crates other hashes there, so
    # they replace none of this checkout. With debug information they would not share the dependencies.
    (cd "$sources" && CARGO_BUILD_BUILD_DIR=$target RUSTC_WORKSPACE_WRAPPER=/usr/bin/env CARGO_INCREMENTAL=0 \
        CARGO_PROFILE_DEV_DEBUG=false cargo build --locked --profile "$profile" --bins --target-dir "$sources/target" >&2 8>&-)
    find "$sources"/target/*-linux-*/"${profile/dev/debug}" -maxdepth 1 -type f -executable -exec cp -t "$out/$commit.new" {} +
    mv "$out/$commit.new" "$out/$commit"
done
echo "$out"
