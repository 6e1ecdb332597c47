#!/usr/bin/env bash
# Runs the cgroup tests in a QEMU guest with Debian's cloud kernel, where cgroup v2 has all controllers. clusteros-init
# is the guest's PID 1, and the tests are one of its units.
#
#   images/appliance/build --initramfs && tests/init/cgroup/machine.sh [TAG...]     the default is the tag `guest`
#
# Prints the output of the tests, and exits with their status.
set -euo pipefail
# shellcheck source=tests/kit/guest.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../kit/guest.sh"

need cgroup 'cgroups of version 2 with every controller' busybox unshare
build cgroup
system clusteros-init logd
# busybox's unshare has neither --cgroup nor --kill-child.
tools unshare
names=$(choose "$@")
test_unit "NEED=all /test/cgroup --exact ${names//$'\n'/ } --test-threads=2 --nocapture"
pack "$root" >"$work/initramfs.cpio"
boot /init -smp 2
