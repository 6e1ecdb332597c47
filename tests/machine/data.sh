#!/usr/bin/env bash
# Boots a machine with further disks and an image for k3s, in QEMU with UEFI firmware, and reboots it once. It must format
# only the empty disk, guard the mount points of the others, keep /mnt, /opt, /srv and /data, and give k3s the files of
# the partition config, and take another k3s from there. A unit stands for k3s; tests/machine/volumes.sh has
# real pods.
#
#   tests/machine/data.sh              LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"

k3s=/var/lib/rancher/k3s
manifest=$k3s/server/manifests/config-partition/web/app.yaml archive=$k3s/agent/images/config-partition-app.tar
entries='disks:
  /mnt/new: {serial: 007, label: fresh, format: true}
  /mnt/used: {serial: USED, format: true}
  /mnt/half: {serial: HALF, format: true}
  /var/lib/longhorn: {serial: SCSI}
  /srv/late: {label: data}'

# `is_mounted PATH TYPE` succeeds if PATH is on a file system of that type.
is_mounted() { [ "$(inside findmnt -n -o FSTYPE -d backward -f "$1")" = "$2" ]; }
mounts() { within "$generous" is_mounted "$@" || because "$1 is not $2: $(inside node-agent status)"; }
takes_no_writes() { [[ $(inside touch "$1/file") == *'Read-only file system'* ]] || because "$1 takes writes"; }
to_partition() { mcopy -D o -i "$run/disks/node1.img@@513M" - "::$1"; }

edit_config_and_reload() {
    inside sh -c "mount -t vfat /dev/config /media &&
        cd /media &&
        $1
        cd / &&
        umount /media &&
        initctl reload"
}

start() {
    local name qemu="-monitor pipe:$run/monitor -device pcie-root-port,id=spare -device virtio-scsi-pci"
    mkfifo "$run"/monitor.{in,out} || return
    new_disk || return
    truncate -s 320M "$run"/{007,USED,HALF,SCSI,late} || return
    # Neither disk has a signature. USED looks like an encrypted disk, and HALF like one whose formatting was
    # interrupted.
    echo secret | dd of="$run/USED" conv=notrunc || return
    echo group | dd of="$run/HALF" bs=4096 seek=1 conv=notrunc || return
    mke2fs -q -t ext4 -L data "$run/late" || return
    cp --sparse=always "$run/USED" "$run/USED.before" || return
    for name in 007 USED HALF SCSI; do qemu+=" -drive if=none,id=d$name,format=raw,file=$run/$name"; done
    for name in 007 USED HALF; do qemu+=" -device virtio-blk-pci,drive=d$name,serial=$name"; done
    mmd -i "$run/disks/node1.img@@513M" ::manifests ::manifests/web ::images || return
    for name in registries.yaml manifests/web/app.yaml manifests/old.yaml manifests/a.yaml.txt images/APP.TAR; do
        echo "name: $name" | to_partition "$name" || return
    done
    sed s/v1.36.2/v1.37.0/ "$run/k3s" | tee "$run/k3s-new" | to_partition k3s || return
    to_partition units.d/k3s.toml <<'TOML' || return
[unit.k3s]
exec = ["sh", "-c", "cat /proc/mounts /etc/rancher/k3s/registries.yaml >/run/saw; mv /run/saw /run/k3s-saw; exec sleep 1d"]
ready = "exec"

[unit.k3s-node]
enabled = false
TOML
    APPLIANCE_CONFIG=$'roles: {k3s: true}\n'$entries APPLIANCE_QEMU="$qemu -device scsi-hd,drive=dSCSI,serial=SCSI" power_on
    within "$generous" has_started 1 || because "the machine does not boot"
}

before_k3s() {
    local saw
    # The waits of 300 s end before the timeout after which k3s starts even if a disk hangs.
    within 300 inside test -e /run/k3s-saw || because "k3s does not start: $(inside initctl status)" || return
    saw=$(inside cat /run/k3s-saw)
    [[ $saw == *' /mnt/new ext4 '*'name: registries.yaml' ]] || because "k3s has started with: $saw"
}

refusals() {
    local point
    await_status '(serial USED) is not empty' || return
    await_status '(serial HALF) is not empty' || return
    await_status '/dev/sda has no file system' || return
    await_status 'unable to mount /srv/late (label data): it is missing' || return
    finds 'unable to mount /srv/late' || return
    for point in /mnt/used /mnt/half /var/lib/longhorn /srv/late; do
        takes_no_writes "$point" || return
    done
}

xfs() {
    inside mkfs.xfs -q /dev/sda || return
    inside initctl restart data-disks || return
    mounts /var/lib/longhorn xfs
}

files_for_k3s() {
    await_status 'manifests/a.yaml.txt on the partition config is not used' || return
    finds 'a.yaml.txt' || return
    inside test -s "$manifest" -a -s "$archive" || return
    [ "$(inside stat -L -c %a /etc/rancher/k3s/registries.yaml)" = 600 ] ||
        because "others can read registries.yaml" || return
    inside touch "$k3s/agent/images/own.tar" || return
    edit_config_and_reload 'rm manifests/old.yaml images/APP.TAR' || return
    [ "$(inside find "$k3s/agent/images" "$k3s/server/manifests" -type f)" = "$k3s/agent/images/own.tar"$'\n'"$manifest" ] ||
        because "the copies are: $(inside find "$k3s" -type f)"
}

