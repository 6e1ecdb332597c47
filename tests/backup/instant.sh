#!/usr/bin/env bash
# Makes backups while pods write, and checks that each restores as after a power cut. A pod is a process with mount and
# IPC namespaces of its own. It needs root.
#
#   LAB_BIN=DIR tests/backup/instant.sh      ROUNDS is the number of backups of the databases, by default 1
# shellcheck disable=SC2119 # no scene gives `configure` a line
set -uo pipefail
# PostgreSQL is fetched before the test loses its network.
if [ "${1:-}" != inside ] && [ -z "${POSTGRESQL:-}" ]; then
    fetched=$(mktemp -d) && chmod go+x "$fetched" || exit
    trap 'rm -rf "$fetched"' EXIT
    micromamba create --yes --quiet --root-prefix "$fetched/mamba" --prefix "$fetched/postgresql" --override-channels \
        --channel conda-forge postgresql=17 || exit
    POSTGRESQL=$fetched/postgresql "$0"
    exit
fi
# shellcheck source=tests/backup/node.sh
. "$(dirname "${BASH_SOURCE[0]}")/node.sh"
watch_restic
mkdir -p pod/{0,1}
export PATH=$PATH:$POSTGRESQL/bin PGHOST=127.0.0.1 PGUSER=postgres PGDATABASE=postgres

lite=$storage/pvc-2_default_lite data=$storage/pvc-0_default_data wal=$storage/pvc-9_default_wal

# `pod DIRECTORY... -- COMMAND...` becomes COMMAND, which finds the directories at pod/0, pod/1 and so on.
pod() {
    # shellcheck disable=SC2016 # the inner shell expands these
    exec unshare --mount --ipc bash -ec 'for ((n = 0; ; n++)); do [ "$1" != -- ] || break; mount --bind "$1" pod/$n; shift; done
        exec "${@:2}"' - "$@"
}
nobody=(setpriv --reuid=65534 --regid=65534 --clear-groups)

# Moves units between accounts, all over the file. It prints the number of each transaction after the commit.
cat >lite.py <<'END'
import itertools, os, random, sqlite3, sys, time
db = sqlite3.connect(sys.argv[1])
db.executescript(f"""PRAGMA journal_mode = {sys.argv[2]}; PRAGMA wal_autocheckpoint = 200; CREATE TABLE log(number);
    CREATE TABLE account(balance, filler); CREATE INDEX filled ON account(filler)""")
db.executemany("INSERT INTO account VALUES (0, ?)", ([os.urandom(500)] for _ in range(5000)))
for number in itertools.count(1):
    for change in (1, -1):
        db.execute("UPDATE account SET balance = balance + ?, filler = randomblob(500) WHERE rowid = ?", (change, random.randint(1, 5000)))
    db.execute("INSERT INTO log VALUES (?)", [number])
    db.commit()
    print(number, flush=True)
    time.sleep(0.005)
END
# `start_lite MODE` starts a pod that writes to MODE.db with that journal mode.
start_lite() {
    mkdir -p "$lite" || return
    rm -f "$1.commits"
    pod "$lite" -- python3 lite.py "pod/0/$1.db" "$1" >"$1.commits" &
    within "$generous" test -s "$1.commits"
}
# `is_lite_sound FILE COMMITS` checks a restored database, which must have at least COMMITS transactions.
is_lite_sound() {
    local found
    found=$(sqlite3 "$1" "PRAGMA integrity_check; SELECT sum(balance) FROM account; SELECT count(*) >= $2 FROM log" 2>&1 | xargs)
    [ "$found" = 'ok 0 1' ] || because "$1 is damaged, or lacks commits: $found"
}
has_more_commits() { (($(wc -l <"$1.commits") > $2)); }

