# Each node drains itself when it stops, and a Service loses no request. Pods that cannot move end as kubelet would end
# them, also without the API. The workloads are in drain.yaml.
# shellcheck shell=bash disable=SC2154

saved=$LAB_STATE/node2/rancher/lib/saved

is_cordoned() { [ "$(kube get node "node$1" -o 'jsonpath={.spec.unschedulable}')" = true ]; }
uid_of_pod() { kube get pod "$1" -o 'jsonpath={.metadata.uid}'; }

# `last_drain K` prints what node K's last drain has logged.
last_drain() { grep -E 'drained node|unable to move|no pods to move' "$LAB_STATE/node$1/console.log" | tail -n 1; }

# `saved_lines_are FILE WORDS` succeeds if the pods of node2 have written exactly these lines to FILE.
saved_lines_are() { [ "$(paste -sd ' ' "$saved/$1")" = "$2" ] || because "$1 has '$(paste -sd ' ' "$saved/$1")', not '$2'"; }

all_pods_are_ready() { kube wait pods --all --for=condition=Ready --timeout=5s; }

nodes_reach_each_other() {
    all_answer 1 probe || return
    all_answer 2 probe || return
    all_answer 3 probe
}

# `await_uncordon K` waits until node K has uncordoned itself, and its pods are reachable.
await_uncordon() {
    within "$generous" unit_is "$1" k3s-node 'done' ||
        because "k3s-node on node$1 is $(unit "$1" k3s-node state)" || return
    ! is_cordoned "$1" || because "node$1 is still cordoned" || return
    eventually "$generous" nodes_reach_each_other || because "the pods do not answer: $(kube get pods -o wide)"
}

everything_on_node2() {
    rm -rf "$saved"
    # The scheduler sets a pod with an unbound claim aside, for up to five minutes if it misses the binding.
    kube apply -l part=volumes -f - <"$bed_sources/drain.yaml" || return
    kube wait pvc --all --for='jsonpath={.status.phase}=Bound' --timeout=180s || return

    kube cordon node1 node3 || return
    kube apply -f - <"$bed_sources/drain.yaml" || return
    web_up web 2 || return
    kube rollout status deployment/mover --timeout=180s || return
    kube rollout status statefulset/db --timeout=180s ||
        { kube describe pod db-0 | tail -n 20 && return 1; }

    eventually "$generous" all_pods_are_ready || return
    kube uncordon node1 node3 || return
    eventually "$generous" nodes_reach_each_other
}

stop_and_start_node() {
    lab stop "$1" || return
    [ "$(<"$LAB_STATE/node$1/exit")" = 0 ] || because "node$1 has exited with $(<"$LAB_STATE/node$1/exit")" || return
    # The API is off with node1.
    [ "$1" = 1 ] || kube wait pods -l app=probe --field-selector "spec.nodeName=node$1" --for=condition=Ready=false --timeout=0 ||
        because "the DaemonSet's pod on node$1 still gets requests" || return
    lab start "$1" || return
    await_uncordon "$1"
}

# `loses_no_request K CLIENT` stops and starts node K, while node CLIENT sends 20 requests a second to the Service.
loses_no_request() {
    local address client log=$checks/requests status=0
    address=$(service_address web)
    eventually "$generous" web_answer "$2" "$address" || because "node$2 does not reach the Service" || return
    nsenter -t "$(pid1 "$2")" -n "$bed_sources/requests.pl" "$address" >"$log" &
    client=$!
    within "$generous" grep -q . "$log" && stop_and_start_node "$1" || status=1
    end_jobs "$client"
    echo "node$1: $(grep -c '^ok$' "$log") requests answered; $(last_drain "$1")"
    [ "$status" = 0 ] || return
    ! grep -v '^ok$' "$log" ||
        because "$(grep -vc '^ok$' "$log") of $(wc -l <"$log") requests were lost; $(last_drain "$1")"
}

pods_are_named() {
    local said part
    said=$(last_drain 2)
    for part in '(local volume /var/lib/rancher/saved): default/solo' '(local volume on-node2): default/db-0' default/mover- default/web-; do
        [[ $said == *"$part"* ]] || because "node2 said: $said" || return
    done
    [[ $said != *probe* ]] || because "node2 said: $said"
}

slow_pods_have_saved() {
    saved_lines_are mover saved || return
    saved_lines_are solo 'hook term saved' || return
    saved_lines_are http hook
}

pods_that_stayed_run_again() {
    [ "$(uid_of_pod solo) $(uid_of_pod db-0)" = "$1" ] || because "solo or db-0 was deleted" || return
    # The Deployment mover is deleted, because it would only slow the next drains down.
    kube delete deployment mover --wait=false
}

