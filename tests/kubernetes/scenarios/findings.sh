# A fault of each of Kubernetes' kinds shows in `status`, in `nodes` and in a post, and most of them recover. An annotation
# excludes a workload or a namespace. A dead node with 30 workloads makes one post, and no agent is blamed for a dead
# server. Run this scenario last, since node2 and node3 do not come back.
# shellcheck shell=bash disable=SC2154

# shellcheck source=tests/kubernetes/alerts.sh
. "$bed_sources/alerts.sh"

# `finding K KIND PATTERN` prints the message of that finding in the status of node K, and fails if there is none.
finding() {
    jq -enr --arg kind "$2" --arg text "$3" '[input.findings[]? | select(.kind == $kind) | .text | select(test($text))][0]' \
        <<<"$(on "$1" node-agent status --json)"
}

# `finding_shows K KIND PATTERN` checks that a finding is posted, and that `status` and `nodes` on node K show it. It
# waits for the post first, because these two commands make a server inspect the cluster.
finding_shows() {
    is_posted 240 ".*$3" || return
    eventually "$generous" finding "$@" &&
        eventually "$generous" agent_prints "$1" status "$3" ||
        because "$(on "$1" node-agent status)" || return
    echo "$2" >>"${SEEN_FINDINGS:-/dev/null}"
    eventually "$generous" agent_prints "$1" nodes "$3" || because "$(on "$1" node-agent nodes)"
}
recovers() { is_posted 300 "[^ ]* recovered[^:]*: .*$1"; }
is_not_posted() { ! has_post "$1" || because "it was posted: $(has_post "$1")"; }

