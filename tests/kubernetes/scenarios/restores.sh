# PostgreSQL runs on a local volume of node2. First that node loses its disk, and later all nodes do. Each new node gets
# only the settings of the backups and one command, and the rows come back in a running pod.
# shellcheck shell=bash disable=SC2154

# shellcheck source=tests/kubernetes/postgresql.sh
. "$bed_sources/postgresql.sh"
# shellcheck source=tests/kubernetes/backups.sh
. "$bed_sources/backups.sh"

sql_in_pod() { kube exec postgresql-0 -- psql -XqAt -h /data -U postgres -c "$1"; }
has_rows() { [ "$(sql_in_pod 'select count(*) from rows')" = "$1" ]; }

rows_are_back() {
    eventually "$generous" has_rows "$1" || because "$(on "$2" node-agent backup status || true; kube get nodes,pods -o wide)"
}

database_runs() {
    fetch_postgresql || return
    lay_postgresql 2 || return
    local_volume 2 || return
    postgresql_up 'persistentVolumeClaim: {claimName: db}' || return
    eventually "$generous" sql_in_pod 'create table rows as select generate_series(1, 1000)' || return
    turn_backups_on
}

# `backs_up K` saves all nodes. K has the volume, whose database goes on running.
backs_up() {
    says 'saved default/db' on "$1" node-agent backup now || return
    ! on "$1" node-agent backup list | grep -w live || return
    on 1 node-agent backup now || return
    on 3 node-agent backup now
}

spares_the_living() {
    new_node 4 || return
    lay_postgresql 4 || return
    refuses 'node2 is alive' on 4 node-agent restore node2 || return
    refuses 'is alive' on 4 node-agent restore node1 --new-cluster || return
    refuses 'no snapshot of etcd' on 4 node-agent restore node2 --new-cluster || return
    refuses 'part of a Kubernetes cluster already' on 3 node-agent restore node2
}

one_disk() {
    bed_kill 2 || return
    rm -rf "$LAB_STATE/node2" || return
    eventually "$generous" is_accepted 4 node2 || return
    rows_are_back 1000 4 || return
    eventually "$generous" is_one_of_three 1 || return
    eventually "$generous" on 4 node-agent status --check || return
    sql_in_pod 'insert into rows select generate_series(1, 234)'
}

# The server is first restored without --new-cluster, and must not start a new cluster by itself.
all_disks() {
    bed_kill 1 || return
    bed_kill 3 || return
    bed_kill 4 || return
    rm -rf "$LAB_STATE/node4" || return
    new_node 2 || return
    lay_postgresql 2 || return
    on 2 node-agent restore node2 --yes || return
    new_node 1 || return
    on 1 node-agent restore node1 --yes || return
    eventually "$generous" agent_prints 1 status 'no server of k3s is alive.*restore node1 --new-cluster' || return
    ! kube get nodes || return

    on 1 node-agent restore node1 --yes --new-cluster || return
    eventually "$generous" is_ready 1 || return
    new_node 3 || return
    on 3 node-agent restore node3 --yes || return
    rows_are_back 1234 1 || return
    eventually "$generous" on 3 node-agent status --check || return
    is_one_of_three 1 || return
    had_no_stale_address
}

warns_of_backups() { says 'backups lack the cluster key' on 1 node-agent expel node3; }

check restores-database-runs database_runs
step restores-backs-up backs_up 2
step restores-spares-the-living spares_the_living
step restores-one-disk one_disk
step restores-backs-up-again backs_up 4
step restores-all-disks all_disks
step restores-expel-warns-of-backups warns_of_backups
