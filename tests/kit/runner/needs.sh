# What a job of tests/jobs.txt can need of the host. tests/run.sh sources this file.
# shellcheck shell=bash disable=SC2034

repo=$PWD
# shellcheck source=images/lib/cross.sh
. images/lib/cross.sh
# shellcheck source=images/lib/musl.sh
. images/lib/musl.sh
# shellcheck source=tests/kit/releases.sh
. tests/kit/releases.sh

static_busybox=/var/lib/dpkg/info/busybox-static.list:busybox-static
namespaces='unshare:util-linux setpriv:util-linux'
network="$namespaces ip:iproute2 ping:iputils-ping wg:wireguard-tools sysctl:procps jq:jq"
lab="$network $static_busybox iptables:iptables update-ca-certificates:ca-certificates"
qemu="$network $static_busybox qemu-system-x86_64:qemu-system-x86 cpio:cpio depmod:kmod nft:nftables mke2fs:e2fsprogs"

# Each need, with its arguments for install_packages.
declare -A packages=(
    [root]=$namespaces
    [network]=$network
    [lab]=$lab
    [bed]="$lab runc:runc openssl:openssl conntrack:conntrack ipset:ipset dnsmasq:dnsmasq-base curl:curl"
    [qemu]=$qemu
    [disk]="$qemu /usr/share/OVMF/OVMF_CODE_4M.fd:ovmf mcopy:mtools dnsmasq:dnsmasq-base openssl:openssl sfdisk:fdisk
        zstd:zstd xz:xz-utils dropbear:dropbear-bin scp:openssh-client gpg:gpg gpg-agent:gpg-agent python3:python3 socat:socat"
    [debian-root]="$lab debootstrap:debootstrap"
    [docker]='dockerd:docker.io docker:^docker(\.io|-cli)$'
    [podman]='podman:podman runc:runc'
    [gcc-arm64]='aarch64-linux-gnu-gcc:gcc-aarch64-linux-gnu /usr/aarch64-linux-gnu/lib/libc.a:libc6-dev-arm64-cross'
    [qemu-arm64]='qemu-system-aarch64:qemu-system-arm /usr/share/AAVMF/AAVMF_CODE.fd:qemu-efi-aarch64 qemu-aarch64:qemu-user'
    [qemu-user]='qemu-x86_64:qemu-user'
    [unit-tools]='openssl:openssl ssh-keygen:openssh-client zsh:zsh fish:fish groff:groff-base python3:python3 ip:iproute2'
    [ns-tools]='tini:tini dumb-init:dumb-init catatonit:catatonit strace:strace script:bsdutils python3:python3 ps:procps'
    [mesh-tools]="serf:serf iptables-restore:iptables nft:nftables wireguard-go:wireguard-go strace:strace
        ssh-agent:openssh-client dropbear:dropbear-bin $static_busybox"
    [media-tools]='fsck.vfat:dosfstools genisoimage:genisoimage qemu-img:qemu-utils'
    [web-tools]='curl:curl jq:jq python3:python3'
    [debhelper]='dh:debhelper lintian:lintian'
    [binutils]=readelf:binutils
    [g++]=c++:g++
    [musl-gcc]=musl-gcc:musl-tools
    [iperf3]=iperf3:iperf3
    [serf]=serf:serf
    [shellcheck]=shellcheck:shellcheck
    [dropbear]='dropbear:dropbear-bin /usr/lib/sftp-server:openssh-sftp-server'
    [time]=/usr/bin/time:time
    [sqlite]=sqlite3:sqlite3
    [supervisord]=supervisord:supervisor
    [s6]='s6-svc:s6 /usr/lib/execline/bin/execlineb:execline'
    [valgrind]=valgrind:valgrind
    [history]=''
    [micromamba]=''
    [musl]=''
    [real-k3s]=''
    [runsc]=''
    [s6-overlay]=''
    [superlance]=''
)
# Docker's own packages have Compose as a plugin, without a command of that name.
docker compose version >/dev/null 2>&1 || packages[docker]+=' docker-compose:^docker-compose(-v2)?$'

# The jobs with one of these needs share a bridge or a directory, so only one of them runs at a time.
exclusive_needs=(lab bed debian-root)

# `lack NEED` prints why this host does not meet the need, apart from its packages. The first line is the main reason.
lack() {
    case $1 in
    root | network | lab | bed | qemu | disk | debian-root)
        [ "$(id -u)" = 0 ] || echo 'it needs root'
        unshare --pid --fork --mount --net true 2>/dev/null || echo 'root may not create namespaces here'
        ;;&
    network | lab | bed | disk | debian-root) [ -c /dev/net/tun ] || echo 'there is no /dev/net/tun' ;;&
    qemu | disk) [ "$(uname -m)" = x86_64 ] && grep -qsx ID=debian /etc/os-release || echo 'it needs Debian on amd64' ;;
    bed | micromamba) command -v micromamba >/dev/null || echo 'micromamba, which fetches servers from conda-forge, is not installed' ;;
    musl)
        has_musl_target "$host_arch" ||
            echo "Rust cannot build for musl; $(how_to_add_targets "$(uname -m)-unknown-linux-musl")"
        ;;
    gcc-arm64)
        has_target aarch64-unknown-linux-gnu && has_musl_target arm64 ||
            echo "Rust cannot build for arm64; $(how_to_add_targets aarch64-unknown-linux-{gnu,musl})"
        ;;
    debian-root) [[ $PWD != /run/* ]] || echo 'its containers mount over /run; clone into another directory' ;;
    history) git cat-file -e "$(commit_of 0.1.0a)^{commit}" 2>/dev/null || echo 'it needs a clone with the whole history' ;;
    qemu-user)
        unshare --map-root-user --mount mount -t binfmt_misc none /proc/sys/fs/binfmt_misc 2>/dev/null ||
            echo 'a user namespace cannot have its own binfmt_misc here; that needs Linux 6.7'
        ;;
    real-k3s) [ -n "${K3S:-}" ] || echo 'it needs a real k3s; set K3S to a file, a version or stable' ;;
    s6-overlay) [ -x "${S6_OVERLAY:-/none}/init" ] || echo 'it needs s6-overlay; unpack its tarballs into a directory, and set S6_OVERLAY to it' ;;
    superlance)
        /usr/bin/python3 -c 'import superlance' 2>/dev/null ||
            echo 'it needs superlance; run "pip install --no-deps --target DIR superlance", and set PYTHONPATH=DIR'
        ;;
    runsc)
        "${RUNSC:-runsc}" --version 2>/dev/null | grep -qE '[~-]20(2[4-9]|[3-9][0-9])' ||
            echo "it needs gVisor's runsc of 2024 or later, in PATH or in RUNSC"
        ;;
    esac
}