# `remedy_prints NAME TEXT` runs the command that the finding of that workload recommends, and expects TEXT.
remedy_prints() {
    local message
    message=$(finding 1 workload "default/$1 ") || return
    grep "$2" <<<"$(on 1 sh -c "${message##*on a server: }")"
}

pinned_to() { echo "nodeSelector: {kubernetes.io/hostname: $1}"; }

# The excluded workloads break first, so that their posts would precede the others.
things_break() {
    alerts_up 30s || return
    kube create namespace lab || return
    kube annotate namespace lab clusteros-alerts=off || return
    workload Deployment excluded-there true "$(pinned_to none)" | apply --namespace=lab || return
    workload Deployment excluded-here true "$(pinned_to none)" | apply || return
    kube annotate deployment excluded-here clusteros-alerts=off || return
    {
        workload Deployment shop 'echo no database; sleep 8; exit 3'
        workload StatefulSet db true "$(pinned_to none)"
        workload DaemonSet daemon true | sed s/busybox:1/absent:1/
        cron_job backup 'echo no space; exit 1'
        workload Deployment tight 'sleep 86400' "$(pinned_to node2)"
    } | apply || return

    kube run leftover --image=bed.invalid/busybox:1 --labels=app=tight --restart=Never --command -- false || return
    kube wait pod/leftover '--for=jsonpath={.status.phase}=Failed' --timeout=120s || return
    kube create pdb tight --selector app=tight --min-available 1
}

workloads_show() {
    is_posted 240 '.*default/shop .*keeps exiting .Error, exit status 3' || return
    finding_shows 1 workload 'CronJob default/backup has failed' || return
    finding_shows 1 workload 'Deployment default/shop has 0 of 1 pods ready' || return
    finding_shows 1 workload 'StatefulSet default/db has 0 of 1 .*Pending.*selector' || return
    finding_shows 1 workload 'DaemonSet default/daemon has 0 of 3 .*Image' || return
    on 1 node-agent status --check
}

remedies_work_as_typed() {
    eventually "$generous" remedy_prints shop 'no database' || return
    eventually "$generous" remedy_prints backup 'no space' || return
    eventually "$generous" remedy_prints db FailedScheduling
}

a_budget_with_a_finished_pod_shows() { finding_shows 1 kubernetes 'never allows an eviction.*default/tight'; }

the_annotation_excludes() {
    is_not_posted '.*excluded-' || return
    ! finding 1 workload excluded- || return
    kube annotate namespace lab clusteros-alerts- || return
    is_posted 120 '.*lab/excluded-there'
}

workloads_recover_only_after_the_repair() {
    is_not_posted '.*recovered.*default/(shop|backup)' || return
    { workload Deployment shop 'sleep 86400' && cron_job backup true; } | apply || return
    kube scale statefulset/db --replicas=0 || return
    kube delete --wait=false daemonset/daemon namespace/lab || return
    recovers default/shop || return
    recovers default/backup || return
    recovers default/db || return
    recovers default/daemon || return
    kube delete deployment/shop cronjob/backup
}

etcd_alarm() {
    on 1 wget -q -O - --post-data "{\"action\": \"$1\", \"memberID\": 1, \"alarm\": \"NOSPACE\"}" http://127.0.0.1:2379/v3/maintenance/alarm
}
a_full_etcd_shows() {
    etcd_alarm ACTIVATE || return
    refuses 'space exceeded' kube create configmap note || return
    finding_shows 1 etcd 'etcd takes no writes' || return
    etcd_alarm DEACTIVATE || return
    recovers 'etcd takes no writes'
}

# The server issues certificates with ten days left, so the renewal does not help.
a_certificate_shows() {
    local age=$LAB_STATE/node1/rancher/etc/k3s/certificate-age
    echo 355 >"$age" || return
    on 2 initctl restart k3s || return
    finding_shows 2 certificates 'k3s certificate .* expires in 9 days' || return
    rm "$age" || return
    on 2 initctl restart k3s || return
    recovers 'k3s certificate'
}

no_agent_is_blamed_for_the_server() {
    : >"$posts"
    bed_kill 1 || return
    is_posted 240 'node1: missing' || return
    finding_shows 2 k3s 'every k3s server is off' || return
    eventually "$generous" refuses 'unable to run pods' on 3 node-agent status --check || return
    lab start 1 || return
    recovers 'in Kubernetes' || return
    is_not_posted 'node[23]: .*in Kubernetes'
}

open_apps_are() { [ "$(on 1 node-agent alerts | grep -c 'default/app-')" = "$1" ]; }

nodes_are_calm() {
    agent_prints 1 alerts 'sends the alerts' &&
        ! agent_prints 1 alerts ' node[0-9]/'
}

is_not_ready() { ! is_ready "$1"; }

# The test ends when Kubernetes has noticed the death too, and a later fault has been posted.
a_dead_node_makes_one_post() {
    local n
    for n in $(seq 30); do workload Deployment "app-$n" 'sleep 86400' "$(pinned_to node3)"; done |
        sed 's/^metadata: {/&annotations: {clusteros-alerts: "off"}, labels: {group: apps}, /' | apply || return
    kube wait deployments -l group=apps --for=condition=Available --timeout=300s || return
    kube annotate deployments -l group=apps clusteros-alerts- || return
    # The start of so many pods can make the nodes of a busy host miss their health checks.
    eventually "$generous" nodes_are_calm || because "$(on 1 node-agent alerts)" || return

    : >"$posts"
    bed_kill 3 || return
    is_posted 120 'node3: missing' || return
    eventually "$generous" is_not_ready 3 || return
    kube annotate deployment excluded-here clusteros-alerts- || return
    is_posted 120 '.*default/excluded-here' || return
    [ "$(grep -cE 'node3|default/app-' "$posts")" = 1 ] &&
        has_post '.*default/app-.*its node node3 is down' ||
        because "the posts are: $(cat "$posts")" || return
    open_apps_are 30 || because "$(on 1 node-agent alerts)" || return
    kube delete deployments -l group=apps --wait=false
}

# The budget holds the removal up. node3 is dead, so node1 reaches only half of the members that stay.
a_removal_shows() {
    refuses 'add --force' on 1 node-agent remove node2 || return

    on 1 node-agent remove node2 --force &
    finding_shows 1 removal 'node2 is being removed' || return
    kube delete pdb/tight deployment/tight || return
    wait $!
}

only_expel_leaks_the_token() {
    on 1 node-agent expel node3 || return
    finding_shows 1 leaked_secret 'node3 knows the token of k3s' || return
    ! finding 1 leaked_secret node2
}

# The bed's server needs no `k3s token rotate`.
a_new_token_leaves_the_certificates() {
    (umask 077 && echo another-token >"$LAB_STATE/node1/lib/k3s-token")
    echo 'k3s: {token_file: /var/lib/cluster-os/k3s-token}' >>"$LAB_STATE/node1/etc/node.yaml"
    finding 1 leaked_secret node3 || because "the finding has ended before the restart of k3s" || return
    on 1 initctl restart k3s --wait=240 || return
    eventually "$generous" finding 1 leaked_secret 'node3 has certificates of k3s'
}

for name in things_break workloads_show remedies_work_as_typed a_budget_with_a_finished_pod_shows the_annotation_excludes \
    workloads_recover_only_after_the_repair a_full_etcd_shows a_certificate_shows no_agent_is_blamed_for_the_server \
    a_dead_node_makes_one_post a_removal_shows only_expel_leaks_the_token a_new_token_leaves_the_certificates; do
    step "findings-${name//_/-}" "$name"
done
