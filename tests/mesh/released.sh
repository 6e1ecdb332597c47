#!/usr/bin/env bash
# Builds the released versions from this repository's history, and tests clusters that mix them with the current
# version. It needs root, and takes about ten minutes the first time.
#
#   tests/mesh/released.sh
set -euo pipefail
cd "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/../.."
export RELEASES=${RELEASES:-$PWD/target/releases}

for version in 4729dd7 7fafa6c 9a9763c; do
    [ ! -x "$RELEASES/$version/gossipd" ] || continue
    sources=$RELEASES/sources
    rm -rf "$sources" && mkdir -p "$sources" "$RELEASES/$version"
    # cargo detects changes by mtime, so --touch gives the extracted files the current time.
    git archive "$version" | tar -x --touch -C "$sources"
    (cd "$sources" && cargo build --locked --target-dir "$RELEASES/build" --bin node-agent --bin gossipd)
    cp "$RELEASES"/build/*/debug/{node-agent,gossipd} "$RELEASES/$version/"
done
exec cargo test --locked --test mesh -- --include-ignored released:: by_hand::released "$@"
