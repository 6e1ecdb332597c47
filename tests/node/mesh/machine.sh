#!/usr/bin/env bash
# Runs the tests of wg0 with the kernel's WireGuard, under Debian's cloud kernel in QEMU.
#
#   images/appliance/build --initramfs && tests/node/mesh/machine.sh [TAG...]     the default is the tag `guest`
#
# Prints the output of the tests, and exits with their status.
set -euo pipefail
# shellcheck source=tests/kit/guest.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../kit/guest.sh"
# shellcheck source=tests/kit/api-server.sh
. "$repo/tests/kit/api-server.sh"

need mesh 'mesh on a kernel with WireGuard' bash ip nft wg wg-quick
# shellcheck disable=SC2086 # an option and its value
build mesh ${BENCH_PROFILE:+--profile "$BENCH_PROFILE"}
# The files in $root are appended to the appliance's initramfs.
root=$work/root
mkdir -p "$root/mesh" "$root/var/tmp"
strip -o "$root/mesh/mesh" "$program"
# The programs come from LAB_BIN if it is set, because a debug build takes seconds to start on an emulated CPU.
for name in node-agent gossipd; do
    strip -o "$root/mesh/$name" "${LAB_BIN:-$bin}/$name"
done
# The tests look for this program where it was built.
server=$(api_server)
install -D --strip "$server" "$root$server"
# The tests compare our implementation with these tools.
mkdir -p "$root"/usr/{bin,lib,lib64}
ln -s usr/lib "$root/lib" && ln -s usr/lib64 "$root/lib64"
tools bash ip nft wg
cp "$(command -v wg-quick)" "$root/usr/bin/"
printf 'export BENCH_PEERS="%s" BENCH_ROUNDS="%s" REST_MINUTES="%s"\n' "${BENCH_PEERS:-8}" "${BENCH_ROUNDS:-1}" "${REST_MINUTES:-4}" >"$root/mesh/sizes"
# insmod loads the modules in this order, so each comes after its dependencies.
modules=(veth llc stp bridge nf_reject_ipv4 nf_reject_ipv6 nft_reject nft_reject_inet)
for name in "${modules[@]}"; do
    module=$(find "$built/kernel/lib/modules" -name "$name.ko*" | head -n 1)
    [ -n "$module" ] ||
        fail "unable to find the module $name in $built/kernel: it is not there; run images/appliance/build again"
    cp "$module" "$root/mesh/"
done
printf '%s\n' "${modules[@]}" >"$root/mesh/modules"
choose "$@" >"$root/mesh/only"
cat >"$root/mesh/init" <<'SH'
#!/bin/busybox sh
export PATH=/bin:/sbin:/usr/bin:/usr/sbin
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mount -t tmpfs tmp /tmp
mount -t tmpfs tmp /var/tmp
mount -t tmpfs run /run
ln -s /proc/self/fd /dev/fd && ln -s fd/0 /dev/stdin
. /mesh/sizes
for module in $(sed 's/#.*//' /etc/cluster-os/modules); do modprobe "$module"; done
for module in $(cat /mesh/modules); do insmod /mesh/$module.ko*; done
NEED=all OWN_MACHINE=1 LAB_BIN=/mesh /mesh/mesh --exact $(cat /mesh/only) --test-threads=1 --nocapture
echo "ended: $?"
poweroff -f
SH
chmod +x "$root/mesh/init"
{ cat "$built/initramfs.cpio" && pack "$root"; } >"$work/initramfs.cpio"
boot /mesh/init -smp 1
