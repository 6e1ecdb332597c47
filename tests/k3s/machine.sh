#!/usr/bin/env bash
# Runs the tests of k3s's requirements in a QEMU guest with Debian's cloud kernel, where cgroup v2 has all controllers.
# clusteros-init is the guest's PID 1, and the tests are one of its units. They use a stand-in for k3s.
#
#   images/appliance/build && tests/k3s/machine.sh
#
# Prints the output of the tests, and exits with their status. ONLY names a single test to run. With SAMPLE_SEED, the
# tests that also run on the host are reduced to a sample.
set -euo pipefail
# shellcheck source=tests/kit/guest.sh
. "$(dirname "${BASH_SOURCE[0]}")/../kit/guest.sh"

need k3s 'k3s on cgroups of version 2' busybox unshare setpriv ip
build k3s
system clusteros-init logd node-agent
# busybox's applets lack options that the tests use. sh is replaced too, because busybox's shell prefers its applets to
# the programs in PATH.
tools sh unshare setpriv ip mount umount

# Pods need these kernel modules, mainly for their network.
modules overlay veth vxlan bridge br_netfilter nf_conntrack virtio_pci virtio_rng
# Some tests run only on the host. kmsg::not_permitted needs a newer kernel, since Linux 6.1 accepts CAP_SYS_ADMIN in
# place of CAP_SYSLOG. The tests in `life` run on any host, and machine.rs repeats one of them here. The election among
# three servers does not depend on the kernel, and takes minutes under emulation. The tests of pods on cgroup v1 and the
# comparison with a real k3s are skipped too.
# shellcheck disable=SC2086 # ONLY may be empty
names=$(choose machine 6 ${ONLY:-} --skip not_permitted --skip life:: --skip election::three --skip pods:: --skip real:: --skip stand_in)
unit "sysctl -w kernel.dmesg_restrict=1; NEED=all OWN_MACHINE=1 /test/k3s --exact ${names//$'\n'/ } --test-threads=1 --nocapture"
pack "$root" >"$work/initramfs.cpio"
boot /init -smp 1
