#!/usr/bin/env bash
# Runs the tests of k3s's requirements in a QEMU guest with Debian's cloud kernel, where cgroup v2 has all controllers.
# clusteros-init is the guest's PID 1, and the tests are one of its units. They use a stand-in for k3s.
#
#   images/appliance/build --initramfs && tests/node/k3s/machine.sh [TAG...]     the default is the tag `guest`
#
# Prints the output of the tests, and exits with their status.
set -euo pipefail
# shellcheck source=tests/kit/guest.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../kit/guest.sh"
# shellcheck source=tests/kit/api-server.sh
. "$repo/tests/kit/api-server.sh"

need k3s 'k3s on cgroups of version 2' busybox unshare setpriv ip
build k3s
system clusteros-init logd node-agent
server=$(api_server)
install -D --strip "$server" "$root$server"
# busybox's applets lack options that the tests use. sh is replaced too, because busybox's shell prefers its applets to
# the programs in PATH.
tools sh unshare setpriv ip mount umount

# Pods need these kernel modules, mainly for their network.
modules overlay veth vxlan bridge br_netfilter nf_conntrack virtio_pci virtio_rng
names=$(choose "$@")
test_unit "sysctl -w kernel.dmesg_restrict=1; NEED=all OWN_MACHINE=1 /test/k3s --exact ${names//$'\n'/ } --test-threads=1 --nocapture"
pack "$root" >"$work/initramfs.cpio"
boot /init -smp 1
