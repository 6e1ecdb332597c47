#!/usr/bin/env bash
# Boots two machines from the files of images/release-disks alone, in QEMU. They must get k3s from a web server and from
# each other, change it, and survive wrong files, a full disk and a power cut. One takes an upgrade file that has only
# its owner's SSH signature. A script stands for k3s. It needs xz-utils, qemu-utils and ssh-keygen.
#
#   tests/machine/files.sh             LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"

export APPLIANCE_FIRMWARE=${APPLIANCE_FIRMWARE:-bios}
web=$run/node0/web store=/var/lib/cluster-os-k3s
sha256_of() { sha256sum <"$run/$1" | cut -d ' ' -f 1; }
# `k3s_section SOURCE FILE` prints the section of node.yaml that names SOURCE, with the checksum of $run/FILE.
k3s_section() {
    echo "roles: {k3s: true, capabilities: {k3s_binary: {arm64: {source: /none, sha256: $(sha256_of image.upgrade)}, amd64: {source: '$1', sha256: $(sha256_of "$2")}}}}"
}

# `set_k3s_source K SOURCE FILE` applies that section to the node.yaml of machine K.
set_k3s_source() {
    on_machine "$1" sh -c "{ grep -v ^roles: /etc/cluster-os/node.yaml; echo \"$(k3s_section "$2" "$3")\"; } | node-agent config apply -"
}

has_status() { [[ $(on_machine "$1" node-agent status) == *"$2"* ]]; }

await_node_status() {
    within "$generous" has_status "$@" || because "the status lacks \"$2\": $(on_machine "$1" node-agent status)"
}

# `runs_k3s_minor K MINOR` waits until machine K runs that k3s. The wait is shorter than the five minutes after which
# k3s starts even if a unit that it waits for hangs.
runs_k3s_minor() {
    within 200 on_machine "$1" grep -qsx "$2" /run/k3s-runs ||
        because "node$1 does not run $2: $(on_machine "$1" initctl logs k3s-binary)"
}

# `has_only K FILE` succeeds if $run/FILE is the only k3s in the store of machine K, which names it by its checksum.
has_only() { [ "$(on_machine "$1" sh -c "ls $store | xargs")" = "$(sha256_of "$2") selected" ]; }
keeps_only() { within "$generous" has_only "$@" || because "node$1 has $(on_machine "$1" ls "$store")"; }

