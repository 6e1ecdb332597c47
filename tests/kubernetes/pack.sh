#!/usr/bin/env bash
# Fetches the parts of the test bed, packs them into one directory, and prints its path. A directory that this version
# of the script has packed is reused.
#
#   tests/kubernetes/pack.sh            BED_PARTS names the directory; the default is target/kubernetes-parts
#   tests/kubernetes/pack.sh addons     only images of conda-forge's CoreDNS and Traefik; it appends -addons to the name
#   tests/kubernetes/pack.sh images     only images/, for which it fetches nothing; it appends -images to the name
#
# Kubernetes comes from conda-forge, by micromamba. containerd 2, etcd and the CNI plugins come from Debian's testing
# release, through the mirror in this host's apt sources; they are unpacked, not installed. The other programs are this
# host's, with their libraries.
#
#   bin/      the programs            lib/      their shared libraries
#   cni/      the CNI plugins         images/   bed.invalid/busybox:1 and bed.invalid/pause:1
set -euo pipefail
umask 022

kubernetes_version=1.34.3
coredns_version=1.8.4
traefik_version=3.7.1
debian_suite=forky

self=$(readlink -f "${BASH_SOURCE[0]}")
repo=${self%/*/*/*}
parts=$(realpath -m "${BED_PARTS:-${CARGO_TARGET_DIR:-$repo/target}/kubernetes-parts}")
say() { printf 'pack: %s\n' "$*" >&2; }
fail() {
    say "error: $*"
    exit 1
}
# shellcheck source=images/lib/host.sh
. "$repo/images/lib/host.sh"

# `quietly DESCRIPTION COMMAND...` shows the output of COMMAND only if it fails.
quietly() {
    "${@:2}" >"$work/log" 2>&1 && return
    tail -n 20 "$work/log" >&2
    fail "unable to $1: $2 failed; its messages are above"
}

# `fetch_conda DESCRIPTION PACKAGE...` unpacks these packages of conda-forge into $work/conda.
fetch_conda() {
    command -v micromamba >/dev/null || fail "unable to fetch $1: micromamba is not installed; install it"
    say "fetching $1"
    quietly "fetch $1" micromamba create --yes --root-prefix "$work/mamba" --prefix "$work/conda" --no-deps \
        --override-channels --channel conda-forge "${@:2}"
}

fetch_kubernetes() {
    fetch_conda "Kubernetes $kubernetes_version" kubernetes-{server,node,client}="$kubernetes_version"
    cp -l "$work"/conda/bin/{kube-{apiserver,controller-manager,scheduler,proxy},kubelet,kubectl} "$new/bin"
    echo "v$kubernetes_version" >"$new/version"
}

