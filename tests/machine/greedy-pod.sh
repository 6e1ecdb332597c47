#!/usr/bin/env bash
# A pod without a limit takes all memory that it gets, on a machine in QEMU with 2 GB. The limit that kubelet has set for
# all pods must end it: the machine itself never runs out of memory, and no unit restarts. The pod is static, so kubelet
# never evicts it.
#
#   tests/machine/greedy-pod.sh        LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
# shellcheck source=tests/machine/kubelet.sh
. "$repo/tests/machine/kubelet.sh"

# `tail` keeps a line in memory until it ends.
images() {
    kubelet_images <<'END'
apiVersion: v1
kind: Pod
metadata: {name: greedy}
spec:
  restartPolicy: Never
  containers:
  - name: greedy
    image: bed.invalid/busybox:1
    command: [sh, -c, 'touch /signs/runs; until [ -e /signs/grow ]; do sleep 1; done; exec tail /dev/zero']
    volumeMounts: [{name: signs, mountPath: /signs}]
  volumes: [{name: signs, hostPath: {path: /mnt/signs, type: DirectoryOrCreate}}]
END
}

start() {
    power_on_with_kubelet || return
    within "$generous" has_started 1 || return
    within "$very_generous" inside test -e /mnt/signs/runs ||
        because "the pod does not run: $(inside tail -n 5 /var/log/kubelet.log)"
}

unit_pids() { inside cat /run/cluster-os/status.json | jq -ec '[.units[] | select(.state == "up") | {name, pid}]'; }
oom_kills() { inside dmesg | grep -F oom-kill:; }

only_the_pod_is_killed() {
    local before kills
    before=$(unit_pids) || return
    [[ $before == *'"k3s"'* ]] || because "k3s is not up: $before" || return
    inside touch /mnt/signs/grow || return
    within "$generous" oom_kills || return

    kills=$(oom_kills) || return
    ! grep -v 'oom_memcg=/kubepods,.*task=tail,' <<<"$kills" || because "the kernel says: $kills" || return
    [ "$(unit_pids)" = "$before" ] || because "the units were $before, and are $(unit_pids)"
}

step images images
step start start
step only-the-pod-is-killed only_the_pod_is_killed
summary
