# Boots hosts with Debian's systemd and sshd, each in its own namespaces and cgroup. They share the /usr of $root. It needs
# check.sh, network.sh, $scratch, and $cgroup, which is a directory of cgroup v2.
# shellcheck shell=bash disable=SC2154

# `boot NAME BRIDGE ADDRESS [clusteros-init]` starts a host, under systemd or else under our init. Its default route
# leads to the first address of its network.
boot() {
    local name=$1 disk=$scratch/$1 init=(/lib/systemd/systemd --unit=ssh.service)
    if [ -n "${4:-}" ]; then
        init=(env PATH=/usr/sbin:/usr/bin "$4")
    fi
    mkdir -p "$cgroup/$name" "$disk"/{usr,proc,sys,dev,run,mnt,var/{lib,log}} || return
    mkdir -m 1777 "$disk/tmp" || return
    cp -a "$root"/{etc,root,home,bin,sbin,lib*} "$disk" || return
    ln -s /run "$disk/var/run" || return
    echo "$name" >"$disk/etc/hostname"
    echo "127.0.0.1 localhost $name" >"$disk/etc/hosts"

    add_host "$name" "$2" "$3" || return
    ip -n "$name" route add default via "${3%.*}.1" || return

    (
        echo 0 >"$cgroup/$name/cgroup.procs" || exit
        # As in a container, the settings of the kernel are read-only, except those of the host's own network.
        # shellcheck disable=SC2016 # the inner shell expands the variables
        exec ip netns exec "$name" unshare --pid --mount --uts --ipc --cgroup --fork --kill-child sh -ec '
            hostname "${1##*/}"; mount --bind "$1" "$1"; cd "$1"; mount --bind -o ro "$2/usr" usr
            mount -t proc proc proc; mount --bind proc/sys/net proc/sys/net; mount --rbind proc/sys proc/sys
            mount -o remount,bind,ro proc/sys; mount --bind -o ro /sys sys; mount -t cgroup2 cgroup sys/fs/cgroup
            mount -t tmpfs -o mode=755 dev dev; mkdir dev/net dev/pts
            mount -t devpts -o ptmxmode=666 devpts dev/pts; ln -s pts/ptmx dev/ptmx
            for device in null zero full random urandom tty net/tun; do cp -a "/dev/$device" "dev/$device"; done
            pivot_root . mnt; umount -l /mnt
            shift 2; exec env -i container=test setpriv --bounding-set -sys_time,-sys_module "$@"
        ' sh "$disk" "$root" "${init[@]}"
    ) >"$disk.log" 2>&1 </dev/null &
    echo $! >"$disk.pid"
    within "$generous" is_booted "$name" || because "$name does not boot: $(<"$disk.log")"
}

is_booted() {
    init_of "$1" >/dev/null &&
        on_host "$1" sh -c 'test -e /run/cluster-os/status.json || systemctl --quiet is-active ssh' 2>/dev/null
}

# Cuts the power of all hosts.
power_off() {
    local file
    for file in "$scratch"/*.pid; do
        if [ -e "$file" ]; then
            { kill -KILL "$(<"$file")" && wait "$(<"$file")"; } 2>/dev/null || true
        fi
        rm -f "$file"
    done
}