# apt works on lists of its own here, so the host's sources and packages stay as they are.
fetch_debian() {
    local mirror package apt=$work/apt
    # shellcheck disable=SC2016 # these are apt's fields
    mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep -m 1 '/debian/$') || true
    [ -n "$mirror" ] || fail "unable to fetch containerd: apt's sources name no mirror of Debian; use a Debian host"
    say "fetching containerd, etcd and the CNI plugins of Debian $debian_suite"

    mkdir -p "$apt"/{lists/partial,cache,debs}
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg target=Packages] $mirror $debian_suite main" >"$apt/sources.list"
    local options=(-o "Dir::Etc::SourceList=$apt/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$apt/lists"
        -o "Dir::Cache=$apt/cache" -o Dir::State::status=/dev/null -o Acquire::Retries=3)

    quietly "read the packages of $debian_suite" apt-get "${options[@]}" --error-on=any update
    (cd "$apt/debs" && quietly "fetch containerd" apt-get "${options[@]}" download containerd etcd-{server,client} containernetworking-plugins)
    for package in "$apt"/debs/*.deb; do dpkg-deb --extract "$package" "$apt/root"; done

    cp -l "$apt"/root/usr/bin/{containerd,containerd-shim-runc-v2,ctr,etcd{,ctl,utl}} "$new/bin"
    cp -l "$apt"/root/usr/lib/cni/{bridge,host-local,loopback,portmap,bandwidth} "$new/cni"
    quietly "run the containerd of $debian_suite with this host's libc" "$new/bin/containerd" --version
}

copy_from_host() {
    local program
    for program in runc setpriv openssl ip bridge; do cp "$(type -P "$program")" "$new/bin"; done
    # ldd fails for a static program.
    { ldd "$new"/{bin,cni}/* 2>/dev/null || true; } | awk '$2 == "=>" { print $3 }' | sort -u | xargs cp -L -t "$new/lib"
}

# `save_image NAME ROOT COMMAND...` prints the directory ROOT as bed.invalid/NAME:1, in the format of `docker save`.
save_image() {
    local layer
    tar -C "$2" -cf "$work/layer.tar" .
    layer=sha256:$(sha256sum "$work/layer.tar" | cut -c 1-64)

    printf '%s\n' "${@:3}" | jq -nR --arg layer "$layer" --arg name "$1" --arg cpu "$(dpkg --print-architecture)" '{
        architecture: $cpu, os: "linux", author: $name, rootfs: {type: "layers", diff_ids: [$layer]},
        config: {Env: ["PATH=/bin"], Cmd: [inputs]}}' >"$work/config.json"
    jq -n --arg tag "bed.invalid/$1:1" '[{Config: "config.json", RepoTags: [$tag], Layers: ["layer.tar"]}]' >"$work/manifest.json"
    tar -C "$work" -cf - manifest.json config.json layer.tar
}

# Both images are a static busybox. Their default command sleeps until SIGTERM.
make_images() {
    local applet name root=$work/busybox
    mkdir -p "$root"/{bin,tmp} "$new/images"
    cp /bin/busybox "$root/bin"
    for applet in $(/bin/busybox --list); do [ -e "$root/bin/$applet" ] || ln -s busybox "$root/bin/$applet"; done

    for name in pause busybox; do
        save_image "$name" "$root" sh -c 'trap exit TERM; sleep 99999999 & wait' >"$new/images/$name.tar"
    done
}

pack_nodes() {
    install_packages runc:runc setpriv:util-linux openssl:openssl bridge:iproute2
    mkdir "$new"/{bin,cni,lib}
    fetch_kubernetes
    fetch_debian
    copy_from_host
    make_images
}

pack_addons() {
    local name
    fetch_conda "CoreDNS $coredns_version and Traefik $traefik_version" coredns="$coredns_version" traefik="$traefik_version"
    mkdir -p "$work"/{coredns,traefik}/bin
    # Traefik needs no library, but the dynamic loader relocates it.
    cp -L --parents "$(ldd "$BASH" | awk '$1 ~ /ld-linux/ { print $1 }')" "$work/traefik"

    for name in coredns traefik; do
        cp -l "$work/conda/bin/$name" "$work/$name/bin"
        save_image "$name" "$work/$name" "$name" >"$new/$name.tar"
    done
}

case $* in
'') pack=pack_nodes ;;
addons) pack=pack_addons parts+=-addons ;;
images) pack=make_images parts+=-images ;;
*) fail "unable to pack '$*': there are no such parts; pass 'addons', 'images', or no argument" ;;
esac

# Comments do not count, so that editing one fetches nothing.
stamp=$(grep -v '^ *#' "$self" | sha256sum)
if [ "$(cat "$parts/stamp" 2>/dev/null)" != "$stamp" ]; then
    [ ! -e "$parts" ] || [ -e "$parts/stamp" ] || fail "unable to pack into $parts: it has other contents; name a new directory in BED_PARTS"
    install_packages jq:jq /var/lib/dpkg/info/busybox-static.list:busybox-static
    mkdir -p "${parts%/*}"
    work=$(mktemp -d "$parts.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    # apt downloads as a user of its own.
    chmod 755 "$work"
    new=$work/parts
    mkdir "$new"
    "$pack"
    echo "$stamp" >"$new/stamp"
    rm -rf "$parts"
    mv "$new" "$parts"
fi
echo "$parts"
