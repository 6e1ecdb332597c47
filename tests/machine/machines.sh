# Functions for the tests of machines that boot from a disk. The image and the disks are in $run, which is removed on
# exit. The tests source this file. On a host that cannot run the machines, it reports a skip and exits.
# shellcheck shell=bash

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/network.sh
. "$repo/tests/kit/network.sh"
# shellcheck source=tests/kit/api-server.sh
. "$repo/tests/kit/api-server.sh"
# shellcheck source=tests/kit/releases.sh
. "$repo/tests/kit/releases.sh"

if [ "$(uname -m)" != x86_64 ] || grep -qsx ID=ubuntu /etc/os-release || [ "$(id -u)" != 0 ]; then
    skip "$(basename "$0" .sh)" "it needs root on Debian for amd64"
    summary
    exit
fi
# The tests use these programs on the host.
# shellcheck disable=SC2317,SC2329 # install_packages calls `say` and `fail`
(
    say() { echo "$*"; }
    fail() { echo "$*" >&2 && exit 1; }
    # shellcheck source=images/lib/host.sh
    . "$repo/images/lib/host.sh"
    install_packages openssl:openssl e2fsck:e2fsprogs dbclient:dropbear-bin scp:openssh-client gpg:gpg gpg-agent:gpg-agent \
        python3:python3
) || exit
# A check shows its output only when it has failed, so the compiler would look like a hang.
[ -n "${LAB_BIN:-}" ] || echo "LAB_BIN is not set, so cargo first builds optimised programs, which takes minutes" >&2
run=$(mktemp -d)
export APPLIANCE_RUN=$run APPLIANCE_IMAGE=$run/image APPLIANCE_KERNEL=${APPLIANCE_KERNEL:-linux-image-cloud-amd64}
export APPLIANCE_KEY=$run/key.pem APPLIANCE_WAIT=${APPLIANCE_WAIT:-$very_generous}
# shellcheck disable=SC2034 # read by the scripts that source this file
url=http://10.99.0.254/clusteros.upgrade

# `version_of DAY [RELEASE]` prints the version of an image that `build` makes of this checkout, or of RELEASE.
version_of() {
    local manifest
    if [ -n "${2:-}" ]; then
        manifest=$(git -C "$repo" show "$(commit_of "$2"):Cargo.toml")
    else
        manifest=$(<"$repo/Cargo.toml")
    fi
    printf '%s-202701%02d.000000\n' "$(sed -n 's/^version = "\(.*\)"/\1/p' <<<"$manifest" | head -n 1)" $(($1 + 1))
}

