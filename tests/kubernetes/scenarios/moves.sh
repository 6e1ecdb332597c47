# PostgreSQL writes on two claims of node2, and no backup is set up. node2 loses its power, and one command brings the
# database back on node3. Then node3 is removed while it writes. Run this scenario last: the nodes do not come back.
# MOVE_MB is the size of the database. With MOVE_SECONDS, it has to answer within that time of the first command.
# shellcheck shell=bash disable=SC2154

# shellcheck source=tests/kubernetes/moves.sh
. "$bed_sources/moves.sh"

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