release() {
    local minor
    APPLIANCE_KEY='' "$repo/images/release-disks" "$run/files" || return
    xz -dc "$run"/files/*.img.xz |
        dd of="$run/image" bs=1M iflag=fullblock conv=sparse status=none || return
    cp "$run"/files/*.upgrade "$run/image.upgrade" || return
    ! mtype -i "$run/image@@513M" ::node.yaml | grep ^roles: ||
        because "the template has the section that its owner adds" || return
    for minor in 35 36 37; do
        # shellcheck disable=SC2016 # the machine's shell expands it
        fake_k3s "$run/k3s-$minor" "minor=$minor version=v1.$minor.0+k3s1" 'echo $minor $* >>/run/k3s-calls
            [ "$1" != kubeconfig ] || api_server kubeconfig kubelet
            answer() { :; }
            start() {
                ! grep -q tpyo /etc/cluster-os/node.yaml || exit 1
                echo $minor >/run/k3s-runs
                api_server "$program" api
            }' || return
    done
    # The start of an ELF header whose machine type is arm64 (0xb7).
    { head -c 18 /bin/true && printf '\267\0'; } >"$run/k3s-arm64"
    printf '[unit.k3s]\nexec = ["k3s", "agent"]\nready = "exec"\n' | mcopy -i "$run/image@@513M" - ::units.d/k3s.toml
}

start() { APPLIANCE_CONFIG=$(k3s_section http://10.99.0.254/k3s k3s-35) APPLIANCE_QEMU='' appliance 2; }
from_the_web() {
    await_node_status 1 'unable to fetch k3s from http://10.99.0.254/k3s: unable to download it: the server answers with HTTP 404' || return
    ! on_machine 1 node-agent status --check || return
    on_machine 2 initctl stop k3s-binary || return
    cp "$run/k3s-35" "$web/k3s" || return
    on_machine 1 initctl restart k3s-binary || return
    runs_k3s_minor 1 35 || return
    within "$generous" on_machine 1 node-agent status --check
}

from_a_peer() {
    rm "$web/k3s" || return
    on_machine 2 initctl start k3s-binary || return
    runs_k3s_minor 2 35 || return
    on_machine 2 initctl logs k3s-binary | grep 'from the peer'
}

only_for_members() {
    local answer
    answer=$(on_machine 2 wget -O /dev/null "http://node1.mesh:7123/$(sha256_of k3s-35)") || true
    [[ $answer == *' 404 '* ]] || because "a request without the key gets: $answer" || return
    answer=$(on_machine 2 wget -O /dev/null http://10.99.0.1:7123/) || true
    [[ $answer == *'Connection refused'* ]] || because "a request on the LAN gets: $answer"
}
wrong_files() {
    cp "$run"/k3s-* "$web/" || return
    set_k3s_source 1 http://10.99.0.254/k3s-37 k3s-36 || return
    await_node_status 1 "its SHA-256 is $(sha256_of k3s-37)" || return
    set_k3s_source 1 http://10.99.0.254/k3s-arm64 k3s-arm64 || return
    await_node_status 1 'it is for arm64, and this machine is amd64' || return
    # shellcheck disable=SC2016 # the machine's shell expands it
    on_machine 1 sh -c 'fallocate -l $(($(df -k /var | awk "END { print \$4 }") * 1024 - 30000000)) /var/large' || return
    set_k3s_source 1 http://10.99.0.254/k3s-36 k3s-36 || return
    await_node_status 1 '/var lacks' || return
    runs_k3s_minor 1 35 || return
    keeps_only 1 k3s-35
}
wrong_option() {
    on_machine 2 sh -c '{ cat /etc/cluster-os/node.yaml; echo "k3s: {agent: {snapshotter: tpyo}}"; } | node-agent config apply -' || return
    on_machine 2 rm /run/k3s-runs || return
    await_node_status 2 'a change of node.yaml was rolled back: the unit k3s' || return
    runs_k3s_minor 2 35 || return
    [[ $(on_machine 2 applianced config read failed.yaml) == *tpyo* ]] || because "the edit is lost" || return
    [[ $(on_machine 2 applianced config read node.yaml) != *tpyo* ]] || because "the next boot has the wrong option"
}
# The full disk of the previous check has delayed the change. The kubeconfig gives the node something to drain.
drains_and_changes() {
    local calls
    on_machine 1 sh -c 'mkdir -p /var/lib/rancher/k3s/agent; rm /var/large; k3s kubeconfig >/var/lib/rancher/k3s/agent/kubelet.kubeconfig' || return
    runs_k3s_minor 1 36 || return
    keeps_only 1 k3s-36 || return
    within "$generous" on_machine 1 test ! -e /run/appliance/k3s-must-uncordon || return
    calls=$(on_machine 1 cat /run/k3s-calls)
    [[ $calls == *'36 --version'*'35 api GET /api/v1/nodes?limit'*'36 agent'* && $calls == *'36 api '* ]] ||
        because "k3s was called so: $calls"
}
# The server sends the start of the file, and then nothing.
power_cut() {
    mkdir "$web/cgi-bin" || return
    printf '#!/bin/sh\necho; head -c 100000 /dev/zero; timeout 50 tail -f /dev/null\n' >"$web/cgi-bin/k3s" || return
    chmod +x "$web/cgi-bin/k3s" || return

    set_k3s_source 1 http://10.99.0.254/cgi-bin/k3s k3s-37 || return
    within "$generous" on_machine 1 test -s "$store/incoming" || return
    on_machine 1 sync || return

    power_off || return
    APPLIANCE_CONFIG=$(k3s_section /data/k3s k3s-37) APPLIANCE_QEMU='' power_on
    within "$generous" has_started 1 || return
    runs_k3s_minor 1 36 || return
    await_node_status 1 'unable to fetch k3s from /data/k3s' || return
    keeps_only 1 k3s-36 || return

    cp "$run/k3s-37" "$web/" || return
    on_machine 1 sh -c 'wget -q -O /data/new http://10.99.0.254/k3s-37 && mv /data/new /data/k3s' || return
    runs_k3s_minor 1 37
}
# `refuses_offered_file TEXT` checks that the machine answers the upgrade file at $url with TEXT.
refuses_offered_file() {
    [[ $(inside node-agent upgrade "$url") == *"$1"* ]] || because "$(inside node-agent upgrade "$url")"
}
owner_signs() {
    ssh-keygen -q -t ed25519 -N '' -f "$run/id" || return
    refuses_offered_file 'this image has no key for upgrades' || return
    inside sh -c "mount -t vfat /dev/config /media && echo '$(<"$run/id.pub")' >/media/upgrade.pub; umount /media" || return
    refuses_offered_file 'it is not signed' || return
    ssh-keygen -Y sign -n clusteros-upgrade -f "$run/id" "$run/image.upgrade" || return
    cat "$run/image.upgrade.sig" >>"$run/image.upgrade" || return
    # The signature is verified before the version, so this refusal proves that the signature was accepted.
    refuses_offered_file 'the same as'
}

step release release
step start start
step k3s-comes-from-the-web from_the_web
step k3s-comes-from-a-peer from_a_peer
step only-members-get-it only_for_members
step a-wrong-option-is-rolled-back wrong_option
step wrong-files-and-a-full-disk-change-nothing wrong_files
step a-new-k3s-follows-the-drain drains_and_changes
step a-power-cut-loses-nothing power_cut
step the-owner-signs-a-release owner_signs
summary
