#!/usr/bin/env bash
# Tests `images/lab.sh up --internet` and `images/lab.sh kubeconfig`. The lab's host is a new network namespace, and its
# only neighbour is another one with a name server and a registry. So no packet reaches a network of this machine.
#
#   node1 --- host 192.0.2.1 --- 192.0.2.2 registry.test, which has no route to the lab
set -euo pipefail

BED=${BED:-closbed}
if [ "${1:-}" = inside ]; then
    BED=${BED:0:9}i
fi
# shellcheck source=tests/kubernetes/bed.sh
. "$(dirname "$0")/bed.sh"
fail() {
    echo "$*" >&2
    exit 1
}
parts=$("$bed_sources/pack.sh")
registry=$parts-registry

# The registry is only unpacked, because its package would start a service.
fetch_registry() (
    mkdir -p "$registry.new" && cd "$registry.new"
    apt-get download docker-registry || { apt-get update && apt-get download docker-registry; }
    dpkg-deb --fsys-tarfile docker-registry_*.deb | tar -x ./usr/bin/docker-registry
    mv usr/bin/docker-registry "$registry"
    rm -r "$registry.new"
)

if [ "${1:-}" != inside ]; then
    say() { echo "$*"; }
    # shellcheck source=images/lib/host.sh
    . "$bed_sources/../../images/lib/host.sh"
    install_packages dnsmasq:dnsmasq-base curl:curl ping:iputils-ping iptables:iptables
    [ -e "$registry" ] || fetch_registry
    exec "${own_network[@]}" "$0" inside
fi
work=$(mktemp -d) pids=() neighbour=''
trap 'bed_down >/dev/null 2>&1; kill "${pids[@]}"; rm -rf "$work"' EXIT
trap 'exit 143' TERM INT HUP

# The lab looks for its interfaces in /sys, which shows the network namespace that has mounted it.
mkdir "$work/sys"
mount -t sysfs sysfs "$work/sys"
mount --rbind /sys/fs/cgroup "$work/sys/fs/cgroup"
umount --lazy /sys
mount --move "$work/sys" /sys
ip link set lo up
echo 0 >/proc/sys/net/ipv4/ip_forward

hold_network neighbour
pids+=("$neighbour")
outside=(nsenter --target "$neighbour" --net)
ip link add uplink type veth peer name eth0 netns "$neighbour"
ip address add 192.0.2.1/24 dev uplink
ip link set uplink up
"${outside[@]}" ip address add 192.0.2.2/24 dev eth0
"${outside[@]}" ip link set eth0 up

"${outside[@]}" dnsmasq --keep-in-foreground --conf-file=/dev/null --pid-file= --no-resolv --no-hosts \
    --host-record=registry.test,192.0.2.2 --local=/test/ &
pids+=($!)
echo 'nameserver 192.0.2.2' >"$work/resolv.conf"
mount --bind "$work/resolv.conf" /etc/resolv.conf
echo "{version: 0.1, http: {addr: '192.0.2.2:5000'}, storage: {filesystem: {rootdirectory: $work/blobs}}}" >"$work/registry.yaml"
"${outside[@]}" "$registry" serve "$work/registry.yaml" >"$work/registry.log" 2>&1 &
pids+=($!)

api=http://192.0.2.2:5000/v2
http() { curl --silent --show-error --fail --noproxy '*' "$@"; }

# `upload FILE TYPE` uploads a blob, and prints its descriptor.
upload() {
    local digest url
    digest=sha256:$(sha256sum <"$1" | cut -c 1-64)
    url=$(http -X POST -o /dev/null -D - "$api/hello/blobs/uploads/" | tr -d '\r' | sed -n 's/^Location: //p')
    http -T "$1" "$url&digest=$digest"
    echo "{\"mediaType\": \"application/vnd.oci.image.$2\", \"digest\": \"$digest\", \"size\": $(wc -c <"$1")}"
}

eventually "$generous" http -o /dev/null "$api/" 2>/dev/null
head -c 100000 /dev/urandom >"$work/file"
tar -C "$work" -cf "$work/layer" file
layer=$(upload "$work/layer" layer.v1.tar)
jq --arg cpu "$(dpkg --print-architecture)" '{architecture: $cpu, os: "linux", rootfs: {type: "layers", diff_ids: [.digest]}}' \
    <<<"$layer" >"$work/config"
http -X PUT -H 'Content-Type: application/vnd.oci.image.manifest.v1+json' "$api/hello/manifests/1" \
    -d "{\"schemaVersion\": 2, \"config\": $(upload "$work/config" config.v1+json), \"layers\": [$layer]}"

host_state() {
    ip -brief address | cut -d ' ' -f 1 || return
    iptables-save | sed -n '/^-A/p' || return
    cat /proc/sys/net/ipv4/ip_forward
}

before=$(host_state)
bed_down >/dev/null 2>&1
bed_up 1 --internet

on 1 k3s ctr images pull --local --plain-http registry.test:5000/hello:1 >/dev/null ||
    fail "node1 cannot pull the image"
on 1 test -s /etc/ssl/certs/ca-certificates.crt || fail "node1 has no CA certificates"
lab kubeconfig >"$work/kubeconfig"
NO_PROXY='*' "$parts/bin/kubectl" --kubeconfig "$work/kubeconfig" --cache-dir "$work/cache" get node node1 ||
    fail "the kubeconfig does not work on the host"
"${outside[@]}" ip route add "$LAB_NET" via 192.0.2.1
! "${outside[@]}" ping -c 1 -W 1 "${LAB_NET%.*}.11" >/dev/null || fail "the host's neighbour reaches node1"

bed_down >/dev/null
[ "$(host_state)" = "$before" ] || fail "down has left on the host: $(host_state)"
