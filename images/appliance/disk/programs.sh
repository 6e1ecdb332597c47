# shellcheck shell=bash disable=SC2154,SC2034
# The programs of the disk image. The caller has sourced debian.sh, and defines $system, $k3s and $k3s_binary.

# Unpacks the packages of all programs into $system, with their libraries. Images with and without k3s share them.
fetch_programs() {
    local libraries packages=(busybox wireguard-tools e2fsprogs fdisk util-linux coreutils chrony dropbear-bin
        openssh-sftp-server openssh-client pciutils pci.ids ethtool smartmontools ca-certificates zstd restic
        findutils conntrack ipset iptables mount bash curl nfs-common netbase open-iscsi cifs-utils xfsprogs cryptsetup-bin dmsetup
        # The build runs depmod. The other two packages have licences.
        kmod base-files gcc-14-base)
    # Only programs that the image lacks need these large libraries.
    libraries=$(missing_libraries "${packages[@]}" | grep -vE '^lib(icu|python|glib|systemd-shared|db5)') ||
        fail "unable to find the libraries of Debian's programs: apt-get failed; its messages are above"
    # shellcheck disable=SC2086 # the list is split into names
    fetch_current "$system" link_system "${packages[@]}" $libraries
    # This package has the same paths as busybox.
    fetch_current "$out/debian/busybox-static" true busybox-static
    fetch_current "$out/debian/tzdata" true tzdata
}

# `run_debian PATH ARGUMENT...` runs an unpacked program with the libraries of $system.
run_debian() {
    local libraries=$system/usr/lib/$machine-linux-gnu
    "${emulator[@]}" "$libraries"/ld-linux-*.so.? --library-path "$libraries" "$@"
}

# `add_busybox ROOT` puts our script in front of busybox.
add_busybox() {
    local applets=$1/usr/bin link
    # The shell of busybox-static would run its own applets in place of our reboot or the real mke2fs.
    ! PATH=/none run_debian "$system/usr/bin/busybox" sh -c 'type reboot' >/dev/null ||
        fail "unable to use the package busybox: its shell prefers its applets to programs; report it"
    mv "$applets"/busybox{,-dynamic}
    find "$applets" -lname busybox -exec ln -sf busybox-dynamic {} ';'
    install -m 755 "$here/busybox" "$applets/busybox"
    install -m 755 "$out/debian/busybox-static/usr/bin/busybox" "$applets/busybox-static"
    for link in telnetd ipneigh; do ln -sf busybox "$applets/$link"; done
    record_packages "$out/debian/busybox-static" busybox-static
}

# `add_time_zones ROOT` adds the zones, and selects UTC. Charts mount /etc/localtime, so it must always exist.
add_time_zones() {
    cp -R "$out/debian/tzdata/usr/share/zoneinfo" "$1/usr/share/"
    # As a time zone, the link `localtime` would make a loop.
    rm -rf "$1"/usr/share/zoneinfo/{localtime,posix,right}
    ln -s /usr/share/zoneinfo/Etc/UTC "$1/etc/localtime"
    record_packages "$out/debian/tzdata" tzdata
}

# `add_k3s_files ROOT` adds what the tools for k3s need besides their libraries.
add_k3s_files() {
    local root=$1
    [ -z "$k3s_binary" ] || install -m 755 "$k3s_binary" "$root/usr/bin/k3s"
    cp -R "$here/k3s/." "$root/"
    ln -s mount.nfs "$root/usr/bin/mount.nfs4"
    cp "$system"/etc/netconfig "$root/etc/"
    record_packages "$system" libtirpc-common
    # With iscsid.startup, iscsiadm would ask systemd for the daemon.
    mkdir "$root/etc/iscsi"
    grep '^\(node\|discovery\)\.' "$system/etc/iscsi/iscsid.conf" >"$root/etc/iscsi/iscsid.conf"
    # glibc loads this library when a thread of cryptsetup exits, so cryptsetup does not name it.
    cp -L {"$system","$root"}"/lib/$machine-linux-gnu/libgcc_s.so.1"
    # Longhorn looks for NFSv4 in the kernel's configuration.
    install -D -m 644 {"$tree","$root"}"/boot/config-$release"
}

