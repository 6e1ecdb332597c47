# A trial boot sends traffic to a pod. With the new image, node2 is Ready and starts pods, but no packet reaches them.
# The image is marked good only when that fault has ended.
# shellcheck shell=bash disable=SC2154

# shellcheck source=tests/kubernetes/machines.sh
. "$bed_sources/machines.sh"

fault='OUTPUT -t mangle -o cni0 -j DROP'

# The node has no pod but the probe.
traffic_is_expected() {
    openssl genpkey -algorithm ed25519 -out "$signing_key" || return
    become_machine 2 || return
    release 2 2 "iptables -I $fault" || return
    on 2 node-agent upgrade /2.upgrade || return
    baseline 2 . || return
    baseline 2 '["peer", "kubernetes", "pod_traffic"] - .checks == []'
}

trial_notices_the_fault() {
    on 2 initctl reboot &&
        eventually "$generous" powered baseline 2 '.wrong == "no pod of this node answers a ping"'
}

trial_passes_without_the_fault() {
    on 2 sh -c "iptables -D $fault" &&
        eventually "$generous" on 2 test -e /esp/loader/entries/clusteros-2.conf
}

check pod-traffic-is-expected traffic_is_expected
[ "$failed" = 0 ] || return
check pod-traffic-is-missed-in-the-trial trial_notices_the_fault
check pod-traffic-returns trial_passes_without_the_fault