# Checks what Longhorn's documentation and its environment check require of a host, and the modules that other kinds of
# volumes need.
hosts_part() {
    local said
    within "$generous" inside pidof iscsid || because "iscsid does not run: $(inside initctl logs iscsid)" || return
    # shellcheck disable=SC2016 # the machine's shell expands it
    said=$(inside sh -c 'for program in bash curl findmnt lsblk blkid iscsiadm cryptsetup; do
            $program --version >/dev/null || echo "$program fails"; done
        for program in dmsetup mount.nfs4 mount.cifs xfs_repair xfs_growfs grep awk fstrim crond su tc; do
            which $program >/dev/null || echo "no $program"; done
        systemctl status --no-pager iscsid.service >/dev/null || echo "no iscsid"
        grep -q ^CONFIG_NFS_V4_2=y /boot/config-$(uname -r) || echo "no NFS 4.2"
        modprobe -a nfsv3 nfsv4 cifs xts ifb sch_tbf sch_ingress cls_u32 act_mirred
        for module in iscsi_tcp dm_crypt nfsv4 cifs ifb act_mirred; do [ -d /sys/module/$module ] || echo "no $module"; done')
    [ -z "$said" ] || because "$said" || return
    inside grep '^InitiatorName=iqn\.' /etc/iscsi/initiatorname.iscsi >"$run/initiator"
}

# `names_k3s SHA256` names the file k3s of the partition in node.yaml.
names_k3s() {
    inside sh -c "sed 's/^roles: .*/roles: {k3s: true, capabilities: {k3s_binary: {source: k3s, sha256: $1}}}/' \
        /etc/cluster-os/node.yaml | node-agent config apply -"
}
has_new_k3s() { [[ $(inside k3s --version) == *v1.37.0* ]] || because "k3s is $(inside k3s --version)"; }
# The k3s of node.yaml replaces that of the image, but only with the right checksum.
another_k3s() {
    local sum
    sum=$(sha256sum <"$run/k3s-new" | cut -d ' ' -f 1)
    # A checksum of the right length that does not match.
    names_k3s "$(printf 'a%063d' 0)" || return
    await_status "its SHA-256 is $sum" || return
    finds 'its SHA-256 is' || return
    ! has_new_k3s || return
    inside rm /run/k3s-saw || return
    names_k3s "$sum" || return
    within 300 inside test -e /run/k3s-saw ||
        because "k3s does not restart: $(inside initctl logs k3s-binary)" || return
    has_new_k3s
}

reboots() {
    # The record says that the power was cut while HALF and USED were being formatted. HALF must be formatted again, but
    # USED must stay untouched.
    # shellcheck disable=SC2016
    inside sh -c 'for directory in /home /mnt /opt /srv /data /mnt/new /var/lib/longhorn; do echo $directory >$directory/kept; done
        printf "HALF\nUSED\n" >/var/lib/cluster-os/formatting; initctl reboot &'

    within "$generous" has_started 2 || because "no second boot: $(tail -n 20 "$run/node1/console.log")" || return
    mounts /mnt/half ext4 || return
    mounts /var/lib/longhorn xfs || return
    has_new_k3s || return
    [ "$(inside cat {/home,/mnt,/opt,/srv,/data,/mnt/new,/var/lib/longhorn}/kept | xargs)" = \
        '/home /mnt /opt /srv /data /mnt/new /var/lib/longhorn' ] || because "a file is lost" || return

    ! grep -aE 'unable to (unmount|make .* read-only)' "$run/node1/console.log" &&
        ! inside dmesg | grep -i 'recovery' || because "a disk was not unmounted" || return
    [ "$(inside cat /var/lib/cluster-os/formatting)" = USED ] ||
        because "the format of HALF is still recorded" || return
    cmp "$run/USED" "$run/USED.before" || because "the disk with data has changed" || return

    within 300 inside test -e /run/k3s-saw || return
    inside grep -q 'name: registries.yaml' /run/k3s-saw || return
    within "$generous" inside grep -qxF "$(<"$run/initiator")" /etc/iscsi/initiatorname.iscsi
}

comes_late() {
    monitor "drive_add 0 if=none,id=late,format=raw,file=$run/late" 'device_add virtio-blk-pci,drive=late,bus=spare'
    mounts /srv/late ext4 || return
    inside touch /srv/late/file || return
    [ "$(inside df | grep -c ' /srv/late$')" = 1 ] || because "df does not list the disk once: $(inside df)"
}

# Removes two entries from node.yaml. The first has a mounted disk, and the second only a guard on its mount point.
changes() {
    inside env 'EDITOR=sed -i /new:\|used:/d' node-agent config edit || return
    within "$generous" inside sh -c '! grep -E " /mnt/(new|used) " /proc/mounts' || because "a mount stays" || return
    within "$generous" inside sh -c '! grep data_disks /run/appliance/status.json' ||
        because "$(inside node-agent status)" || return
    dumpe2fs -h "$run/007" | grep -q 'volume name: *fresh' || because "the new disk lacks its label"
}

step disk first --k3s "$run/k3s"
step start start
step disks-and-files-come-before-k3s before_k3s
step only-an-empty-disk-is-formatted refusals
step xfs-is-mounted xfs
step files-for-k3s files_for_k3s
step what-volumes-ask-of-a-host hosts_part
step node-yaml-names-another-k3s another_k3s
step a-reboot-loses-nothing reboots
step a-late-disk-is-mounted comes_late
step removed-entries-are-unmounted changes
summary
