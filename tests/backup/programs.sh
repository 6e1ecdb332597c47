#!/usr/bin/env bash
# Unpacks Debian 13's restic, which the disk image has, and its REST server, and prints the directory of both programs.
set -euo pipefail

repo=$(readlink -f "$(dirname "${BASH_SOURCE[0]}")/../..")
out=${CARGO_TARGET_DIR:-$repo/target}/restic
say() { printf 'restic: %s\n' "$*" >&2; }
fail() {
    say "error: $*"
    exit 1
}
# shellcheck source=images/lib/cross.sh
. "$repo/images/lib/cross.sh"
# shellcheck source=images/appliance/debian.sh
. "$repo/images/appliance/debian.sh"

arch=$host_arch
mkdir -p "$out"
exec 8>"$out/lock"
flock 8
if [ ! -e "$out/root/.complete" ]; then
    read_debian_lists
    fetch_current "$out/root" true restic restic-rest-server
    rm -rf "$out/debian"
fi
echo "$out/root/usr/bin"
