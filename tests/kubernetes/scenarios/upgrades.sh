# A trial boot marks an image good only if pods run with it. The server and node2 take upgrades like machines, by
# node/boot. node3 coordinates them.
#
# A good image stays on the server and on the agent. One that starts no pod, or breaks one workload, is rolled back. A
# trial without the server is repeated, and no probe is left. The scenario takes about 22 minutes.
# shellcheck shell=bash disable=SC2154

# shellcheck source=tests/kubernetes/machines.sh
. "$bed_sources/machines.sh"

# `rollout ARGUMENT...` runs `upgrade --all` on node3.
rollout() {
    local command
    on 3 node-agent upgrade --all "$@" &
    command=$!
    eventually "$very_generous" powered has_exited "$command" || kill "$command"
    wait "$command"
}

# Only a pod that has been ready for two minutes is expected in the trial.
driver_is_settled() {
    kube get pods -l app=driver -o json | TZ=UTC jq -e '[.items[].status.conditions[] |
        select(.type == "Ready" and .status == "True" and (.lastTransitionTime | fromdate) < now - 121)] | length == 3'
}

# The DaemonSet `driver` needs the image's device, and `broken` never works. The probe must pass the strictest policy.
machines_with_workloads() {
    local workload
    kube label --overwrite namespace kube-system pod-security.kubernetes.io/enforce=restricted || return
    openssl genpkey -algorithm ed25519 -out "$signing_key" || return
    become_machine 1 || return
    become_machine 2 || return
    on 3 sh -c 'mkdir -p /run/image && touch /run/image/device' || return

    for workload in driver:device broken:missing; do
        kube apply -f - <<END || return
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: ${workload%:*}}
spec:
  selector: {matchLabels: {app: ${workload%:*}}}
  template:
    metadata: {labels: {app: ${workload%:*}}}
    spec:
      volumes: [{name: image, hostPath: {path: /run/image}}]
      containers:
      - name: main
        image: bed.invalid/busybox:1
        command: [sh, -c, 'test -e /image/${workload#*:} || exit 1; trap exit TERM; sleep 100000 & wait']
        volumeMounts: [{name: image, mountPath: /image, readOnly: true}]
END
    done

    web_up web 3 || return
    eventually "$generous" driver_is_settled
}

uid_of_daemonset() { kube get daemonset "$1" -o 'jsonpath={.metadata.uid}'; }

