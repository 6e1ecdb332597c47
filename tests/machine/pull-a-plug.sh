# The last section of the first guide, for three-pcs.sh. PostgreSQL writes on two claims of PC 2, which dies. The
# database moves to the holder of the copy, and when that is removed too, to the third PC.
# shellcheck shell=bash disable=SC2154

# shellcheck source=tests/kubernetes/claims.sh
. "$repo/tests/kubernetes/claims.sh"
# shellcheck source=tests/kubernetes/postgresql.sh
. "$repo/tests/kubernetes/postgresql.sh"

storage=/var/lib/rancher/k3s/storage
names=()

name_of() { echo "${names[$1]}"; }

# `sql_on K <STATEMENTS` uses the socket that the pod has in its volume.
sql_on() {
    on_pc "$1" "cd /var/lib/rancher/postgresql &&
        host/ld-linux-* --library-path \$PWD/host bin/psql -XqAt -v ON_ERROR_STOP=1 -h $storage/pvc-1_default_db -U postgres"
}
has_rows_until() { [ "$(sql_on "$1" <<<"select count(*) from rows where id <= $2")" = "$2" ]; }
runs_on() { [ "$(kube get pod postgresql-0 -o 'jsonpath={.spec.nodeName}')" = "${names[$1]}" ]; }

# `write_rows K` adds rows until the database stops, and notes each that it has committed.
write_rows() {
    # shellcheck disable=SC2034 # on_pc reads it; ssh would otherwise wait for a dead PC for ever
    local first ssh_options=(-o ServerAliveInterval=60)
    first=$(sql_on "$1" <<<'select coalesce(max(id), 0) + 1 from rows') || return
    seq "$first" $((first + 20000)) | sed 's/.*/insert into rows values (&) returning id; select pg_sleep(0.5);/' >"$run/inserts"
    rm -f "$run/committed"
    sql_on "$1" <"$run/inserts" >"$run/committed" 2>/dev/null &
    writer=$!
    within "$generous" test -s "$run/committed"
}
last_committed() { grep -x '[0-9]\+' "$run/committed" | tail -n 1; }

# `holder_of K` prints the name of the PC that has a copy of PC K.
holder_of() { on_pc "$1" node-agent backup status | sed -n 's/^copy  *on \([^,]*\), .* old$/\1/p' | grep .; }

copies_appear() {
    local k
    for k in 1 2 3; do
        names[k]=$(on_pc "$k" hostname) || return
        within "$generous" slowly holder_of "$k" || because "$(on_pc "$k" node-agent backup status)" || return
    done
    if [ "$(holder_of 2)" = "${names[1]}" ]; then holder=1 third=3; else holder=3 third=1; fi
}

database_runs() {
    local volume
    for volume in "$storage"/{pvc-1_default_db,pvc-2_default_wal}; do
        on_pc 2 "mkdir -p $volume && chown 999 $volume" || return
        claim_directory "${names[2]}" "$volume" || return
    done
    postgresql_up 'persistentVolumeClaim: {claimName: db}' 'persistentVolumeClaim: {claimName: wal}' || return
    within "$generous" slowly sql_on 2 <<<'' || because "$(kube describe pod postgresql-0)" || return
    sql_on 2 <<<'create table rows (id int primary key)' || return
    claims >"$run/claims"
}

is_missed() { on_pc "$holder" node-agent status | grep "${names[2]} is missing"; }
pull_the_plug_of_pc2() {
    pull_the_plug 2 || return
    end_jobs "$writer"
    within "$generous" slowly is_missed
}

a_pc_returns() {
    write_rows 2 || return
    pull_the_plug_of_pc2 || return
    has "$(on_pc "$holder" node-agent backup status)" "holds" "${names[2]}" || return
    switch_on 2 || return
    gets_to_show 2 'is healthy' || return
    within "$generous" slowly has_rows_until 2 "$(last_committed)" || because "$(kube describe pod postgresql-0)"
}

# `page_has K PATTERN` presses Enter on PC K, which answers with its page.
page_has() { printf '\r' >"$run/keys$1" && grep -aE "$2" "$run/screen$1"; }
screens_show_the_age() {
    within "$generous" slowly page_has 2 "^copy +on ${names[holder]}, [0-9].* old" || return
    within "$generous" slowly page_has "$holder" "^holds +the copy of ${names[2]} .*, [0-9].* old"
}

# The kernel logs each mount of a snapshot.
snapshots_of() { on_pc "$1" dmesg | awk '/EXT4-fs \(dm-[1-9]\): mounted/ { count++ } END { print count + 0 }'; }
# `is_read_from_a_snapshot K EARLIER` compares with an earlier result of `snapshots_of`.
is_read_from_a_snapshot() { (($(snapshots_of "$1") > $2)) || because "PC $1 has mounted no snapshot of its disk"; }

# The command spares the test the quarter of an hour until the next copy.
database_is_copied() {
    local snapshots
    write_rows 2 || return
    copied=$(last_committed)
    snapshots=$(snapshots_of 2) || return
    on_pc 2 node-agent backup now || return
    on_pc 2 node-agent backup list --json |
        jq -e '[.backups[] | select(.path | test("_default_")).kind][-2:] == ["complete", "complete"]' || return
    is_read_from_a_snapshot 2 "$snapshots" || return
    (($(last_committed) > copied)) || because 'the database has not written during the copy'
}

last_copy_is_guarded() {
    pull_the_plug_of_pc2 || return
    refuses "it holds the last copy of ${names[2]}" on_pc "$holder" node-agent reset --yes || return
    refuses "The last copy of the data of ${names[2]} is lost" on_pc "$holder" node-agent reset --force </dev/null
}

# `has_moved K ROW` waits until the database answers on PC K, with all rows until that one.
has_moved() {
    within "$generous" slowly has_rows_until "$1" "$2" || because "$(kube get pods,pv,pvc -o wide)" || return
    runs_on "$1" || return
    claims | diff "$run/claims" -
}

one_command_brings_it_back() {
    local said
    read_guide three-pcs 'Pull a plug' || return
    take 'node-agent remove NAME' || return
    nothing_remains || return
    typed=${typed/NAME/${names[2]}}
    refuses 'repeat the command with --yes' on_pc "$third" "$typed" </dev/null || return

    said=$(on_pc "$third" "$typed --yes" 2>&1) || because "$said" || return
    echo "$said"
    has "$said" 'moved default/db' 'moved default/wal' "to ${names[holder]}, from a copy that is" || return
    [[ $said != *lost* && $said != *live* ]] || because "$said" || return
    has_moved "$holder" "$copied"
}

a_living_pc_loses_no_row() {
    local said
    write_rows "$holder" || return
    said=$(on_pc "$third" node-agent remove "${names[holder]}" --yes 2>&1) || because "$said" || return
    echo "$said"
    has "$said" 'moved default/db' 'moved default/wal' "to ${names[third]}, with its last write" || return
    ! on_pc "$holder" pidof postgres || because 'two PCs run the database' || return
    has_moved "$third" "$(last_committed)" || return
    on_pc "$third" node-agent status --check
}