# `drain_by_hand K SECONDS` prints what a drain with this timeout says, and its exit code.
drain_by_hand() {
    local status=0
    on "$1" env "CLUSTEROS_STOP_USEC=${2}000000" node-agent k3s --drain 2>&1 || status=$?
    echo "exit $status"
}

budget_holds() {
    local k said pods
    pods=$(pods_of web) || return
    k=$(head -n 1 <<<"$pods" | cut -d ' ' -f 2 | tr -d node)
    kube patch pdb web --type=merge -p '{"spec": {"minAvailable": 2}}' || return
    eventually "$generous" kube wait pdb/web --for='jsonpath={.status.desiredHealthy}=2' --timeout=5s || return
    eventually "$generous" agent_prints 1 status 'never allows an eviction.*default/web' ||
        because "no warning names the budget" || return

    # On a busy machine a short drain may not get to its first eviction.
    said=$(drain_by_hand "$k" 10)
    [[ $said == *'disruption budget'* ]] || said=$(drain_by_hand "$k" 60)

    [[ $said == *'disruption budget'*'exit 1' ]] || because "node$k said: $said" || return
    [ "$(pods_of web)" = "$pods" ] || because "the pods were $pods, and are $(pods_of web)" || return
    on "$k" node-agent status | grep 'disruption budget' || because "the status does not show it" || return

    kube delete pdb web || return
    on "$k" node-agent k3s --uncordon || return
    ! is_cordoned "$k"
}

is_away() { on 2 node-agent peers --json | jq -e '.peers[] | select(.name == "node3") | .status != "alive"'; }

# node3 is dead, although Kubernetes shows it as Ready for another 50 s. The owner has cordoned the other two nodes.
no_other_node() {
    local said pods
    kube cordon node1 node3 || return
    kube delete pods -l app=web --timeout=120s || return
    kube rollout status deployment/web --timeout=180s || return
    kube uncordon node3 || return
    kube cordon node2 || return
    pods=$(pods_of web | grep ' node2 ') || return

    bed_kill 3 || return
    eventually "$generous" is_away || return

    said=$(drain_by_hand 2 120)
    [[ $said == *'(no other node is Ready and schedulable): '*default/web-*'exit 1' ]] ||
        because "node2 said: $said" || return
    [ "$(pods_of web | grep ' node2 ')" = "$pods" ] || because "the pods were $pods, and are $(pods_of web)"
}

saved_without_api() {
    eventually "$generous" kube wait pod/solo --for=condition=Ready --timeout=5s || return
    : >"$saved/solo" || return
    on 1 initctl stop k3s || return
    within "$generous" unit_is 1 k3s off || return
    lab stop 2 || return
    saved_lines_are solo 'hook term saved'
}

owners_cordon_stays() {
    local k
    on 1 initctl start k3s || return
    lab start 2 || return
    lab start 3 || return
    within "$generous" unit_is 1 k3s up || return
    for k in 1 2 3; do
        within "$generous" unit_is "$k" k3s-node 'done' || because "node$k is not back" || return
    done
    is_cordoned 2 || because "node2 has undone its owner's cordon" || return
    kube uncordon node1 node2
}

# The cordon outlasts the power cut, and no shutdown has recorded it.
uncordoned_after_power_cut() {
    drain_by_hand 3 120
    is_cordoned 3 || return
    bed_kill 3 || return
    lab start 3 || return
    await_uncordon 3
}

no_pods() { [ -z "$(kube get pods -o name)" ]; }

remove_workloads() {
    kube delete pod solo --grace-period=1 --wait=false
    kube delete deployment,service web --wait=false || return
    kube delete -f - --ignore-not-found --wait=false <"$bed_sources/drain.yaml" || return
    eventually "$generous" no_pods
}

check drain-everything-is-on-node2 everything_on_node2
[ "$failed" = 0 ] || return
stayers="$(uid_of_pod solo) $(uid_of_pod db-0)"
check drain-an-agent-with-both-replicas-loses-no-request loses_no_request 2 3
check drain-pods-with-local-volumes-are-named pods_are_named
check drain-slow-pods-have-saved slow_pods_have_saved
check drain-pods-that-stayed-are-kept pods_that_stayed_run_again "$stayers"
check drain-the-other-agent-loses-no-request loses_no_request 3 2
check drain-the-server-loses-no-request loses_no_request 1 3
check drain-a-disruption-budget-holds budget_holds
check drain-evicts-nothing-if-the-other-node-is-off no_other_node
check drain-a-pod-saves-without-the-api saved_without_api
check drain-the-owners-cordon-stays owners_cordon_stays
check drain-is-undone-after-a-power-cut uncordoned_after_power_cut
check drain-workloads-are-removed remove_workloads
