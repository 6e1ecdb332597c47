#!/usr/bin/env bash
# Runs the gossip tests on networks with loss, delay and reordering, in a QEMU guest with Debian's cloud kernel, which
# has netem. clusteros-init is the guest's PID 1, and the tests are one of its units. MINUTES is described in
# tests/node/gossip/lossy.rs, and UNDER_TEST in tests/node/gossip/cluster.rs. LAB_BIN names a directory of release
# programs; without it they are built. On an emulated CPU, a debug build encrypts so slowly that the other agents
# consider it dead.
#
#   images/appliance/build --initramfs && tests/node/gossip/machine.sh [TAG...]     the default is the tag `guest`
#
# Prints the output of the tests, and exits with their status.
set -euo pipefail
# shellcheck source=tests/kit/guest.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../kit/guest.sh"

PATH=$PATH:/usr/sbin:/sbin
need gossip 'gossip on networks that lose and reorder' busybox serf ip tc
build gossip
if [ -z "${LAB_BIN:-}" ]; then
    (cd "$repo" && cargo build --locked --release --bins)
    LAB_BIN=${CARGO_TARGET_DIR:-$repo/target}/$(rustc -vV | sed -n 's/^host: //p')/release
fi
system clusteros-init logd gossipd
tools serf ip tc
# tc reads netem's distribution of delays from this file.
table=$(dpkg -L iproute2 | grep '/normal\.dist$') ||
    fail "unable to find normal.dist: iproute2 has none; install Debian's"
mkdir -p "$root$(dirname "$table")"
cp "$table" "$root$table"
modules veth bridge sch_netem virtio_pci virtio_rng
names=$(choose "$@")
test_unit "NEED=all MINUTES=${MINUTES:-1} ${UNDER_TEST:+UNDER_TEST=$UNDER_TEST} /test/gossip --exact ${names//$'\n'/ } --test-threads=1 --nocapture"
pack "$root" >"$work/initramfs.cpio"
GUEST_LIMIT=${GUEST_LIMIT:-$((600 + 180 * ${MINUTES:-1}))} boot /init -cpu max -smp 2
