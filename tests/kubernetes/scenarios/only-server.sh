# The only server loses its disk, and no backup is set up. An invited node takes its place from its copy.
# Run this scenario last: node1 does not come back.
# shellcheck shell=bash disable=SC2154,SC2034

# shellcheck source=tests/kubernetes/backups.sh
. "$bed_sources/backups.sh"
settings=''

the_server_is_copied() {
    local k
    restic=$("$repo/tests/backup/programs.sh") || return
    for k in 1 2 3; do
        install_restic $k || return
        on $k initctl restart node-agent || return
    done
    kube create configmap survivor --from-literal=word=kept || return
    eventually "$generous" on 1 node-agent backup now
}

has_word() { [ "$(on 4 k3s kubectl get configmap survivor -o 'jsonpath={.data.word}')" = kept ]; }

an_invited_node_takes_its_place() {
    bed_kill 1 || return
    new_node 4 "$(on 2 node-agent invite)" || return
    on 4 initctl restart node-agent || return
    eventually "$generous" is_accepted 4 node1 --new-cluster || because "$(on 4 node-agent restore node1 --new-cluster 2>&1)" || return
    eventually "$generous" has_word || because "$(on 4 node-agent status)" || return
    eventually "$generous" is_one_of_three 2 || return
    eventually "$generous" on 2 node-agent status --check || return

    # Nothing guards or moves the former copy once the successor has its own.
    on 4 node-agent backup now || return
    { on 2 node-agent backup status && on 3 node-agent backup status; } | grep 'a former copy of node1'
}

check only-server-is-copied the_server_is_copied
step only-server-an-invited-node-takes-its-place an_invited_node_takes_its_place
