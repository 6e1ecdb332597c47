# PostgreSQL from conda-forge goes through seven reboots and three upgrades of node2, while a client writes. It never needs
# its crash recovery, and keeps each committed row. In one reboot and one upgrade it needs 50 s to stop, because it waits
# for an open transaction.
# shellcheck shell=bash disable=SC2154

# shellcheck source=tests/kubernetes/machines.sh
. "$bed_sources/machines.sh"
# shellcheck source=tests/kubernetes/postgresql.sh
. "$bed_sources/postgresql.sh"

volume=$LAB_STATE/node2/rancher/lib/database
committed=$checks/committed

# Clients use the socket in the volume.
sql_on_socket() { "$postgresql/bin/psql" -XqAt -v ON_ERROR_STOP=1 -h "$volume" -U postgres "$@"; }

database_runs() {
    openssl genpkey -algorithm ed25519 -out "$signing_key" || return
    become_machine 2 || return
    fetch_postgresql || return
    lay_postgresql 2 || return
    install -d -o 999 "$volume" || return
    rm -f "$LAB_STATE/node2/etc/units.d/bed.toml" || return
    on 2 initctl reload || return
    postgresql_up 'hostPath: {path: /var/lib/rancher/database}' || return
    eventually "$generous" sql_on_socket -c 'create table rows (id serial primary key)' ||
        because "$(cat "$volume/log" || true; kube describe pod postgresql-0)"
}

insert='insert into rows default values returning id'

# Inserts rows and records their ids, until the shell that started it has ended.
write_rows() {
    while [ -e "/proc/$$" ]; do
        sql_on_socket -c "$insert" 2>/dev/null || true
        sleep 0.2
    done >>"$committed"
}

# `database_log_has COUNT TEXT` succeeds if PostgreSQL has logged TEXT that often.
database_log_has() { [ "$(grep -c "$2" "$volume/log")" = "$1" ]; }

# `slow_transaction ROUND` commits a row 50 s after PostgreSQL has got the SIGTERM of that round.
slow_transaction() {
    {
        echo "begin; $insert;"
        within "$very_generous" database_log_has "$1" 'received smart shutdown request' &&
            sleep 50 &&
            echo 'commit;'
    } | sql_on_socket >"$checks/slow" && cat "$checks/slow" >>"$committed"
}

has_more_rows() { [ "$(wc -l <"$committed")" -gt "$1" ]; }

reboot_node2() { on 2 initctl reboot; }
upgrade_node2() {
    release 3 "$1" true || return
    on 3 node-agent upgrade --all "/$1.upgrade" || return
    last_boots_are 2 "$1"
}

# `round NUMBER quick|slow COMMAND...` runs COMMAND, which reboots node2, and checks that PostgreSQL was shut down and
# has lost no row. In a slow round, an open transaction delays the shutdown.
round() {
    local client='' command lost
    # PostgreSQL has started once before the first round.
    local starts=$(($1 + 1))
    if [ "$2" = slow ]; then
        rm -f "$checks/slow"
        slow_transaction "$1" &
        client=$!
        within "$generous" test -s "$checks/slow" || because "the transaction has not begun" || return
    fi

    "${@:3}" &
    command=$!
    eventually "$generous" powered database_log_has "$starts" 'ready to accept connections'
    eventually "$generous" has_exited "$command" || kill "$command"
    wait "$command" || because "$3 has failed" || return

    database_log_has "$starts" 'cluster state: *shut down$' &&
        database_log_has 0 'automatic recovery' ||
        because "PostgreSQL was not shut down, or is not back: $(tail -n 12 "$volume/log")" || return
    if [ -n "$client" ]; then
        wait "$client" || because "the open transaction was not committed" || return
    fi

    within "$generous" has_more_rows $(($(wc -l <"$committed") + 3)) || because "the client writes no more" || return
    sort "$committed" >"$checks/expected" || return
    lost=$(sql_on_socket -c 'select id from rows' | sort | comm -13 - "$checks/expected") || return
    [ -z "$lost" ] || because "committed rows are lost: $lost" || return
    within "$generous" unit_is 2 k3s-node 'done'
}

no_pod_was_killed() {
    on 2 node-agent status --json | jq -e '.self and all(.findings[]?; .kind != "pod_stop")' &&
        kube delete statefulset postgresql --cascade=foreground
}

check postgresql-runs database_runs
[ "$failed" = 0 ] || return
write_rows &
writer=$!

number=0
for planned_round in 'slow reboot' 'quick reboot' 'slow upgrade 2' 'quick reboot' 'quick reboot' 'quick upgrade 3' \
    'quick reboot' 'quick reboot' 'quick upgrade 4' 'quick reboot'; do
    read -r pace action version <<<"$planned_round"
    number=$((number + 1))
    step "postgresql-$number-$pace-$action" round "$number" "$pace" "${action}_node2" "$version"
done

kill "$writer"
step postgresql-was-never-killed no_pod_was_killed
