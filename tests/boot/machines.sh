# Functions for the tests of machines that boot from a disk. Their image and disks are in $run, which is removed at the
# exit. Sourced, not run. On a host that cannot run them, it reports a skip and exits.
# shellcheck shell=bash

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"

if [ "$(uname -m)" != x86_64 ] || grep -qsx ID=ubuntu /etc/os-release || [ "$(id -u)" != 0 ]; then
    skip "$(basename "$0" .sh)" "it needs root on Debian for amd64"
    summary
    exit
fi
run=$(mktemp -d)
export APPLIANCE_RUN=$run APPLIANCE_IMAGE=$run/image APPLIANCE_KERNEL=${APPLIANCE_KERNEL:-linux-image-cloud-amd64}
export APPLIANCE_KEY=$run/key.pem
# shellcheck disable=SC2034 # for the caller
url=http://10.99.0.254/clusteros.upgrade

appliance() { "$repo/images/appliance/run" "$@"; }
inside() { appliance exec 1 "$@"; }
# shellcheck disable=SC2329 # called by the trap
clean() {
    local node job
    for node in "$run"/node1 "$run"/*/node1; do APPLIANCE_RUN=${node%/*} appliance stop >/dev/null; done
    for job in $(jobs -p); do kill "$job" 2>/dev/null; done
    wait
    rm -rf "$run"
}
trap clean EXIT

# FILE DAY [WORDS [ARGUMENT...]]: builds an image of that day of January 2027 into FILE, with more kernel arguments.
# tests/kit/guest.sh has the reason for norandmaps.
build() {
    APPLIANCE_IMAGE=$run/$1 SOURCE_DATE_EPOCH=$((1798761600 + $2 * 86400)) APPLIANCE_WORDS=norandmaps${3:+ $3} \
        "$repo/images/appliance/disk/build" "${@:4}"
}
# [ARGUMENT...]: the image that the disks are copies of. Also $run/k3s, a stand-in for --k3s.
# shellcheck disable=SC2120
first() {
    printf '#!/bin/sh\necho k3s version v1.36.2+k3s1\n' >"$run/k3s"
    openssl genpkey -algorithm ed25519 -out "$APPLIANCE_KEY" && build image 0 '' "$@"
}
# FILE: serves the upgrade file of that build at $url.
offer() { ln -f "$run/$1.upgrade" "$run/image.upgrade"; }

# Switches node1 on, and does not wait for a node.
power_on() {
    rm -rf "$run/node1"
    "$repo/images/appliance/run" 1 >/dev/null 2>&1 &
    powering=$!
    within 60 test -e "$run/node1/pid"
}
# Pulls the plugs.
power_off() {
    [ -z "${powering:-}" ] || kill "$powering" 2>/dev/null
    appliance stop
    [ -z "${powering:-}" ] || wait "$powering"
    powering=
}

# TEXT: the console of node1 shows it.
shows() { grep -qsaF -e "$1" "$APPLIANCE_RUN/node1/console.log"; }
# TEXT: types it at that console, with Enter.
types() { printf '%s\r' "$1" >"$APPLIANCE_RUN/node1/keys"; }
# TEXT: the status of node1 has it.
status_has() { [[ $(inside node-agent status) == *"$1"* ]]; }
# NUMBER: whether node1 has booted that often since its power came on.
has_started() { [ "$(grep -ac 'screen is up' "$APPLIANCE_RUN/node1/console.log")" = "$1" ]; }
# node1 has the identity that $run/before has.
same_node() {
    inside node-agent info >"$run/after"
    cmp "$run/before" "$run/after" || because "another node: $(<"$run/after")"
}
# Prints the offset of the data partition on the disk of node1, in bytes.
data_offset() { echo $(($(sfdisk --json "$run/disks/node1.img" | jq '.partitiontable.partitions[2].start') * 512)); }
# COMMAND...: executes it in the network namespace of the machines' router.
as_router() {
    local pid
    read -r pid _ <"$run/node0/pid" && exec nsenter -t "$pid" -n "$@"
}