# `start_postgres DATA WAL PORT` sets $postgres to the server's pid.
start_postgres() {
    rm -f "$1/pg/postmaster.pid"
    pod "$1" "$2" -- "${nobody[@]}" postgres -D pod/0/pg -p "$3" -k '' -c shared_buffers=4MB -c max_wal_size=4MB \
        -c min_wal_size=2MB -c dynamic_shared_memory_type=sysv 2>"postgres-$3.log" &
    postgres=$!
    within "$generous" pg_isready -q -p "$3" || because "PostgreSQL does not start: $(tail -n 5 "postgres-$3.log")"
}
transactions() { psql -XqAt -c 'SELECT count(*) FROM pgbench_history'; }
# `is_postgres_sound DATA WAL COMMITS`. pgbench adds the same amount to an account and a branch, and logs it.
is_postgres_sound() (
    local found
    start_postgres "$1" "$2" 5433 || exit
    trap 'kill -QUIT $postgres; wait $postgres || true' EXIT
    pg_amcheck -p 5433 --install-missing --heapallindexed || exit
    found=$(psql -XqAt -p 5433 -c "SELECT count(*) >= $3, coalesce(sum(delta), 0) = ALL ((SELECT sum(abalance) FROM pgbench_accounts)
        UNION (SELECT sum(bbalance) FROM pgbench_branches)) FROM pgbench_history")
    [ "$found" = 't|t' ] || because "PostgreSQL lacks commits, or its balances differ: $found"
)

# `fetch DIRECTORY...` restores the last backups of these volumes below `fetched`.
fetch() {
    local volume
    rm -rf fetched
    for volume; do
        plain restore -q "latest:$storage" --path "$volume" --target fetched || return
    done
    chmod go+x fetched
}

# The log's small size makes PostgreSQL recycle it every few seconds. The volumes of the other pods lie between its two.
databases() {
    local round commits rollback_commits wal_commits volume writers=() restorer=node-agent
    put "$photos" photo || return
    install -d -o 65534 -g 65534 "$data" "$wal" || return
    (pod "$data" "$wal" -- "${nobody[@]}" initdb -D pod/0/pg -X "$work/pod/1/wal" -U postgres --no-locale --auth=trust \
        --wal-segsize=1 --no-sync) || return
    start_postgres "$data" "$wal" 5432 || return
    pgbench -i -q || return
    pgbench --no-vacuum --rate=100 --time=9999 &
    writers+=($!)
    start_lite delete || return
    writers+=($!)
    start_lite wal || return
    writers+=($!)
    configure || return

    for round in $(seq "${ROUNDS:-1}"); do
        commits=$(transactions) rollback_commits=$(wc -l <delete.commits) wal_commits=$(wc -l <wal.commits)
        succeeds || return
        fetch "$lite" "$data" "$wal" || return
        is_lite_sound "fetched/${lite##*/}/delete.db" "$rollback_commits" || return
        is_lite_sound "fetched/${lite##*/}/wal.db" "$wal_commits" || return
        is_postgres_sound "fetched/${data##*/}" "fetched/${wal##*/}" "$commits" || return
        (($(transactions) > commits)) || because "PostgreSQL has not written in round $round" || return
    done
    [ -z "$(find "$root" -name .backing-up)" ] || because 'the copies stay' || return

    end_jobs "${writers[@]}" || return
    kill -QUIT "$postgres" || return
    wait "$postgres" || true
    [ -z "${RELEASES:-}" ] || restorer=$RELEASES/0.4.1/node-agent
    for volume in lite data wal; do
        says 'from the complete backup' "$restorer" --root "$root" restore --volume default/$volume || return
    done
    is_lite_sound "$lite/wal.db" "$wal_commits" || return
    is_postgres_sound "$data" "$wal" "$commits"
}

