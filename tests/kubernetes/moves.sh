# A PostgreSQL that writes on two claims of node2, for the scenarios that move it. They need the functions of run.sh.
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

# `database_runs [NODES]`
database_runs() {
    local k
    restic=$("$repo/tests/backup/programs.sh") || return
    fetch_postgresql || return
    for k in $(seq "${1:-3}"); do
        lay_postgresql "$k" || return
        install_restic "$k" || return
        on "$k" initctl restart node-agent || return
    done
    claim_on_node2 db 1 || return
    claim_on_node2 wal 2 || return
    postgresql_up 'persistentVolumeClaim: {claimName: db}' 'persistentVolumeClaim: {claimName: wal}' || return
    eventually "$generous" sql_in_pod 'create table rows (id int primary key)' || return
    sql_in_pod "create table ballast as select (select string_agg(gen_random_uuid()::text, '') from generate_series(1, 27)
        where n > 0) from generate_series(1, ${MOVE_MB:-20} * 1000) n" || return
    claims >"$checks/claims"
}

removal_is_recorded() { grep 'is recorded' "$checks/said"; }
