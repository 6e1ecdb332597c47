#!/usr/bin/env bash
# Creates a node's root file system in OUT from rootfs/, our binaries, busybox, and each named host PROGRAM with the
# libraries that ldd finds for it.
#
#   images/root.sh OUT BIN PROGRAM...
#
# OUT must not exist yet. BIN holds clusteros-init, logd, initctl, gossipd and node-agent. Nothing outside OUT is
# touched. If ROOT_UNPACKED names a directory of unpacked packages, all programs and libraries come from there.
# ROOT_MACHINE names their processor, such as aarch64. Another one than the host's needs qemu-user.
set -euo pipefail
# The caller's umask may be stricter, but users other than root must be able to read the node's files.
umask 022

here=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
out=$1 bin=$2
shift 2
machine=${ROOT_MACHINE:-$(uname -m)} foreign=${ROOT_UNPACKED:-} emulator=()
if [ "$machine" != "$(uname -m)" ]; then
    emulator=("qemu-$machine" -L "$out")
elif [ -n "$foreign" ]; then
    # The host's glibc may be too old for these programs.
    emulator=("$foreign/lib/$machine-linux-gnu"/ld-linux-*.so.? --library-path "$foreign/lib/$machine-linux-gnu")
fi

fail() {
    printf 'root: error: %s\n' "$*" >&2
    exit 1
}

[ ! -e "$out" ] || fail "unable to lay out $out: it exists; name a folder that does not"
mkdir -p "$out"/usr/{bin,lib,lib64,local} "$out"/{dev,proc,sys,run,tmp,mnt,root} "$out/etc/cluster-os/units.d" "$out"/var/{lib,log}/cluster-os
chmod 700 "$out/root"
chmod 1777 "$out/tmp"
for link in bin:usr/bin sbin:usr/bin lib:usr/lib lib64:usr/lib64 usr/sbin:bin usr/local/bin:../bin var/run:../run; do
    ln -s "${link#*:}" "$out/${link%%:*}"
done
cp -R "$here/rootfs/." "$out/"
# The repository may have been cloned under umask 077. The unit tables keep their modes: PID 1 reads them as root, and
# they may contain secrets.
chmod go+r "$out"/etc/{group,hosts,os-release,passwd}

for program in clusteros-init logd initctl gossipd node-agent; do
    [ -x "$bin/$program" ] || fail "unable to find $program in $bin: no such program; run cargo build --release"
    install -m 755 "$bin/$program" "$out/usr/bin/$program"
done
# Only the disk image runs it, and the other images delete it.
[ ! -x "$bin/applianced" ] || install -m 755 "$bin/applianced" "$out/usr/bin/applianced"
for habit in systemctl journalctl; do
    ln "$out/usr/bin/initctl" "$out/usr/bin/$habit"
done
ln -s clusteros-init "$out/usr/bin/init"
ln -s usr/bin/clusteros-init "$out/init"

# `install_foreign_libraries FILE` does for a file of ROOT_UNPACKED what `install_libraries` does with ldd.
install_foreign_libraries() {
    local name library
    LC_ALL=C readelf --dynamic --program-headers --wide "$1" 2>/dev/null |
        sed -n 's/.*(NEEDED).*\[\(.*\)\]$/\1/p; s/.*program interpreter: \(.*\)\]$/\1/p' | while read -r name; do
        [[ $name == /* ]] || name=/lib/$machine-linux-gnu/$name
        [ ! -e "$out$name" ] || continue
        library=$foreign$name
        [ -e "$library" ] || library=$foreign/usr$name
        [ -e "$library" ] || fail "unable to find $name, which $1 needs; delete $foreign, and build again"
        mkdir -p "$out/usr$(dirname "$name")"
        cp -L "$library" "$out$name"
        install_foreign_libraries "$library"
    done
}

# `install_libraries FILE` copies the shared libraries of FILE into $out, at the same paths as on the host.
install_libraries() {
    local library copy listed
    if [ -n "$foreign" ]; then
        install_foreign_libraries "$1"
        return
    fi
    listed=$(ldd "$1" 2>/dev/null) || true
    sed -n 's,^[^/]*\(/[^ ]*\).*,\1,p' <<<"$listed" | while read -r library; do
        copy=$out$library
        [ -e "$copy" ] || { mkdir -p "$(dirname "$copy")" && cp -L "$library" "$copy"; }
    done
}
install_program() {
    local path search=$PATH:/usr/sbin:/sbin
    [ -z "$foreign" ] || search=$foreign/usr/sbin:$foreign/usr/bin:$foreign/sbin:$foreign/bin:$foreign/usr/lib/openssh
    path=$(PATH=$search type -P "$1") || fail "unable to find $1: no such program; install its package"
    install -m 755 "$path" "$out/usr/bin/$1"
    install_libraries "$path"
}
for program in busybox "$@"; do
    install_program "$program"
done
# A trial logs in to the SSH server, with a key that it makes.
if [ -e "$out/usr/bin/dropbear" ]; then
    install_program dbclient
    install_program dropbearkey
fi
# iptables loads its extensions with dlopen, so ldd does not list them.
if [ -e "$out/usr/bin/iptables" ]; then
    for extension in "$foreign"/usr/lib/"$machine"-*/xtables/*.so; do
        [ -e "$extension" ] || continue
        install -D -m 644 "$extension" "$out${extension#"$foreign"}"
        install_libraries "$extension"
    done
fi

# busybox's init applets are left out: they send signals to PID 1 that clusteros-init interprets differently.
"${emulator[@]}" "$out/usr/bin/busybox" --list | while read -r applet; do
    case $applet in init | linuxrc | halt | poweroff | reboot) continue ;; esac
    [ -e "$out/usr/bin/$applet" ] || ln -s busybox "$out/usr/bin/$applet"
done
