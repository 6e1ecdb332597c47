#!/usr/bin/env bash
# Runs the tests of PID 1 on Debian's cloud kernel in QEMU. That kernel is older than most hosts': the main loop reaps
# there, and a pidfd can do less. The guest has Debian's programs, and clusteros-init as its PID 1.
#
#   tests/init/ns/machine.sh [TAG...]                  the default is the tag `guest`
#   APPLIANCE_ARCH=arm64 tests/init/ns/machine.sh      cross-build them, and use the kernel for arm64
#
# LAB_BIN or LAB_BIN_ARM64 names release programs. Without them the tests take eight times as long, and some time out.
# Prints the output of the tests, and exits with their status.
set -euo pipefail
# shellcheck source=tests/kit/guest.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../kit/guest.sh"
say() { printf 'ns: %s\n' "$*"; }
# shellcheck source=images/lib/host.sh
. "$repo/images/lib/host.sh"
# shellcheck source=images/appliance/parts.sh
. "$repo/images/appliance/parts.sh"

arch=${APPLIANCE_ARCH:-amd64}
need ns "PID 1 on Debian's kernel" depmod
if [ "$arch" = amd64 ]; then
    out=$built released=${LAB_BIN:-}
    build ns
else
    out=$built/arm64 released=${LAB_BIN_ARM64:-} console=ttyAMA0
    install_packages qemu-system-aarch64:qemu-system-arm qemu-aarch64:qemu-user
    cross_cargo arm64 test --locked --no-default-features --features ctl \
        --test ns --no-run --message-format json-render-diagnostics >"$work/cargo"
    program=$(sed -n 's/.*"executable":"\([^"]*\/out\/ns-[^"]*\)".*/\1/p' "$work/cargo")
    bin=${program%/build/*} emulator=(qemu-aarch64)
fi

prepare_build
apt_for "$arch"
if [ "$arch" != amd64 ]; then
    kernel "$out/linux-image-cloud-$arch" "linux-image-cloud-$arch"
    vmlinuz=$out/linux-image-cloud-$arch/boot/vmlinuz-$release
fi
python=$(LC_ALL=C apt-cache "${apt_options[@]}" depends python3-minimal | sed -n 's/.*Depends: \(python3\.[0-9]*-minimal\)$/\1/p' | sort -u)
unpack_system "$out/system-tests" base-files bash bsdutils coreutils dash diffutils findutils grep hostname mawk mount \
    perl-base procps sed strace tzdata util-linux python3-minimal "$python" libpython3-stdlib tini dumb-init catatonit
exec 8>&-

root=$work/root
cp -a "$out/system-tests" "$root"
rm -rf "$root"/usr/share/{doc,locale,man}
mkdir -p "$root"/{dev,proc,sys,run,tmp,root,var/{log,lib,tmp},etc/cluster-os,test/{bin,released}}
chmod 1777 "$root"/{,var/}tmp
# The scripts of Debian's packages would create these.
ln -s mawk "$root/usr/bin/awk"
printf '%s\n' root:x:0:0::/root:/bin/sh daemon:x:1:1::/:/bin/false nobody:x:65534:65534::/:/bin/false >"$root/etc/passwd"
printf '%s\n' root:x:0: daemon:x:1: nogroup:x:65534: >"$root/etc/group"
cp "${released:-$bin}"/{clusteros-init,clusteros-wrap,logd,initctl} "$root/test/released/"
# The tests that crash PID 1 need its debug build.
cp "$bin/clusteros-init" "$root"/test/released/{logd,initctl} "$root/test/bin/"
cp "$program" "$root/test/ns"
ln -s /test/released/clusteros-init "$root/init"
cp "$repo/tests/data/golden/signals.txt" "$root/test/"
names=$(choose "$@")
# Each node of the tests would load the guest's table. The tests look for the golden table where they were built.
test_unit "rm /etc/cluster-os/units.toml &&
    install -D -t ${repo@Q}/tests/data/golden /test/signals.txt &&
    NEED=all RELEASED=/test/released/clusteros-init /test/ns --test-threads=1 --exact ${names//$'\n'/ }"
pack "$root" >"$work/initramfs.cpio"
GUEST_MEMORY=2048 GUEST_LIMIT=${GUEST_LIMIT:-3600} boot /init -smp 1
