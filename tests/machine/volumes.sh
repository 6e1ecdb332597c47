#!/usr/bin/env bash
# Runs a real pod on a machine in QEMU, with the kubelet and containerd of tests/kubernetes/pack.sh, and no API server.
# Its files in a hostPath volume, on a further disk and on NFS must be there after a reboot, the status must name its
# volume in memory, and its bandwidth must be limited. The machine also puts LUKS and XFS on an iSCSI disk. The servers
# are NFS-Ganesha and tgt, in the namespace of the machine's router.
#
#   tests/machine/volumes.sh           LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
# shellcheck source=tests/machine/kubelet.sh
. "$repo/tests/machine/kubelet.sh"
target=iqn.2026-01.invalid.test:disk

# The packages of the servers are only unpacked, because they would start services on the host.
fetch_servers() (
    out=$run
    say() { echo "$*"; }
    fail() { echo "$*" && exit 1; }
    # shellcheck source=images/appliance/parts.sh
    . "$repo/images/appliance/parts.sh"
    packages=(nfs-ganesha nfs-ganesha-vfs tgt)
    mapfile -t libraries < <(missing_libraries "${packages[@]}")
    unpack "$run/servers" "${packages[@]}" "${libraries[@]}"
)

# Each start of the pod adds the boot's id to a file in each volume.
images() {
    kubelet_images <<'END'
apiVersion: v1
kind: Pod
metadata:
  name: writer
  annotations: {kubernetes.io/ingress-bandwidth: 1M, kubernetes.io/egress-bandwidth: 2M}
spec:
  containers:
  - name: writer
    image: bed.invalid/busybox:1
    command: [sh, -c, 'for v in /v/*; do cat /proc/sys/kernel/random/boot_id >>$v/boots; done; trap exit TERM; sleep 1d & wait']
    volumeMounts:
    - {name: kept, mountPath: /v/1}
    - {name: disk, mountPath: /v/2}
    - {name: nfs, mountPath: /v/3}
    - {name: memory, mountPath: /v/4}
  volumes:
  - {name: kept, hostPath: {path: /mnt/data, type: DirectoryOrCreate}}
  - {name: disk, hostPath: {path: /opt/parts/data, type: DirectoryOrCreate}}
  - {name: nfs, nfs: {server: 10.99.0.254, path: /export}}
  - {name: memory, hostPath: {path: /storage, type: DirectoryOrCreate}}
END
}

# `server COMMAND...` replaces this shell with a program of the servers' packages, which gets a /run of its own.
server() {
    local lib=$run/servers/usr/lib
    # shellcheck disable=SC2016,SC2031 # the inner shell expands it; only the installation of packages has another PATH
    PATH=$run/servers/usr/bin:$run/servers/usr/sbin:$PATH LD_LIBRARY_PATH=$lib:$lib/ganesha:$lib/x86_64-linux-gnu \
        as_router unshare -m sh -c 'mount --bind "$0" /run && exec "$@"' "$run/sockets" "$@"
}
start() {
    mkdir "$run"/{export,sockets,recovery} || return
    truncate -s 400M "$run/lun" || return
    cat >"$run/ganesha.conf" <<END
NFS_CORE_PARAM { Protocols = 4; Enable_UDP = false; Enable_NLM = false; Enable_RQUOTA = false; Bind_Addr = 10.99.0.254;
    Plugins_Dir = "$run/servers/usr/lib/x86_64-linux-gnu/ganesha"; }
NFSv4 { Graceless = true; RecoveryRoot = "$run/recovery"; Only_Numeric_Owners = true; UseGetpwnam = true; }
EXPORT { Export_Id = 1; Path = "$run/export"; Pseudo = /export; Access_Type = RW; Squash = None; SecType = sys; FSAL { Name = VFS; } }
END

    power_on_with_kubelet || return
    # The router starts beside the machine, and may be the later of the two.
    within "$generous" test -e "$run/node0/pid" || return

    server ganesha.nfsd -F -f "$run/ganesha.conf" -L "$run/ganesha.log" -p /run/ganesha.pid >"$run/servers.log" 2>&1 &
    server tgtd --foreground --iscsi portal=10.99.0.254:3260 >>"$run/servers.log" 2>&1 &
    tgtd=$!
    within "$generous" tgt --mode target --op new --tid 1 --targetname "$target" || return
    tgt --mode logicalunit --op new --tid 1 --lun 1 --backing-store "$run/lun" || return
    tgt --mode target --op bind --tid 1 --initiator-address 10.99.0.1 || return

    within "$generous" has_started 1
}
tgt() { (server tgtadm --lld iscsi "$@"); }

has_boots() { [ "$(sort -u "$run/export/boots" 2>/dev/null | wc -l)" = "$1" ]; }
# `has_written NUMBER` checks that the pod has run in so many boots, and that each kept volume has all of them.
has_written() {
    local file
    within "$very_generous" has_boots "$1" ||
        because "the pod does not run: $(inside tail -n 5 /var/log/kubelet.log)" || return
    for file in /mnt/data/boots /opt/parts/data/boots; do
        [ "$(inside cat "$file")" = "$(<"$run/export/boots")" ] || because "$file has: $(inside cat "$file")" || return
    done
}
names_memory() {
    within "$generous" status_has 'the pod writer-node1 writes to /storage, which is in memory' || return
    finds 'which is in memory' || return
    [ "$(inside node-agent status | grep -o 'writes to [^,]*')" = 'writes to /storage' ] ||
        because "$(inside node-agent status)"
}
limits_bandwidth() {
    [ "$(inside ip -o link | grep -c 'qdisc tbf')" = 2 ] || because "the links are: $(inside ip -o link)"
}
iscsi() {
    inside iscsiadm -m discovery -t sendtargets -p 10.99.0.254 || return
    inside iscsiadm -m node -T "$target" --login || return
    within "$generous" inside test -b "/dev/disk/by-path/ip-10.99.0.254:3260-iscsi-$target-lun-1" || return
    inside sh -ec 'echo key >/run/key
        cryptsetup -q luksFormat --pbkdf-memory 1024 --pbkdf-force-iterations 4 /dev/sda /run/key
        cryptsetup open -d /run/key /dev/sda volume; mkfs.xfs -q /dev/mapper/volume
        mount /dev/mapper/volume /media; echo plain-text >/media/file; umount /media; dmsetup ls; cryptsetup close volume' || return
    inside iscsiadm -m node -T "$target" --logout || return
    [ "$(blkid -p -o value -s TYPE "$run/lun")" = crypto_LUKS ] || return
    ! grep -qa plain-text "$run/lun"
}

reboots() {
    inside sh -c 'initctl reboot &' || return
    within "$generous" has_started 2 || return
    has_written 2
}

step servers fetch_servers
step images images
step start start
step a-pod-writes-to-its-volumes has_written 1
step a-volume-in-memory-is-named names_memory
step bandwidth-is-limited limits_bandwidth
step luks-and-xfs-on-iscsi iscsi
step the-files-are-there-after-a-reboot reboots
# tgtd ignores SIGTERM while it has a target.
if [ -n "${tgtd:-}" ]; then
    kill -KILL "$tgtd"
fi
summary
