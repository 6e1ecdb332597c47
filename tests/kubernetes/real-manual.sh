# The steps of real.sh that type procedures of the manual, as its pages have them. They begin with a new cluster, so
# `CHECKS='manual-*'` runs them alone. A comment such as "Step 2" refers to the page.
#
# It needs page.sh, real-lab.sh and the functions of real.sh.
# shellcheck shell=bash disable=SC2034,SC2154

manual_steps=(
    manual_cluster manual_kubeconfig manual_save_and_restore manual_without_backups manual_cleaning_up
    manual_whole_shutdown manual_most_servers manual_rename manual_only_server manual_other_token manual_new_cluster
)
home=$LAB_STATE/lan/home

# --- where the commands run ----------------------------------------------------------------------------------------

# `in_node K` is a runner for page.sh. A node has no bash, so its own shell gets the command, which is the last word.
in_node() { on "$1" timeout 900 sh -e -c "${*: -1}"; }

# `at_home` is a runner for the owner's computer, a host of the LAN. Its `ssh` enters a node of the lab.
at_home() { (cd "$home" && PATH=$home/bin:$PATH "$@"); }

# `follow_with OLD NEW PART RUNNER...` is `follow`, with NEW in place of the page's OLD.
follow_with() {
    take "$3" || return
    typed=${typed/"$1"/"$2"} || return
    attempt "${@:4}"
}