appliance() { "$repo/images/appliance/run" "$@"; }
on_machine() { appliance exec "$@"; }
inside() { on_machine 1 "$@"; }
# `disk_below POINT` prints the name of the partition below the mapping that is mounted there, such as vda3.
disk_below() { inside sh -c "ls /sys/block/\$(awk '\$2 == \"$1\" { name = substr(\$1, 6) } END { print name }' /proc/mounts)/slaves"; }
# `on_pc K COMMAND...` runs COMMAND by SSH, with the options in $ssh_options. It needs `in_lan` of pcs.sh or owner.sh.
ssh_options=()
on_pc() { in_lan ssh "${ssh_options[@]}" "root@10.99.0.$1" "${@:2}"; }
# shellcheck disable=SC2329 # called by the trap
clean() {
    local node job
    for node in "$run"/node1 "$run"/*/node1; do APPLIANCE_RUN=${node%/*} appliance stop >/dev/null; done
    for job in $(jobs -p); do kill "$job" 2>/dev/null; done
    wait
    rm -rf "$run"
}
trap clean EXIT

# `build FILE DAY [KERNEL_ARGS [ARGUMENT...]]` builds the image $run/FILE, with a version dated DAY days after 1 January
# 2027. The other arguments go to images/appliance/disk/build. tests/kit/guest.sh explains norandmaps.
build() {
    APPLIANCE_IMAGE=$run/$1 SOURCE_DATE_EPOCH=$((1798761600 + $2 * 86400)) APPLIANCE_WORDS=norandmaps${3:+ $3} \
        "$repo/images/appliance/disk/build" "${@:4}"
}
# `first [ARGUMENT...]` builds the image from which the disks are copied, and a signing key if there is none. It also writes
# $run/k3s, a fake for --k3s that exits at once.
# shellcheck disable=SC2120
first() {
    k3s_script 'start() { :; }' >"$run/k3s"
    [ -e "$APPLIANCE_KEY" ] || openssl genpkey -algorithm ed25519 -out "$APPLIANCE_KEY" || return
    build image 0 '' "$@"
}
# `build_released RELEASE [ARGUMENT...]` is `first` with the scripts and the programs of RELEASE.
build_released() {
    local programs=${RELEASED_BIN:-} releases
    if [ -z "$programs" ]; then
        releases=${RELEASES:-$("$repo/tests/kit/build-releases.sh" release "$1")} || return
        programs=$releases/$1
    fi

    mkdir -p "$run/released/target" || return
    git -C "$repo" archive "$(commit_of "$1")" | tar -x -C "$run/released" || return
    # The Debian packages of that build are kept for the next run.
    mkdir -p "$repo/target/appliance" || return
    ln -s "$repo/target/appliance" "$run/released/target/" || return
    LAB_BIN=$programs repo=$run/released first "${@:2}"
}
# `unpack_initramfs FILE DIR` unpacks an image's initramfs, with the archive of microcode in front of it if it has one.
unpack_initramfs() {
    local blocks=0
    # 070701 is the magic of an uncompressed cpio archive. cpio prints its size as "N blocks", of 512 bytes each.
    if [ "$(head -c 6 "$1" | tr -d '\0')" = 070701 ]; then
        blocks=$(cpio -id -D "$2" <"$1" 2>&1) || return
    fi
    local microcode_bytes=$((${blocks%% *} * 512))
    tail -c "+$((microcode_bytes + 1))" "$1" | zstd -dc | cpio --quiet -id -D "$2"
}
# `offer FILE` serves the upgrade file of that build at $url.
offer() { ln -f "$run/$1.upgrade" "$run/image.upgrade"; }
# `publish_release FILE` makes that build the release of the channel on the router.
publish_release() {
    cp "$run/$1.upgrade" "$run/node0/web/release.upgrade" || return
    "$repo/images/channel" "$run/node0/web" release.upgrade
}

# Powers node1 on, without waiting for it to boot.
power_on() {
    rm -rf "$run/node1"
    "$repo/images/appliance/run" 1 >/dev/null 2>&1 &
    powering=$!
    within "$generous" test -e "$run/node1/pid"
}
# Cuts the power of all machines.
power_off() {
    if [ -n "${powering:-}" ]; then
        kill "$powering" 2>/dev/null || true
    fi
    appliance stop || return
    if [ -n "${powering:-}" ]; then
        wait "$powering" || true
    fi
    powering=
}

# `cut_within SECONDS` cuts the power at a random moment within the next SECONDS.
cut_within() {
    # RANDOM has only 15 bits, so two values are combined.
    local milliseconds=$(((RANDOM * 32768 + RANDOM) % ($1 * 1000)))
    sleep "$((milliseconds / 1000)).$(printf %03d $((milliseconds % 1000)))"
    power_off
}

# `shows TEXT` succeeds if the console log of node1 contains TEXT.
shows() { grep -qsaF -e "$1" "$APPLIANCE_RUN/node1/console.log"; }
# `types TEXT` types TEXT and Enter on the console of node1.
types() { printf '%s\r' "$1" >"$APPLIANCE_RUN/node1/keys"; }
# `monitor COMMAND...` sends the commands to a QEMU that runs with `-monitor pipe:$run/monitor`.
monitor() { printf '%s\n' "$@" 1<>"$run/monitor.in"; }
# `status_has TEXT` succeeds if the output of `node-agent status` on node1 contains TEXT.
status_has() { [[ $(inside node-agent status) == *"$1"* ]]; }
# `await_status TEXT` waits until the status has TEXT.
await_status() { within "$generous" status_has "$1" || because "the status lacks \"$1\": $(inside node-agent status)"; }
is_node1_healthy() { inside node-agent status --check; }
# `node1_has_route TEXT` succeeds if a route of node1 contains TEXT.
node1_has_route() { [[ $(inside ip route) == *"$1"* ]]; }
# `finds TEXT` succeeds if node1 has a finding with TEXT.
finds() {
    has_finding "$1" inside node-agent status --json ||
        because "no finding has \"$1\": $(inside node-agent status --json)"
}

# `has_started NUMBER` succeeds if node1 has booted exactly NUMBER times since it was powered on.
has_started() { [ "$(grep -ac 'screen is up' "$APPLIANCE_RUN/node1/console.log")" = "$1" ]; }
# Prints the checksums of the id and keys of node1, which every version stores alike.
identity_sums() { inside sha256sum /var/lib/cluster-os/{identity.json,keyring}; }
# Checks that node1 still has the identity that was saved in $run/before.
same_node() {
    # After an error, the file has its message and so differs.
    inside node-agent info >"$run/after" || true
    cmp "$run/before" "$run/after" || because "another node: $(<"$run/after")"
}
# Prints the offset of the data partition on the disk of node1, in bytes.
data_offset() { echo $(($(sfdisk --json "$run/disks/node1.img" | jq '.partitiontable.partitions[2].start') * 512)); }
# `has_whole_data IMAGE` checks that a copy of the data partition in IMAGE is clean once its journal is replayed. With an
# offset into IMAGE, e2fsck would stop after the replay, and not free the files that were deleted while open.
has_whole_data() {
    # The data partition begins at 545 MiB.
    dd if="$1" of="$run/data" bs=1M skip=545 conv=sparse status=none || return
    e2fsck -p -E journal_only "$run/data" || true
    e2fsck -f -n "$run/data" || because "the data is not whole"
}
# `has_private_key IMAGE` succeeds if the data partition in IMAGE has a node's private key, also in a deleted file.
has_private_key() { grep -qaF '"private_key": "' <(dd if="$1" bs=1M skip=545 status=none | tr -s '\0' '\n'); }
# `new_disk` writes the disk of node1 as images/appliance/run would, so that a test can change it before the first boot.
new_disk() {
    rm -rf "$run/disks" || return
    mkdir "$run/disks" || return
    cp --sparse=always "$run/image" "$run/disks/node1.img" || return
    truncate -s 2G "$run/disks/node1.img"
}
# `install_by_unit DISK [OPTION]` gives the disk of node1 the unit for unattended installs.
install_by_unit() {
    printf '[unit.install]\ntype = "oneshot"\nexec = ["node-agent", "install", "%s"%s]\npermanent-exit = [1]\n' \
        "$1" "${2:+, \"$2\"}" | mcopy -D o -i "$run/disks/node1.img@@513M" - ::units.d/install.toml
}
# `as_router COMMAND...` replaces this shell with COMMAND, in the network namespace of the machines' DHCP server.
as_router() {
    local pid
    read -r pid _ <"$run/node0/pid" || return
    exec nsenter -t "$pid" -n "$@"
}
# Replaces this shell with a web server on the router that appends each post to $run/alerts.
receive_alerts() {
    as_router python3 -c '
import http.server, sys
class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        with open(sys.argv[1], "ab") as alerts:
            alerts.write(self.rfile.read(int(self.headers["Content-Length"])) + b"\n")
        self.send_response(200)
        self.end_headers()
http.server.HTTPServer(("10.99.0.254", 8080), Receiver).serve_forever()' "$run/alerts"
}
# `was_told TEXT` succeeds if `receive_alerts` has got a post with TEXT.
was_told() { grep -qsF "$1" "$run/alerts"; }