# The quiet file is larger than the free space. The others cover what a copy must keep of an entry.
keeps_all_else() {
    local fresh=$lite/album/fresh
    computer small 100m || return
    mkdir -p "$lite/album/old" || return
    head -c 60M /dev/urandom >"$lite/film" || return
    ln -s film "$lite/link" || return
    echo old | tee "$lite/album/old/photo" >"$lite/album/photo" || return
    configure || return
    succeeds || return
    within "$generous" is_quiet "$lite/album/photo" || return

    start_lite delete || return
    install -d -o 7 -g 8 -m 2750 "$fresh" || return
    install -o 7 -g 8 -m 4711 "$lite/album/photo" "$fresh/a b" || return
    ln "$fresh/a b" "$fresh/twin" || return
    ln -s /etc "$fresh/out" || return
    mkfifo "$fresh/pipe" || return
    truncate -s 200M "$fresh/sparse" || return
    echo end >>"$fresh/sparse" || return
    succeeds || return

    rm -rf fetched || return
    plain restore -q --sparse "latest:$lite" --path "$lite" --target fetched || return
    diff <(describe "$lite/album") <(describe fetched/album) || return
    cmp "$lite/film" fetched/link || return
    [ fetched/album/fresh/twin -ef 'fetched/album/fresh/a b' ] || return
    is_lite_sound fetched/delete.db 1
}
is_quiet() { (($(date +%s) - $(stat -c %Z "$1") > 4)); }

# A file that was too quiet to be copied changes after the pause, together with one that was copied.
quiet_file_changes() {
    computer small 100m || return
    mkdir -p "$lite" || return
    head -c 60M /dev/zero >"$lite/film" || return
    echo old >"$lite/quiet" || return
    configure || return
    within "$generous" is_quiet "$lite/quiet" || return
    start_lite delete || return
    echo old >"$lite/fresh" || return

    # The script removes itself, so it runs before the first `restic backup` only.
    echo "echo new | nsenter -t $$ -m tee $lite/fresh $lite/quiet >/dev/null; rm \$0" >before-backup || return
    succeeds || return
    has_kinds _lite complete || return
    fetch "$lite" || return
    [ "$(cat fetched/*/{fresh,quiet} | xargs)" = 'new new' ]
}

# The second write to a page that is mapped leaves the timestamps as they are.
mapped_file() {
    local digit
    put "$lite" 1 || return
    mkfifo orders || return
    pod "$lite" -- python3 -c 'import mmap, os
page = mmap.mmap(os.open("pod/0/file", os.O_RDWR), 0)
orders = os.open("orders", os.O_RDWR)
while True: page[:1] = os.read(orders, 2)[:1]' &
    configure || return
    for digit in 2 3; do
        echo $digit >orders || return
        within "$generous" has_contents "$lite" $digit || return
        succeeds || return
        fetch "$lite" || return
        has_contents "fetched/${lite##*/}" $digit || return
    done
}

# `signal_in_the_pause SIGNAL` starts a backup, and signals it as soon as it has stopped the pod. Only shell builtins are
# fast enough for that. It sets $backup to the pid.
signal_in_the_pause() {
    local writer state
    start_lite delete || return
    writer=$!
    head -c 100M /dev/zero >"$lite/large" || return
    pod "$lite" -- sh -c 'while sleep 0.05; do echo >>pod/0/large; done' &
    configure || return

    node-agent --root "$root" backup now &
    backup=$!
    until read -r _ _ state _ <"/proc/$writer/stat" && [ "$state" = t ]; do
        [ -e "/proc/$backup" ] || because 'the pod was never paused' || return
    done
    kill -s "$1" "$backup"
}

# Only the kernel can continue the backup, which then releases the pod.
stopped_in_the_pause() {
    local backup commits
    signal_in_the_pause STOP || return
    commits=$(wc -l <delete.commits)
    if ! within "$generous" has_more_commits delete "$commits"; then
        kill -KILL "$backup"
        because 'the pod stays paused' || return
    fi
    wait "$backup"
}

killed_in_the_pause() {
    local backup commits
    signal_in_the_pause KILL || return
    wait "$backup" || true

    commits=$(wc -l <delete.commits)
    within "$generous" has_more_commits delete "$commits" || because 'the pod stays paused' || return
    [ -d "$storage/.backing-up" ] || because 'the run has left no copies' || return
    succeeds || return
    [ ! -e "$storage/.backing-up" ]
}

# The database is larger than the free space.
no_room() {
    mount_disk "$storage" 10m || return
    start_lite delete || return
    configure || return
    agent backup now || return
    has_kinds _lite live || return
    says 'files in default/lite changed during the backup, and no copy of one instant could be made (its disk has no room' findings || return
    [ ! -e "$storage/.backing-up" ]
}

