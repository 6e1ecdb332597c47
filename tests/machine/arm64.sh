#!/usr/bin/env bash
# Cross-builds an arm64 disk image. In QEMU it boots beside an amd64 machine, and the two form one mesh.
#
#   tests/machine/arm64.sh             the mesh alone, with programs that are quick to build
#   tests/machine/arm64.sh all         also: each machine refuses the other's upgrade, the arm64 one rolls back from an
#                                   image that panics, one command upgrades both, and the container image of the
#                                   init has both architectures
#   tests/machine/arm64.sh u-boot      the same with Debian's full kernel, and U-Boot in place of the UEFI firmware
#
# LAB_BIN and LAB_BIN_ARM64 name prebuilt programs; without them, cargo builds them.
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
scope=${1:-mesh} kernel=linux-image-cloud-arm64
old=$(version_of 0) bad=$(version_of 1) good=$(version_of 2) good_pc=$(version_of 3)
export APPLIANCE_IMAGE_2=$run/pc

# shellcheck disable=SC2317,SC2329 # cross_cargo calls `say` and `fail`
programs() (
    [ -z "${LAB_BIN_ARM64:-}" ] || exit 0
    say() { echo "$*"; }
    fail() { echo "$*" >&2 && exit 1; }
    # shellcheck source=images/lib/host.sh
    . "$repo/images/lib/host.sh"
    # shellcheck source=images/lib/cross.sh
    . "$repo/images/lib/cross.sh"
    # The test needs no WireGuard in user space.
    CARGO_PROFILE_DEV_STRIP=true cross_cargo arm64 build --locked --bins --no-default-features --features ctl,appliance
)
arm64_programs=${LAB_BIN_ARM64:-$repo/target/cross/aarch64-unknown-linux-gnu/debug}
for_arm64() { APPLIANCE_ARCH=arm64 APPLIANCE_KERNEL=$kernel LAB_BIN=$arm64_programs "$@"; }
disks() { for_arm64 first && build pc 0; }
mesh() {
    appliance 2 || because "the nodes do not find each other" || return
    [ "$(inside uname -m) $(appliance exec 2 uname -m)" = 'aarch64 x86_64' ] ||
        because "they have other processors" || return
    inside node-agent info >"$run/before"
}

# `fetch NODE K` downloads the upgrade file of machine K to /var/K on NODE.
fetch() { appliance exec "$1" wget -q -O "/var/$2" "${url%/*}/node$2.upgrade"; }
# `refuses_upgrade NODE CAUSE ARGUMENT...` checks that `node-agent upgrade` on NODE fails with CAUSE.
refuses_upgrade() {
    local said
    ! said=$(appliance exec "$1" node-agent upgrade "${@:3}") || because "node$1 takes ${*:3}: $said" || return
    [[ $said == *"$2"* ]] || because "node$1 does not say \"$2\", but: $said"
}
refusals() {
    local said from=http://me:secret@10.99.0.254
    fetch 1 2 || return
    refuses_upgrade 1 'it is for amd64, and this machine is arm64' /var/2 || return
    refuses_upgrade 2 'it is for arm64, and this machine is amd64' "$url" || return
    said=$(appliance exec 2 node-agent upgrade --all "$from/node2.upgrade") || true
    [[ $said == *'node1: left out: it is arm64, and no file is'*"done: 1 machines have $old"* ]] ||
        because "a machine without a file is not named: $said" || return
    said=$(appliance exec 2 node-agent upgrade --all "$from/node2.upgrade" "$from/node1.upgrade")
    [[ $said == *"done: 2 machines have $old"* ]] || because "two URLs with passwords do not work: $said"
}
rolls_back() {
    for_arm64 build bad 1 'rdinit=/none panic=1' || return
    offer bad || return
    fetch 1 1 || return
    inside node-agent upgrade /var/1 || return
    inside initctl reboot || return
    within "$very_generous" status_has "system     $old again, because $bad did not become good" ||
        because "it does not roll back: $(inside node-agent status)" || return
    [ "$(grep -ac 'Kernel panic' "$run/node1/console.log")" = 3 ] || because "it was not tried three times"
}
both() {
    local said
    for_arm64 build good 2 || return
    offer good || return
    build good-pc 3 || return
    ln -f "$run/good-pc.upgrade" "$run/pc.upgrade" || return
    # The machine has just rebooted, and may have no lease yet.
    within "$generous" fetch 1 1 || return
    fetch 1 2 || return

    said=$(inside node-agent upgrade --all /var/1 /var/2) || true
    [[ $said == *"node2: it runs $good_pc, and is healthy"*"node1: $good is installed"* ]] ||
        because "the command does not upgrade both: $said" || return
    within "$generous" status_has "system     $good"$'\n' ||
        because "node1 does not keep its image: $(inside node-agent status)" || return
    same_node
}

own_podman() { podman --root "$run/podman" --runroot "$run/podman-run" --storage-driver vfs "$@"; }
# Podman chooses from the index of the image, as it does for `COPY --from`.
init_image() {
    local arch image root made=$repo/target/release-draft
    LAB_BIN_ARM64=$arm64_programs "$repo/images/release" --draft --arch arm64 || return
    for arch in amd64 arm64; do
        image=$(echo "$made"/clusteros-init-*.oci.tar) || return
        # Appends the tag, which is the version in the archive's name.
        image=$image:$(basename "${image##*/clusteros-init-}" .oci.tar) || return
        image=$(own_podman pull --quiet --arch "$arch" "oci-archive:$image") || return
        root=$(own_podman image mount "$image") || return
        cmp "$root/clusteros-init" "$made/clusteros-init-$arch" || return
    done
    has "$(qemu-aarch64 "$root/clusteros-init" --version)" clusteros-init
}

if [ "$scope" = u-boot ]; then
    export APPLIANCE_FIRMWARE='u-boot uefi' kernel=linux-image-arm64
fi
check programs programs
step disks disks
step arm64-and-amd64-form-a-mesh mesh
if [ "$failed" = 0 ] && [ "$scope" != mesh ]; then
    check another-architecture-is-refused refusals
    check arm64-rolls-back rolls_back
    check one-command-upgrades-both both
fi
if [ "$scope" = all ]; then
    check the-image-of-the-init-has-both init_image
fi
summary
