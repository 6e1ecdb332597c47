#!/usr/bin/env bash
# Type-checks the programs for arm64. That does not assemble the entry point of PID 1; tests/machine/arm64.sh builds and
# boots the programs.
set -euo pipefail
repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
say() { printf 'cross: %s\n' "$*"; }
fail() {
    printf 'cross: error: %s\n' "$*" >&2
    exit 1
}
# shellcheck source=images/lib/host.sh
. "$repo/images/lib/host.sh"
# shellcheck source=images/lib/cross.sh
. "$repo/images/lib/cross.sh"

# This leaves out WireGuard in user space, and so also checks the code that stands in for it.
cross_cargo arm64 check --locked --no-default-features --features ctl,appliance --bins
