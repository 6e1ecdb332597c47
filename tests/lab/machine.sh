#!/usr/bin/env bash
# Runs the lab and the tests that depend on the host where most users and the workflows have them: on a kernel with
# WireGuard and cgroup v2, in a privileged container. The guest is Debian 13 in QEMU, and the container Debian 12.
#
#   LAB_BIN=DIR tests/lab/machine.sh        it needs root; tests/lab/container.sh has the checks
#
# Prints a line for each check, and the totals.
set -euo pipefail
# shellcheck source=tests/kit/guest.sh
. "$(dirname "${BASH_SOURCE[0]}")/../kit/guest.sh"
# shellcheck source=tests/kit/debian.sh
. "$repo/tests/kit/debian.sh"
# shellcheck source=tests/kit/api-server.sh
. "$repo/tests/kit/api-server.sh"
: "${LAB_BIN:?name the directory of the programs}"

need lab 'the lab in a privileged container' debootstrap mke2fs
root=$work/root image=$work/root/image

debootstrap --variant=minbase --include=podman,crun,catatonit,kmod,linux-image-cloud-amd64 trixie "$root" >"$work/log" 2>&1 ||
    fail "unable to install Debian 13: $(tail -n 3 "$work/log")"
debian_root "$image" binutils busybox-static ca-certificates conntrack iproute2 ipset iptables iputils-ping jq kmod perl procps \
    python3 wireguard-tools >"$work/log" 2>&1 || fail "unable to install Debian 12: $(tail -n 3 "$work/log")"

# The suites look for the sources and the debug programs where they were compiled.
mkdir -p "$image$repo" "$image/test"
cp -a "$repo"/{Cargo.toml,LICENSE,images,rootfs,tests} "$image$repo/"
cp -a "$LAB_BIN/." "$image/test/bin"
fake_k3s "$image/test/k3s"
# tests/lab/run.sh writes its own fake, and the container has no cargo.
strip -o "$image/test/api-server" "$(api_server)"
for suite in mesh ns; do
    build "$suite"
    strip -o "$image/test/$suite" "$program"
done
install -D --strip -t "$image$bin" "$bin"/{clusteros-init,logd,initctl}

# The container gets the same volumes as in the workflow.
volumes=$(sed -n 's/.*volumes: \[\(.*\)\].*/--volume \1/p' "$repo/.github/workflows/ci.yml" | sed 's/, / --volume /g')
# Podman does not create a missing one.
mkdir -p "$root"/usr/{local/lib/android,share/dotnet}
cat >"$root/checks" <<END
podman --cgroup-manager=cgroupfs --events-backend=none run --rm --privileged --init --network=none --log-driver=none $volumes \\
    --env LAB_BIN=/test/bin --env API_SERVER=/test/api-server --env NEED=all --env 'CHECKS=${CHECKS:-}' \\
    --rootfs /image:O '$repo/tests/lab/container.sh'
echo "ended: \$?"
kill -38 1
END
install -D "$LAB_BIN/clusteros-init" "$root/usr/local/bin/clusteros-init"
mkdir -p "$root/etc/cluster-os"
printf '[unit.checks]\nexec = ["sh", "/checks"]\nlog = "inherit"\nrestart = "never"\n' >"$root/etc/cluster-os/units.toml"

vmlinuz=$work/vmlinuz
cp "$root"/boot/vmlinuz-* "$vmlinuz"
cp "$root"/boot/initrd.img-* "$work/initramfs.cpio"
mke2fs -q -t ext4 -d "$root" "$work/disk" 6G
rm -rf "$root"

GUEST_MEMORY=2048 GUEST_LIMIT=${GUEST_LIMIT:-3000} boot '/init root=/dev/vda rw init=/usr/local/bin/clusteros-init' -smp 1 \
    -drive "file=$work/disk,format=raw,if=virtio,cache=unsafe"
