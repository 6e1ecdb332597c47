#!/usr/bin/env bash
# Runs the chaos test with a wall clock that jumps, under Debian's cloud kernel in QEMU. clusteros-init is the machine's
# PID 1, and the test is one of its units. tests/init/chaos/main.rs describes CHAOS and CHAOS_SEED. LAB_BIN names a
# directory of release programs; debug builds are too slow for 200 units.
#
#   images/appliance/build && tests/init/chaos/machine.sh
#
# Prints the output of the test, and exits with its status.
set -euo pipefail
# shellcheck source=tests/kit/guest.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../kit/guest.sh"

need chaos 'chaos with a clock that jumps' busybox unshare prlimit
build chaos
system clusteros-init logd
# busybox's unshare has no --kill-child, and busybox has no prlimit.
tools unshare prlimit
test_unit "CHAOS=${CHAOS:-60} CHAOS_SEED=${CHAOS_SEED:-$(date +%s)} CHAOS_CLOCK=1 NEED=all /test/chaos --test-threads=1 --nocapture"
pack "$root" >"$work/initramfs.cpio"
boot /init -smp 2