# `slow_backup INJECTION` makes a backup in which strace delays the copies of one changing file. The pod prints the time
# of each write to `writes`.
slow_backup() {
    put "$lite" 1 || return
    # shellcheck disable=SC2016 # the pod's shell expands it
    pod "$lite" -- bash -c 'while sleep 0.05; do echo >>pod/0/file; echo "$EPOCHREALTIME"; done' >writes &
    configure || return
    strace -f -b execve -o calls -e trace=copy_file_range,ptrace -e "inject=copy_file_range:$1" node-agent --root "$root" backup now || return
    has_kinds _lite live || return
    says 'its app would have to pause for more than 10 s' findings
}

begins_no_long_pause() {
    slow_backup delay_enter=9s || return
    ! grep PTRACE_SEIZE calls
}

# The first copy and the rehearsal are fast, and the third hangs.
ends_a_long_pause() {
    local longest
    slow_backup delay_enter=20s:when=3 || return
    longest=$(awk 'NR > 1 && $1 - last > most { most = $1 - last } { last = $1 } END { print int(most) }' writes)
    ((longest >= 9 && longest <= 11)) || because "the pod has paused for $longest s"
}

# Three volumes get a new snapshot in each run, and so does each one that has changed.
many_volumes() {
    local number restorer=node-agent
    for number in {1..8}; do put "$storage/pvc-${number}_default_v$number" first || return; done
    configure || return
    succeeds || return
    put "$storage/pvc-8_default_v8" second || return
    rm starts || return
    succeeds || return
    [ "$(grep -cx backup starts)" = 5 ] || because "restic was started for: $(xargs <starts)" || return
    has_kinds _v5 complete || return
    succeeds || return
    has_kinds _v5 'complete complete' || return
    says 'unchanged until' agent restore --volume default/v7 || return

    [ -z "${RELEASES:-}" ] || restorer=$RELEASES/0.4.1/node-agent
    computer new || return
    replace_node || return
    "$restorer" --root "$root" restore n1 --yes </dev/null || return
    "$restorer" --root "$root" init || return
    "$restorer" --root "$root" backup scheduled || return
    [ "$(cat "$storage"/pvc-*/file | xargs)" = 'first first first first first first first second' ]
}

# The other computer expires the snapshots from before the copy.
volumes_of_a_copied_disk() {
    local number
    for number in {1..5}; do put "$storage/pvc-${number}_default_v$number" first || return; done
    configure || return
    succeeds || return
    cp -a "$root/var/lib/cluster-os" state || return
    succeeds || return

    cp -a state/. "$root/var/lib/cluster-os" || return
    rm starts || return
    says 'a copy of this node' agent backup now || return
    [ "$(grep -cx backup starts)" = 6 ] || because "restic was started for: $(xargs <starts)"
}

# A date on which a volume got no snapshot has the one before, also after the retention and on another node.
unchanged_nights() {
    local number ago volume date
    date=$(date -u -d '30 days ago' +%F)
    for number in {1..5}; do put "$storage/pvc-${number}_default_v$number" first || return; done
    configure || return
    for ago in 40 30; do
        clock "$ago days ago" || return
        succeeds || return
    done
    volume=$(agent backup list --json | jq -r '.backups[].path' | sort | uniq -u | grep -m 1 pvc-) || return
    put "$volume" second || return
    clock '20 days ago' || return
    succeeds || return

    agent restore --volume "default/${volume##*_}" --at "$date" || return
    has_contents "$volume" first || return
    computer other || return
    node=n2 configure || return
    agent restore --volume "default/${volume##*_}" --from n1 --at "$date" || return
    has_contents "$volume" first || return
    restore_onto new --at "$date" || return
    [ "$(cat "$storage"/pvc-*/file | uniq -c | xargs)" = '5 first' ]
}

scenes databases keeps_all_else quiet_file_changes mapped_file killed_in_the_pause stopped_in_the_pause no_room \
    begins_no_long_pause ends_a_long_pause many_volumes volumes_of_a_copied_disk unchanged_nights
summary
