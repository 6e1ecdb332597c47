# PostgreSQL writes on two claims of node2, and no backup is set up. node2 loses its power, and one command brings the
# database back on node3. Then node3 is removed while it writes. Run this scenario last: the nodes do not come back.
# MOVE_MB is the size of the database. With MOVE_SECONDS, it has to answer within that time of the first command.
# shellcheck shell=bash disable=SC2154

# shellcheck source=tests/kubernetes/postgresql.sh
. "$bed_sources/postgresql.sh"
# shellcheck source=tests/kubernetes/backups.sh
. "$bed_sources/backups.sh"

sql_in_pod() { kube exec postgresql-0 -- psql -XqAt -h /data -U postgres -c "$1"; }
has_rows_until() { [ "$(sql_in_pod "select count(*) from rows where id <= $1")" = "$1" ]; }
runs_on() { [ "$(kube get pod postgresql-0 -o 'jsonpath={.spec.nodeName}')" = "$1" ]; }
is_not_ready() { ! is_ready "$1"; }

# Adds rows until the database stops, and notes each that it has committed. The `kube` of real.sh would end earlier.
write_rows() {
    local first
    first=$(sql_in_pod 'select coalesce(max(id), 0) + 1 from rows') || return
    : >"$checks/committed"
    seq "$first" $((first + 100000)) | sed 's/.*/insert into rows values (&) returning id; \\! sleep 0.05/' |
        on 1 k3s kubectl exec -i postgresql-0 -- psql -XqAt -v ON_ERROR_STOP=1 -h /data -U postgres >"$checks/committed" 2>/dev/null &
    eventually "$generous" test -s "$checks/committed"
}
last_committed() { grep -x '[0-9]\+' "$checks/committed" | tail -n 1; }

# `claim_on_node2 CLAIM NUMBER` takes the volume from local-path, which only a real k3s has. The annotation is the one
# with which the scheduler asks for it.
claim_on_node2() {
    kube get storageclass local-path || { local_volume 2 "$@"; return; }
    kube apply -f - <<END || return
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1, annotations: {volume.kubernetes.io/selected-node: node2}}
spec: {accessModes: [ReadWriteOnce], storageClassName: local-path, resources: {requests: {storage: 1Gi}}}
END
    eventually "$generous" is_bound "$1" || because "$(kube describe pvc "$1")" || return
    # In k3s 1.21 the directory is only root's.
    on 2 sh -c "chown 999 ${volume%/*}/*_default_$1"
}
is_bound() { [ "$(kube get pvc "$1" -o 'jsonpath={.status.phase}')" = Bound ]; }

database_runs() {
    local k
    restic=$("$repo/tests/backup/programs.sh") || return
    fetch_postgresql || return
    for k in 1 2 3; do
        lay_postgresql $k || return
        install_restic $k || return
        on $k initctl restart node-agent || return
    done
    claim_on_node2 db 1 || return
    claim_on_node2 wal 2 || return
    postgresql_up 'persistentVolumeClaim: {claimName: db}' 'persistentVolumeClaim: {claimName: wal}' || return
    eventually "$generous" sql_in_pod 'create table rows (id int primary key)' || return
    sql_in_pod "create table ballast as select (select string_agg(gen_random_uuid()::text, '') from generate_series(1, 27)
        where n > 0) from generate_series(1, ${MOVE_MB:-20} * 1000) n" || return
    claims >"$checks/claims"
}

has_complete_copy() {
    on 2 node-agent backup now || return
    on 2 node-agent backup list --json | jq -e '[.backups[] | select(.path | test("_default_")).kind][-2:] == ["complete", "complete"]'
}

a_running_database_is_copied() {
    write_rows || return
    copied=$(last_committed)
    eventually "$generous" has_complete_copy || because "$(on 2 node-agent backup status)"
}

one_command_brings_it_back() {
    local began said
    bed_kill 2 || return
    eventually "$generous" is_not_ready 2 || return
    refuses 'repeat the command with --yes' on 1 node-agent remove node2 </dev/null || return

    began=$SECONDS
    said=$(on 1 node-agent remove node2 --move-to node3 --yes 2>&1) || because "$said" || return
    has "$said" 'moved default/db' 'moved default/wal' 'to node3, from a copy that is' || return
    [[ $said != *lost* ]] || because "$said" || return
    eventually "$generous" has_rows_until "$copied" || because "$(kube get pods,pv,pvc -o wide)" || return
    echo "# the database has answered after $((SECONDS - began)) s" >&3
    [ $((SECONDS - began)) -le "${MOVE_SECONDS:-$generous}" ] || return

    runs_on node3 || return
    claims | diff "$checks/claims" -
}

removal_is_recorded() { grep 'is recorded' "$checks/said"; }

# The command is killed, and the heir's agent restarts, while the move is under way.
a_living_node_loses_no_row() {
    write_rows || return
    on 1 sh -c 'echo $$ >/run/remove.pid && exec node-agent remove node3 --yes' >"$checks/said" 2>&1 &
    eventually "$generous" removal_is_recorded || because "$(<"$checks/said")" || return
    # shellcheck disable=SC2016 # the node's shell expands it
    on 1 sh -c 'kill -9 $(cat /run/remove.pid)' || return
    on 1 initctl restart node-agent || return
    grep 'will move default/db .* to node1, with its last write' "$checks/said" || return

    eventually "$generous" runs_on node1 || because "$(on 1 node-agent status)" || return
    ! on 3 ps -o args | grep '^postgres' || because 'two nodes run the database' || return
    eventually "$generous" has_rows_until "$(last_committed)" || return
    claims | diff "$checks/claims" -
}

exec 3>&1
check moves-database-runs database_runs
step moves-a-running-database-is-copied a_running_database_is_copied
step moves-one-command-brings-it-back one_command_brings_it_back
step moves-a-living-node-loses-no-row a_living_node_loses_no_row
exec 3>&-
