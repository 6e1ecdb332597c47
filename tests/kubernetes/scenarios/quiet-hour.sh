# An hour of ordinary work sends no alert, with the default of `alerts.after`: rollouts, one of which lacks pods for
# longer than that delay, scaling to zero, finished Jobs, and a rolling reboot of three servers and an agent. As a
# control, an app then breaks while k3s is stopped on the server that inspects the cluster. Another one must report it.
#
# QUIET_MINUTES=N shortens the hour. Each kind of work is still done once.
#
# Bed: BED_SERVERS=3
# shellcheck shell=bash disable=SC2119,SC2154

# shellcheck source=tests/kubernetes/alerts.sh
. "$bed_sources/alerts.sh"
# shellcheck source=tests/kubernetes/backups.sh
. "$bed_sources/backups.sh"

quiet_seconds=$((${QUIET_MINUTES:-60} * 60))
quiet_since=$SECONDS
# A plain `sleep` ignores TERM as PID 1. A reboot would kill it, and rightly report that.
app='trap exit TERM; sleep 86400 & wait'

nothing_is_posted() { [ ! -s "$posts" ] || because "it was posted: $(cat "$posts")"; }
rolled_out() { kube rollout status "$@" --timeout=900s; }

apps_start() {
    local k
    restic=$("$repo/tests/backup/programs.sh") || return
    for k in 1 2 3 4; do install_restic "$k" || return; done
    alerts_up || return
    quiet_since=$SECONDS || return
    web_up web 3 || return
    {
        workload DaemonSet daemon "$app" &&
            workload StatefulSet db "$app" &&
            cron_job tick true
    } | apply || return
    rolled_out daemonset/daemon statefulset/db
}

# A round ends with the next success of the CronJob, which paces the work.
round_of_work() {
    local job=once-$SECONDS
    kube rollout restart deployment/web daemonset/daemon || return
    kube scale statefulset/db --replicas=2 || return
    rolled_out deployment/web daemonset/daemon statefulset/db || return
    kube create job "$job" --image=bed.invalid/busybox:1 -- true || return
    kube wait "job/$job" --for=condition=Complete --timeout=240s || return
    kube scale statefulset/db --replicas=0 || return
    eventually "$generous" has_ticked_since "$(last_tick)" || return
    nothing_is_posted
}
last_tick() { kube get cronjob tick -o 'jsonpath={.status.lastSuccessfulTime}'; }
has_ticked_since() { sleep 5 && [[ $(last_tick) > $1 ]]; }

# `work_until SECONDS` does one round of work, and further ones until the cluster has been quiet for SECONDS.
work_until() {
    round_of_work || return
    while [ $((SECONDS - quiet_since)) -lt "$1" ]; do
        round_of_work || return
    done
}

# The eight pods start one after the other, and each first sleeps for a sixtieth of the hour. So the StatefulSet lacks
# pods for eight minutes of a full hour.
a_slow_rollout() {
    local wait="initContainers: [{name: wait, image: 'bed.invalid/busybox:1', command: [sleep, '$((quiet_seconds / 60))']}]"
    workload StatefulSet slow "$app" "$wait" | apply || return
    kube scale statefulset/slow --replicas=8 || return
    rolled_out statefulset/slow || return
    kube scale statefulset/slow --replicas=0 || return
    nothing_is_posted
}

a_rolling_reboot() {
    local k
    for k in 1 2 3 4; do
        lab stop "$k" || return
        lab start "$k" || return
        install_restic "$k" || return
        eventually "$generous" unit_is "$k" k3s up &&
            eventually "$generous" takes_pods "$k" ||
            because "node$k is not back" || return
    done
    nothing_is_posted
}

takes_pods() {
    is_ready "$1" &&
        [ -z "$(kube get node "node$1" -o 'jsonpath={.spec.unschedulable}')" ]
}

# The nodes have made their copies meanwhile, as machines do.
the_rest_of_the_hour() { work_until "$quiet_seconds" && agent_prints 4 status '^copy +on node[123], '; }

a_broken_app_is_posted_by_another_server() {
    local address holder
    address=$(kube --namespace=kube-system get lease clusteros-inspection -o 'jsonpath={.spec.holderIdentity}') || return
    holder=$(kube get nodes -o wide | grep -Fw "$address" | cut -d ' ' -f 1) || return
    workload Deployment broken 'exit 1' | apply || return
    on "$holder" initctl stop k3s --wait=200 || return

    is_posted 900 'Kubernetes: the Deployment default/broken has 0 of 1' || return
    is_posted 300 "Kubernetes: one more failure stops Kubernetes.*$holder" || return
    on "$holder" initctl start k3s --wait=300
}

for name in apps_start round_of_work a_rolling_reboot a_slow_rollout the_rest_of_the_hour a_broken_app_is_posted_by_another_server; do
    step "quiet-${name//_/-}" "$name"
done
