#!/usr/bin/env bash
# The checks of tests/lab/machine.sh, which runs this script in the container.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.." || exit
# shellcheck source=tests/kit/check.sh
. tests/kit/check.sh
export LAB_WAIT=600

is_as_in_the_workflow() {
    [ "$(stat -f -c %T /)" = overlayfs ] || because "the root is no overlay" || return
    [ -e /sys/fs/cgroup/cgroup.type ] || because "the root cgroup is the host's, or not of version 2" || return
    modprobe --dirname /runner br_netfilter || because "the container cannot load br_netfilter from its host's modules" || return
    grep -qx 1 /sys/fs/cgroup/cgroup.procs || because "the root cgroup has no process"
}

five_nodes() {
    images/lab.sh up | tee "$checks/said"
    images/lab.sh down --purge
    grep -qx '20 of 20 pings' "$checks/said" &&
        [ "$(grep -c '^node. .* kernel ' "$checks/said")" = 5 ]
}

# node-agent refuses to start k3s unless the cgroup controller `memory` is available. Only in this guest may a node change
# the sysctls of its host, so this also checks that `down` restores them.
k3s_on_overlayfs() {
    local -x LAB_STATE=/srv/lab
    local status=0
    sysctl -w vm.overcommit_memory=0 || return
    images/lab.sh up 1 --k3s /test/k3s &&
        images/lab.sh exec 1 grep -w memory /sys/fs/cgroup/cgroup.subtree_control &&
        grep -x 1 /proc/sys/vm/overcommit_memory ||
        status=$?
    images/lab.sh down --purge
    [ "$status" = 0 ] || return "$status"
    grep -x 0 /proc/sys/vm/overcommit_memory || because "the sysctls are not restored"
}

# `passes SUITE TEST...` runs these tests of a Rust suite, one at a time.
passes() {
    local suite=$1 tests=("${@:2}")
    "/test/$suite" --test-threads=1 "${tests[@]}" | tee "$checks/said" || return
    grep -q "^test result: ok. ${#tests[@]} passed" "$checks/said"
}

check container is_as_in_the_workflow
check twenty-pings five_nodes
check k3s-on-overlayfs k3s_on_overlayfs
check lab env CHECKS='@(up|no-tun|firewall|kubernetes)' tests/lab/run.sh
check user-space passes mesh without_a_tun_device the_process_in_user_space_ends
check older-kernel passes ns an_orphan_costs_nothing a_pid_that_is_reused_early is_known_without_ptrace_access
summary
