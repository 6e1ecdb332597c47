#!/usr/bin/env bash
# Builds a disk by the first guide's command, under Podman and under Docker, from the last commit. Debian with prebuilt
# programs stands for Rust's image, which only a registry has.
#
#   LAB_BIN=DIR tests/machine/built-in-container.sh      DIR has the programs
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

: "${LAB_BIN:?name the directory of the programs}"
repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/debian.sh
. "$repo/tests/kit/debian.sh"
# shellcheck source=tests/kit/engine.sh
. "$repo/tests/kit/engine.sh"
# The engines' mounts and processes end with this script. The network is the host's, for Debian's archive.
if [ "${1:-}" != inside ]; then
    rmdir "$checks"
    exec unshare --fork --kill-child --pid --mount --mount-proc -- "$0" inside
fi
scratch=$(mktemp -d)
trap 'engine_stop; umount --quiet "$scratch/data/overlay"; rm -rf --one-file-system "$scratch"' EXIT
printf '[storage]\ndriver = "overlay"\ngraphroot = "%s/data"\nrunroot = "%s/run"\n' "$scratch" "$scratch" >"$scratch/storage.conf"
export CONTAINERS_STORAGE_CONF=$scratch/storage.conf

base() {
    debian_root "$scratch/base" git || return
    mkdir "$scratch/base/programs" || return
    cp "$LAB_BIN"/{clusteros-init,logd,initctl,gossipd,node-agent,applianced} "$scratch/base/programs/" || return
    openssl genpkey -algorithm ed25519 -out "$scratch/key.pem"
}

# `builds ENGINE OPTION...` adds the options to the guide's command. The checkout is one of Windows.
builds() {
    local command
    tar -C "$scratch/base" -c . |
        "$1" import --change 'ENV LAB_BIN=/programs' --change 'ENV PATH=/usr/sbin:/usr/bin' - localhost/base || return
    git clone --quiet --config core.autocrlf=true --config core.symlinks=false "$repo" "$scratch/$1" || return
    cd "$scratch/$1" || return

    read -r -a command < <(grep -m 1 'Dockerfile.disk' "$repo/src/docs/guide/three-pcs.md")
    env "${command[@]/#docker/$1}" --secret id=key,src=../key.pem --network host "${@:2}" \
        --build-arg={BASE=localhost/base,BUILD_K3S_LIST=none,APPLIANCE_KERNEL=linux-image-cloud-amd64} || return
    xz --test target/disks/*.img.xz || return
    # Line 6 of an upgrade file has its signature, in base64.
    [[ $(sed -n '6{p;q}' target/disks/*.upgrade) == 'signature '*== ]]
}
by_docker() { ENGINE_NETWORK=host engine_start "$scratch/engine" && builds docker; }

check base base
# The limits are as in podman.sh.
check podman-builds-a-signed-disk builds podman --ulimit nofile=1024:1024 --ulimit nproc=1000:1000
if [ -e /sys/class/net/docker0 ]; then
    skip docker-builds-a-signed-disk "a second engine in the host's network would delete docker0"
elif ! DOCKER_BUILDKIT=1 docker build --help >/dev/null 2>&1; then
    skip docker-builds-a-signed-disk "this version of docker needs the plugin buildx"
else
    check docker-builds-a-signed-disk by_docker
fi
summary