# `lay_programs ROOT` creates the root file system ROOT with our programs, Debian's, and their files.
lay_programs() {
    local root=$1 command
    local programs=(wg mke2fs e2fsck resize2fs sfdisk blkid cp chronyd chronyc dropbear sftp-server scp
        lspci ethtool smartctl fstrim zstd restic nice dmsetup)
    # The df of busybox would also list each bind mount, and the guard below each further disk.
    programs+=(df)
    # k3s bundles most of these tools, but prefers the host's. kubelet measures disk usage with `nice`, `du` and `find`.
    [ -z "$k3s" ] || programs+=(du find conntrack ipset ip{,6}tables{,-save,-restore})
    # kubelet mounts NFS by util-linux's mount, which calls mount.nfs. Longhorn asks for the programs of the second list.
    [ -z "$k3s" ] || programs+=(mount umount mount.nfs mount.cifs mkfs.xfs xfs_growfs xfs_repair)
    [ -z "$k3s" ] || programs+=(iscsid iscsiadm cryptsetup bash findmnt lsblk)
    # Only that list has curl. A release leaves it out, because its libraries are large.
    [ -z "$k3s_binary" ] || programs+=(curl)
    ROOT_MACHINE=$machine ROOT_UNPACKED=$system "$repo/images/root.sh" "$root" "$bin" "${programs[@]}"
    cp -R "$repo/images/appliance/etc/." "$root/etc/"
    rm "$root/init" "$root/etc/cluster-os/node.yaml"
    cp -R "$here/root/." "$root/"
    # /init is a link to applianced, and images/root.sh does without that program.
    [ -x "$root/init" ] || fail "unable to find applianced in $bin: no such program; run cargo build --release --bins"
    for command in reboot poweroff halt shutdown; do ln -s applianced "$root/usr/bin/$command"; done
    add_busybox "$root"
    rm "$root/usr/bin/passwd"
    install -m 755 "$here"/{passwd,restorecon,login-shell} "$root/usr/bin/"
    sed -i '/^root:/s|/bin/sh$|/bin/login-shell|' "$root/etc/passwd"
    # dropbear refuses a user whose shell is not in this file.
    printf '%s\n' /bin/sh /bin/login-shell >"$root/etc/shells"
    # ssh-copy-id writes to either directory, depending on its version.
    mkdir -m 700 "$root/etc/dropbear"
    ln -s /etc/dropbear "$root/root/.ssh"
    ln -s mke2fs "$root/usr/bin/mkfs.ext4"
    # With an orphan file, e2fsck 1.47.0 reports errors after a power cut. Released images and rescue systems have that version.
    sed 's/,orphan_file//' "$system/etc/mke2fs.conf" >"$root/etc/mke2fs.conf"
    # dropbear looks for sftp-server at this path.
    ln -s ../bin/sftp-server "$root/usr/lib/sftp-server"
    install -D -m 644 {"$system","$root"}/usr/share/misc/pci.ids
    # mount.nfs looks up the portmapper for NFSv3, and the owner's programs may look up other names.
    cp "$system"/etc/{protocols,services} "$root/etc/"
    record_packages "$system" netbase
    add_time_zones "$root"
    [ -z "$k3s" ] || add_k3s_files "$root"
    # An upgrade by https needs the CA certificates, and so does k3s to pull container images.
    mkdir -p "$root/etc/ssl/certs"
    awk 1 "$system"/usr/share/ca-certificates/mozilla/*.crt >"$root/etc/ssl/certs/ca-certificates.crt"
    record_packages "$system" ca-certificates
    printf '_chrony:x:101:101::/run/chrony:/bin/false\n' >>"$root/etc/passwd"
    printf '_chrony:x:101:\n' >>"$root/etc/group"
    record_owners "$system" "$root"
}
