# Receives the alerts of a bed, and creates workloads that may cause them. A scenario sources it.
# shellcheck shell=bash disable=SC2154

# Has one line for each post.
posts=$LAB_STATE/node1/posts

# `alerts_up [AFTER]` starts the receiver in a namespace on the bed's LAN, and gives all nodes its URL. `bed_down` ends it.
alerts_up() {
    local node address=${LAB_NET%.*}.99
    bed_serve "$bed_sources/receiver.pl" >>"$posts" || return

    for node in "$LAB_STATE"/node?; do
        echo "alerts: {url: 'http://$address:8080/'${1:+, after: $1}}" >>"$node/etc/node.yaml"
        on "${node##*/}" initctl restart node-agent --wait=120 || return
    done
    eventually "$generous" on 1 node-agent alerts test || return
    is_posted "$generous" 'This is a test' || return
    : >"$posts"
}

# `is_posted SECONDS PATTERN` waits for a line of a post that begins with PATTERN.
# A limit of at most five minutes is shorter than the default of `after`, so a test fails if its own setting is ignored.
is_posted() { eventually "$1" has_post "$2" || because "no post has '$2': $(cat "$posts")"; }
has_post() { grep -E "^$1" <<<"$(sed 's/ | /\n/g' "$posts")"; }

# `workload KIND NAME SCRIPT [POD_SPEC]` prints a manifest whose pods run SCRIPT.
workload() {
    cat <<END
---
apiVersion: apps/v1
kind: $1
metadata: {name: $2}
spec:
  selector: {matchLabels: {app: $2}}
  template:
    metadata: {labels: {app: $2}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: 'bed.invalid/busybox:1', command: [sh, -c, '$3']}]
      ${4:-}
END
}

# `cron_job NAME SCRIPT` prints a CronJob that runs SCRIPT once in each minute.
cron_job() {
    cat <<END
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: $1}
spec:
  schedule: '* * * * *'
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        spec: {restartPolicy: Never, containers: [{name: app, image: 'bed.invalid/busybox:1', command: [sh, -c, '$2']}]}
END
}

# Applies the manifests on its standard input.
apply() { kube apply --server-side --force-conflicts --validate=false -f - "$@"; }
