#!/usr/bin/env bash
# Builds a disk with images/Dockerfile.disk under Podman, from the last commit. Debian with prebuilt programs stands for
# Rust's image, which only a registry has.
#
#   LAB_BIN=DIR tests/image/disk.sh      DIR has the programs
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

: "${LAB_BIN:?name the directory of the programs}"
repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/debian.sh
. "$repo/tests/kit/debian.sh"
# Podman's mounts and processes end with this script. The network is the host's, for Debian's archive.
if [ "${1:-}" != inside ]; then
    rmdir "$checks"
    exec unshare --fork --kill-child --pid --mount --mount-proc -- "$0" inside
fi
scratch=$(mktemp -d)
trap 'umount --quiet "$scratch/data/overlay"; rm -rf --one-file-system "$scratch"' EXIT
printf '[storage]\ndriver = "overlay"\ngraphroot = "%s/data"\nrunroot = "%s/run"\n' "$scratch" "$scratch" >"$scratch/storage.conf"
export CONTAINERS_STORAGE_CONF=$scratch/storage.conf

base() {
    debian_root "$scratch/base" git && mkdir "$scratch/base/programs" || return
    cp "$LAB_BIN"/{clusteros-init,logd,initctl,gossipd,node-agent,applianced} "$scratch/base/programs/" &&
        tar -C "$scratch/base" -c . | podman import --change 'ENV LAB_BIN=/programs' --change 'ENV PATH=/usr/sbin:/usr/bin' - localhost/base
}
# The checkout is one of Windows, and the limits are as in podman.sh.
builds() {
    git clone --quiet --config core.autocrlf=true --config core.symlinks=false "$repo" "$scratch/clone" && cd "$scratch/clone" &&
        openssl genpkey -algorithm ed25519 -out ../key.pem || return
    podman build --no-cache --file images/Dockerfile.disk --output target/disk --secret id=key,src=../key.pem \
        --network host --ulimit nofile=1024:1024 --ulimit nproc=1000:1000 \
        --build-arg={BASE=localhost/base,BUILD_K3S_LIST=none,APPLIANCE_KERNEL=linux-image-cloud-amd64} . || return
    xz --test target/disk/*.img.xz && [[ $(sed -n '6{p;q}' target/disk/*.upgrade) == 'signature '*== ]]
}

check base base
check a-container-builds-a-signed-disk builds
summary