# Gives the owner's computer its `kubectl` and `ssh`.
# shellcheck disable=SC2016 # the scripts expand these
furnish_home() {
    local kubectl=("$LAB_STATE"/node1/rancher/lib/k3s/data/*/bin/kubectl)
    mkdir -p "$home/bin" || return
    cp -L "${kubectl[0]}" "$home/kubectl" || return

    printf '#!/bin/sh\nnode=${1#root@} && shift\nexec %s exec "$node" sh -c "$*"\n' "$repo/images/lab.sh" >"$home/bin/ssh"
    printf '#!/bin/sh\nexec ip netns exec %s env -i HOME=%s %s "$@"\n' "${LAB_BRIDGE}r" "$home" "$home/kubectl" \
        >"$home/bin/kubectl"
    chmod +x "$home"/bin/*
}

# Prints the settings of all nodes. The procedures need no add-on.
# The leases of the leader elections are longer than usual, because k3s exits if a busy host delays the renewal of one.
shared_settings() {
    local leases='[leader-elect-lease-duration=60s, leader-elect-renew-deadline=50s]'
    cat <<END
firewall: {allow: [22, 6443]}
k3s:
  agent: {pause-image: 'bed.invalid/pause:1'}
  server:
    pause-image: bed.invalid/pause:1
    disable: [coredns, gateway-api-crd, local-storage, metrics-server, traefik]
    kube-controller-manager-arg: $leases
    kube-cloud-controller-manager-arg: $leases
    kube-scheduler-arg: $leases
END
}

# `new_computer K YAML [KNOB...]` gives node K an empty disk, with the shared settings and these.
new_computer() { lay_node "$1" "$version" "$(shared_settings)"$'\n'"$2" "${@:3}"; }

# `set_keys K YAML` sets keys of one line each, in sections that node K's node.yaml has already.
set_keys() {
    local line section file=$LAB_STATE/node$1/etc/node.yaml
    while IFS= read -r line; do
        if [[ $line == ' '* ]]; then
            # Deletes the key's old line, and adds the new one below the heading of its section.
            sed -i -e "/^${line%%:*}:/d" -e "/^$section\$/a\\$line" "$file"
            grep -xF "$line" "$file" || because "node$1 has no section $section" || return
        else
            section=$line
        fi
    done <<<"$2"
}

# `invite K [KNOB...]` gives node K an empty disk, and an invitation of node1.
invite() {
    local invitation
    mapfile -t invitation < <(on 1 node-agent invite --env | grep -E '^(CLUSTER_AUTH_KEY|NODE_JOIN)=')
    new_computer "$1" '' "${invitation[@]}" "${@:2}"
}

cut_all_power() {
    local k
    for k in 1 2 3 4 5; do
        if [ -e "$LAB_STATE/node$k/pid" ]; then
            bed_kill "$k"
        fi
    done
}

# `pod_runs_on K` proves that node K works, by running a pod on it. Its state is no proof: after a restore from a
# snapshot, a Node is Ready even if its node is off.
pod_runs_on() {
    local name=probe-$RANDOM
    await "$generous" kube run "$name" --image=bed.invalid/busybox:1 --restart=Never \
        --overrides="{\"spec\": {\"nodeName\": \"$(name_of "$1")\"}}" -- true || return
    await "$generous" is Succeeded kube get pod "$name" -o 'jsonpath={.status.phase}' || return
    kube delete pod "$name" --wait=false
}

# --- the steps -----------------------------------------------------------------------------------------------------

manual_cluster() {
    cut_all_power
    new_computer 1 'discovery: {bootstrap: true}' || return
    new_computer 2 '' || return
    lab up 2 --k3s "$downloads/$version" || return
    [ -e "/run/netns/${LAB_BRIDGE}r" ] || serve_lan || return
    await "$generous" nodes_are 1 2 || return
    furnish_home || return

    read_guide k3s Check
    follow 'get nodes' in_node 1 || return
    follow 'k3s --check' in_node 1 || return
    nothing_remains
}

manual_kubeconfig() {
    read_guide apps 'Use kubectl from your computer'
    follow 'node-agent kubeconfig >' at_home || return
    is 2 grep -c ' Ready ' <<<"$printed" || return
    is 600 stat -c %a "$home/clusteros.yaml"
}

# `save_etcd K` saves a snapshot and the token of node K.
save_etcd() {
    local part
    read_guide etcd 'Save etcd by hand'
    for part in 'etcd save' k3s-token 'etcd verify'; do
        follow_with node1 "node$1" "$part" at_home || return
    done
    is $'600\n600' stat -c %a "$home"/etcd.{db,token} || return
    nothing_remains
}

# `restore_etcd K` restores the snapshot on node K. The lines of the page's output about the ID and about other servers
# do not apply here.
restore_etcd() {
    read_guide etcd 'Restore etcd'
    take 'etcd restore' || return
    typed=${typed/node1/node$1}
    shown=$(grep -v -e before-ID -e 'to join again' <<<"$shown") || true
    attempt at_home
}

manual_save_and_restore() {
    note saved || return
    save_etcd 1 || return
    note later || return
    restore_etcd 1 || return
    await "$generous" is saved notes 1 || return

    # The API answers reads some seconds before it admits writes.
    await "$generous" kube annotate --overwrite configmap note-saved restored=yes
}

advised_removal() { on "$1" node-agent status | grep -o 'node-agent remove [A-Za-z0-9_+/=-]*' | head -n 1 | grep .; }

# The directory of the local volumes stands for a data disk that has survived.
manual_without_backups() {
    local removal said storage=$LAB_STATE/node2/rancher/lib/k3s/storage
    local_volume 2 || return
    deploy_db || return
    write_row first || return

    bed_kill 2 || return
    mv "$storage" "$LAB_STATE/lan/disk" || return
    invite 2 || return
    mv "$LAB_STATE/lan/disk" "$storage" || return
    lab start 2 || return

    # Steps 3 to 5
    await "$generous" advised_removal 2 || return
    removal=$(advised_removal 2) || return
    refuses 'repeat the command with --yes' in_node 2 "$removal" </dev/null || return
    said=$(in_node 2 "$removal --yes" 2>&1) || because "$said" || return
    [[ $said == *'lost the local volume pvc-1'* ]] || because "it does not name the volume: $said" || return
    await "$generous" nodes_are 1 2 || return
    await "$generous" is first rows
}

db_pid() { on 2 ps -o pid,args | awk '/ sleep 99999999$/ { print $1 }' | xargs | grep .; }

manual_cleaning_up() {
    local pids
    read_guide reference/shutdown 'How a node stops'
    pids=$(db_pid) || return
    take 'k3s --down' || return
    refuses 'unable to end the pods' in_node 2 "$typed" || return
    is "$pids" db_pid || because "--down has ended a pod while k3s ran" || return

    on 2 initctl stop k3s --wait || return
    follow 'k3s --clear' in_node 2 || return
    is "$pids" db_pid || because "--clear has ended a pod" || return

    read_guide reference/shutdown 'How a node stops'
    follow 'k3s --down' in_node 2 || return
    ! db_pid || because "--down has left a pod" || return
    ! on 2 grep /var/lib/kubelet/pods /proc/1/mountinfo || because "--down has left a mount" || return

    follow 'k3s --clear' in_node 2 || return
    on 2 initctl start k3s || return
    await "$generous" is first rows
}

healthy_nodes() { on 1 node-agent nodes | awk '$2 == "healthy" { print $1 }' | xargs; }

# node3 and node4 become servers. To a node, `lab stop` is what `docker stop` is.
manual_whole_shutdown() {
    local k
    for k in 3 4; do
        invite "$k" NODE_ROLES=server || return
        lab start "$k" || return
        await "$generous" is $((k - 1)) voters 1 || return
    done
    await "$generous" nodes_are 1 2 3 4 || return
    write_row second || return
    note shutdown || return

    # Step 2
    for k in 2 1 3 4; do
        lab stop "$k" &&
            is 0 cat "$LAB_STATE/node$k/exit" ||
            because "node$k has not shut down cleanly" || return
    done

    # Step 3
    for k in 1 3 4 2; do
        lab start "$k" || return
    done
    await "$generous" is 'node1 node2 node3 node4' healthy_nodes || return
    await "$generous" nodes_are 1 2 3 4 || return
    await "$generous" is 'first second' rows || return
    is 'saved shutdown' notes 4
}

# node4 stands for the page's node2.
manual_most_servers() {
    bed_kill 3 || return
    bed_kill 4 || return
    await "$generous" sees_no_server 1 || return

    read_guide recovery 'Most servers are gone'
    follow --own-data in_node 1 || return
    [[ $printed == *'Kubernetes is up'* ]] || because "it does not print 'Kubernetes is up'" || return
    follow_with node2 node4 'node-agent remove' in_node 1 || return
    follow 'get nodes' in_node 1 || return

    await "$generous" nodes_are 1 2 || return
    is 1 voters 1 || return
    is 'saved shutdown' notes 1 || return
    pod_runs_on 2
}

manual_rename() {
    read_guide reference/k3s 'Rename a node'
    follow 'initctl stop k3s' in_node 2 || return
    follow_with OLD-NAME node2 'delete node' in_node 1 || return

    bed_knob 2 NODE_NAME=renamed
    lab stop 2 || return
    lab start 2 || return
    await "$generous" nodes_are 1 2 || return
    pod_runs_on 2
}

k3s_log_has() { on "$1" initctl logs k3s | grep "$2"; }

# node2 becomes the server, and node3 is the other node.
manual_only_server() {
    local yaml
    invite 3 || return
    lab start 3 || return
    await "$generous" nodes_are 1 2 3 || return
    save_etcd 1 || return
    bed_kill 1 || return
    await "$generous" sees_no_server 2 || return

    # Steps 1 to 3
    read_guide recovery 'The only server is gone'
    yaml=$(yaml_of 'enabled: [server]' recovery) || return
    set_keys 2 "$yaml" || return
    follow 'initctl restart k3s' in_node 2 || return
    take 'gossip does not show' || return
    await "$generous" k3s_log_has 2 "${typed/.../.*}" || return
    follow 'rm /var/lib/cluster-os/k3s-server' in_node 2 || return

    # Step 4
    restore_etcd 2 || return
    await "$generous" is 'saved shutdown' notes 2 || return

    # Steps 5 and 6
    read_guide recovery 'The only server is gone'
    follow 'initctl restart k3s' in_node 3 || return
    pod_runs_on 3 || return
    on 2 timeout 600 node-agent remove node1 --yes || return
    await "$generous" nodes_are 2 3 || return
    pod_runs_on 2
}

# `stranger K NAME YAML [KNOB...]` gives node K an empty disk, and the key of another cluster than the lab's.
stranger() { new_computer "$1" "$3" "NODE_NAME=$2" "CLUSTER_AUTH_KEY=$(<"$LAB_STATE/lan/key")" "${@:4}"; }

# `give_saved_token K` is step 2 of "A snapshot with another token".
give_saved_token() {
    local yaml
    read_guide etcd 'A snapshot with another token'
    follow_with node1 "node$1" '<etcd.token' at_home || return
    yaml=$(yaml_of token_file credentials) || return
    set_keys "$1" "$yaml"
}

# A running cluster takes the snapshot of another one.
manual_other_token() {
    cut_all_power
    head -c 32 /dev/urandom | base64 >"$LAB_STATE/lan/key"
    stranger 1 other1 'discovery: {bootstrap: true}' || return
    stranger 2 other2 '' || return
    lab start 1 || return
    lab start 2 || return
    await "$generous" nodes_are 1 2 || return

    read_guide etcd 'Restore etcd'
    take 'etcd restore' || return
    refuses 'another token' at_home sh -c "$typed" || return

    give_saved_token 1 || return
    give_saved_token 2 || return
    restore_etcd 1 || return
    await "$generous" is 'saved shutdown' notes 1 || return

    # The snapshot lacks this Node. The agent of k3s 1.21 first tries the snapshot's server, for two minutes.
    await "$generous" kube get node other2 || return
    pod_runs_on 1 || return
    pod_runs_on 2
}

manual_new_cluster() {
    local old
    cut_all_power
    stranger 1 fresh 'discovery: {bootstrap: true}' NODE_K3S_ENABLED=false || return
    lab start 1 || return
    give_saved_token 1 || return
    sed -i /NODE_K3S_ENABLED/d "$LAB_STATE/node1/knobs"
    lab stop 1 || return
    lab start 1 || return
    await "$generous" nodes_are 1 || return

    restore_etcd 1 || return
    await "$generous" is 'saved shutdown' notes 1 || return
    read_guide etcd 'A snapshot with another token'
    take 'delete node' || return
    for old in node1 renamed node3; do
        await "$generous" in_node 1 "$typed $old" || return
    done
    lab stop 1 || return
    lab start 1 || return
    await "$generous" nodes_are 1 || return

    invite 2 || return
    lab start 2 || return
    await "$generous" nodes_are 1 2 || return
    pod_runs_on 2 || return
    manual_kubeconfig
}
