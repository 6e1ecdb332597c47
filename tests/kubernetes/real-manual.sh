# The steps of real.sh that type procedures of the manual, as its pages have them. They begin with a new cluster, so
# `CHECKS='manual-*'` runs them alone. A comment such as "Step 2" refers to the page.
#
# It needs page.sh, real-lab.sh and the functions of real.sh.
# shellcheck shell=bash disable=SC2034,SC2154

manual_steps=(manual_cluster manual_kubeconfig manual_save_and_restore manual_rename manual_without_backups)
home=$LAB_STATE/lan/home

# --- where the commands run ----------------------------------------------------------------------------------------

# `in_node K` is a runner for page.sh. A node has no bash, so its own shell gets the command, which is the last word.
in_node() { on "$1" timeout 900 sh -e -c "${*: -1}"; }

# `at_home` is a runner for the owner's computer, a host of the LAN. Its `ssh` enters a node of the lab.
at_home() { (cd "$home" && PATH=$home/bin:$PATH "$@"); }

# shellcheck disable=SC2016 # the scripts expand these
furnish_home() {
    local kubectl=("$LAB_STATE"/node1/rancher/lib/k3s/data/*/bin/kubectl)
    mkdir -p "$home/bin" && cp -L "${kubectl[0]}" "$home/kubectl" || return

    printf '#!/bin/sh\nnode=${1#root@} && shift\nexec %s exec "$node" sh -c "$*"\n' "$repo/images/lab.sh" >"$home/bin/ssh"
    printf '#!/bin/sh\nexec ip netns exec %s env -i HOME=%s %s "$@"\n' "${LAB_BRIDGE}r" "$home" "$home/kubectl" \
        >"$home/bin/kubectl"
    chmod +x "$home"/bin/*
}

# Prints the settings of all nodes. The procedures need no add-on.
# On a busy host, a k3s with the usual leases would exit for one that it has not renewed in time.
shared_settings() {
    local leases='[leader-elect-lease-duration=60s, leader-elect-renew-deadline=50s]'
    cat <<END
firewall: {allow: [22, 6443]}
k3s:
  agent: {pause-image: 'bed.invalid/pause:1'}
  server:
    pause-image: bed.invalid/pause:1
    disable: [coredns, local-storage, metrics-server, traefik]
    kube-controller-manager-arg: $leases
    kube-cloud-controller-manager-arg: $leases
    kube-scheduler-arg: $leases
END
}

# `new_computer K YAML [KNOB...]` gives node K an empty disk, with the shared settings and these.
new_computer() { lay_node "$1" "$version" "$(shared_settings)"$'\n'"$2" "${@:3}"; }

# `invited K [KNOB...]` starts node K with an invitation of node1.
invited() {
    local invitation
    mapfile -t invitation < <(on 1 node-agent invite --env | grep -E '^(CLUSTER_AUTH_KEY|NODE_JOIN)=')
    new_computer "$1" '' "${invitation[@]}" "${@:2}" && lab start "$1"
}

cut_all_power() {
    local k
    for k in 1 2 3 4 5; do
        [ ! -e "$LAB_STATE/node$k/pid" ] || bed_kill "$k"
    done
}

# `pod_runs_on K [NAME]` runs a pod on node K, which has that name. A Node of a snapshot is Ready even if its node is off.
pod_runs_on() {
    local name=probe-$RANDOM
    await 300 kube run "$name" --image=bed.invalid/busybox:1 --restart=Never \
        --overrides="{\"spec\": {\"nodeName\": \"${2:-node$1}\"}}" -- true || return
    await 400 is Succeeded kube get pod "$name" -o 'jsonpath={.status.phase}' || return
    kube delete pod "$name" --wait=false
}

# --- the steps -----------------------------------------------------------------------------------------------------

manual_cluster() {
    cut_all_power
    new_computer 1 'discovery: {bootstrap: true}' && new_computer 2 '' || return
    lab up 2 --k3s "$downloads/$version" || return
    [ -e "/run/netns/${LAB_BRIDGE}r" ] || serve || return
    await 600 nodes_are 1 2 && furnish_home || return

    read_guide k3s Check
    follow 'get nodes' in_node 1 && follow 'k3s --check' in_node 1 && nothing_remains
}

manual_kubeconfig() {
    read_guide apps 'Use kubectl from your computer'
    follow 'node-agent kubeconfig >' at_home || return
    is 2 grep -c ' Ready ' <<<"$printed" || return
    is 600 stat -c %a "$home/clusteros.yaml"
}

save_etcd() {
    read_guide etcd 'Save etcd by hand'
    follow 'etcd save' at_home && follow k3s-token at_home && follow 'etcd verify' at_home || return
    is $'600\n600' stat -c %a "$home"/etcd.{db,token} && nothing_remains
}

# `restore_etcd K` sends the snapshot to node K. Of the output on the page, ID and the other servers do not apply.
restore_etcd() {
    read_guide etcd 'Restore etcd'
    take 'etcd restore' || return
    typed=${typed/node1/node$1}
    shown=$(grep -v -e before-ID -e 'to join again' <<<"$shown")
    attempt at_home
}

manual_save_and_restore() {
    note saved && save_etcd && note later || return
    restore_etcd 1 && await 300 is saved notes 1 || return

    # The API answers reads some seconds before it admits writes.
    await 120 kube annotate --overwrite configmap note-saved restored=yes
}

manual_rename() {
    read_guide reference/k3s 'Rename a node'
    follow 'initctl stop k3s' in_node 2 || return
    take 'delete node' && typed=${typed/OLD-NAME/node2} && attempt in_node 1 || return

    bed_knob 2 NODE_NAME=renamed
    lab stop 2 && lab start 2 || return
    await 400 is "$(printf '%s\n' "node1 Ready $(mesh_address 1)" "renamed Ready $(mesh_address 2)")" listed_nodes || return
    pod_runs_on 2 renamed
}

advised_removal() { on "$1" node-agent status | grep -o 'node-agent remove [A-Za-z0-9_+/=-]*' | head -n 1 | grep .; }

manual_without_backups() {
    local removal
    bed_kill 2 && invited 2 NODE_NAME=renamed || return

    # Steps 3 to 5
    await 300 advised_removal 2 && removal=$(advised_removal 2) || return
    in_node 2 "$removal" && pod_runs_on 2 renamed
}