baseline_has_what_works() {
    release 2 2 true || return
    on 2 node-agent upgrade /2.upgrade || return
    baseline 2 . || return
    baseline 2 ".kubernetes | .probe_image == \"bed.invalid/pause:1\" and .servers == 1 and
        (.workloads | index(\"$(uid_of_daemonset driver)\") and (index(\"$(uid_of_daemonset broken)\") | not))"
}

has_no_probe() {
    local pods
    pods=$(kube get pods -n kube-system -o name) || return
    [[ $pods != *clusteros-probe* ]] || return
    ! compgen -G "$LAB_STATE/node?/rancher/lib/k3s/agent/pod-manifests/*"
}

is_at_rest() {
    has_no_probe || return
    on 1 node-agent status --check || return
    on 2 node-agent status --check || return
    all_answer 3 web || return
    [ -z "$(kube get nodes -o 'jsonpath={.items[*].spec.unschedulable}')" ]
}

good_image_stays() {
    local k
    release 3 3 true || return
    rollout /3.upgrade || return
    for k in 1 2; do
        last_boots_are "$k" '1 3' &&
            on "$k" test -e /esp/loader/entries/clusteros-3.conf &&
            baseline "$k" '.kubernetes == null' &&
            grep 'must also be Ready' <<<"$(on "$k" initctl logs upgrade)" ||
            because "node$k: $(on "$k" initctl logs upgrade)" || return
    done
}

# The CNI plugin fails, as with a kernel that has no veth. The node is still Ready.
image_without_pods_is_rolled_back() {
    release 3 4 "echo 60 >/run/image/trial-seconds; mount --bind /usr/bin/busybox $node_parts/cni/bridge" || return
    refuses 'no new pod started on it' rollout --without node1 /4.upgrade || return
    last_boots_are 2 '3 4 4 4 3' || because "it has booted: $(on 2 cat /esp/boots)" || return
    [ "$(on 2 initctl logs upgrade | grep -c 'of 4 has failed: no new pod')" = 3 ] ||
        because "the log lacks a failure" || return
    # This event shows that the probe has failed because of the CNI plugin, not because the trial was short.
    grep clusteros-probe <<<"$(kube get events -n kube-system --field-selector reason=FailedCreatePodSandBox)"
}

# `last_attempt VERSION` saves time: it leaves that image of the server one attempt.
last_attempt() {
    on 1 sh -c "cd /esp/loader/entries && mv clusteros-$1+*.conf clusteros-$1+1-2.conf"
}

no_device='echo 100 >/run/image/trial-seconds; rm /run/image/device'
driver_fails='.wrong // "" | test("its pod default/driver-.* was not ready")'

trial_notices_the_workload() {
    release 1 5 "$no_device" || return
    on 1 node-agent upgrade /5.upgrade || return
    on 1 initctl reboot || return
    # The waits from here on are shorter than a trial of the default length, and end before a later cleanup could remove
    # the probes.
    eventually 400 powered baseline 1 "$driver_fails"
}

# The owner's fix does not help. Neither image may pass because the workload was broken at the second install.
both_images_are_rolled_back() {
    release 1 6 "$no_device" || return
    on 1 node-agent upgrade /6.upgrade || return
    last_attempt 5 || return
    last_attempt 6 || return
    on 1 initctl reboot || return
    eventually 700 powered last_boots_are 1 '3 5 6 5 3' || because "it has booted: $(on 1 cat /esp/boots)" || return
    baseline 1 "$driver_fails" || return
    eventually "$generous" agent_prints 1 status 'did not become good'
}

image_is_not_blamed_for_an_outage() {
    release 2 7 'echo 20 >/run/image/trial-seconds' || return
    on 2 node-agent upgrade /7.upgrade || return
    lab stop 2 || return
    lab stop 1 || return
    lab start 2 || return
    eventually 240 baseline 2 '.is_verdict and .wrong == "it waited for the servers of k3s"' || return

    # The next attempt has the server, and the usual time.
    echo true >"$LAB_STATE/node2/over/upper/esp/EFI/clusteros/7.efi" || return
    lab start 1 || return
    eventually "$very_generous" powered on 2 test -e /esp/loader/entries/clusteros-7.conf || return
    eventually 180 is_at_rest
}

machines_become_nodes() {
    local k
    kube delete daemonset driver broken || return
    web_down web || return
    kube label namespace kube-system pod-security.kubernetes.io/enforce- || return
    for k in 1 2; do
        on "$k" rm -r /etc/cluster-os/units.d/machine.toml /run/appliance || return
        on "$k" initctl restart node-agent || return
    done
}

check upgrade-machines-with-workloads machines_with_workloads
[ "$failed" = 0 ] || return
check upgrade-baseline-has-what-works baseline_has_what_works
check upgrade-install-leaves-no-probe eventually 120 is_at_rest
check upgrade-good-image-stays-on-server-and-agent good_image_stays
[ "$failed" = 0 ] || return
check upgrade-trial-leaves-no-probe eventually 120 is_at_rest
check upgrade-image-without-pods-is-rolled-back image_without_pods_is_rolled_back
check upgrade-rollback-of-the-agent-leaves-no-probe eventually 180 is_at_rest
[ "$failed" = 0 ] || return
check upgrade-trial-notices-a-broken-workload trial_notices_the_workload
check upgrade-install-during-a-trial-waives-nothing both_images_are_rolled_back
check upgrade-rollback-of-the-server-leaves-no-probe eventually 180 is_at_rest
[ "$failed" = 0 ] || return
check upgrade-without-the-server-is-tried-again image_is_not_blamed_for_an_outage
check upgrade-machines-become-nodes machines_become_nodes
