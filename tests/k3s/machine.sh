#!/usr/bin/env bash
# Runs the tests of k3s's needs with cgroup v2 only and all its controllers, under Debian's cloud kernel in QEMU.
# clusteros-init is the machine's PID 1, and the tests are one of its units. Their k3s is a stand-in.
#
#   images/appliance/build && tests/k3s/machine.sh
#
# Prints the output of the tests, and exits with their status. ONLY names a single test to run. With SAMPLE_SEED,
# only a sample runs of the tests that also run on the host.
set -euo pipefail
# shellcheck source=tests/kit/guest.sh
. "$(dirname "${BASH_SOURCE[0]}")/../kit/guest.sh"

need k3s 'k3s on cgroups of version 2' busybox unshare setpriv ip
build k3s
system clusteros-init logd node-agent
# busybox's own versions lack options that the tests use, and its shell prefers them to others.
tools sh unshare setpriv ip mount umount

# The modules for the network of pods.
modules overlay veth vxlan bridge br_netfilter nf_conntrack virtio_pci virtio_rng
# Linux 6.1 accepts CAP_SYS_ADMIN for CAP_SYSLOG: a process that may mount may also read the log. So kmsg::not_permitted
# needs a newer host. The tests in `life` run on any host; here one of them is enough, in machine.rs.
# The election of three servers does not depend on the kernel, and takes minutes under emulation. The pods on cgroup v1,
# and the comparison with a real k3s, run on the host.
# shellcheck disable=SC2086 # ONLY may be empty
names=$(choose machine 6 ${ONLY:-} --skip not_permitted --skip life:: --skip election::three --skip pods:: --skip real:: --skip stand_in)
unit "sysctl -w kernel.dmesg_restrict=1; NEED=all OWN_MACHINE=1 /test/k3s --exact ${names//$'\n'/ } --test-threads=1 --nocapture"
pack "$root" >"$work/initramfs.cpio"
boot /init -smp 1
