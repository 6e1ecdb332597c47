#!/usr/bin/env bash
# Makes backups of a machine in QEMU while SQLite and PostgreSQL write, and checks each restored database on the host.
# PostgreSQL's data is on a further disk, and its log in a volume on /var. Then it restores the machine on new disks, with a
# power cut.
#
#   tests/machine/backup.sh            LAB_BIN names prebuilt programs; ROUNDS is the number of backups, by default 20
#   tests/machine/backup.sh pause      only checks how long a backup pauses a writer, which needs an idle host
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
export APPLIANCE_FIRMWARE=${APPLIANCE_FIRMWARE:-bios} APPLIANCE_MEMORY=${APPLIANCE_MEMORY:-1024}
# shellcheck disable=SC2031 # only the installation of packages has another PATH
PATH=$("$repo/tests/backup/programs.sh"):$PATH || exit

volume=/var/lib/rancher/k3s/storage/pvc-1_default_db
postgres_volume=/var/lib/rancher/k3s/storage/pvc-2_default_postgres
wal_volume=/var/lib/rancher/k3s/storage/pvc-0_default_wal
postgresql=$run/parts/var/lib/postgresql
settings=$'  bootstrap: true\nbackup: {to: "rest:http://10.99.0.254:8000", password: a-password}\n'"disks: {$postgres_volume: {label: postgres}}"

# `host_restic ARGUMENT...` runs the host's restic on the machine's repository.
host_restic() { RESTIC_PASSWORD=a-password restic --no-cache --no-lock --repo "$run/server/node1" "$@"; }
# `backup_state FILTER` applies a jq filter to the machine's backup.json, and fails if the result is null or false.
backup_state() { inside cat /var/lib/cluster-os/backup.json | jq -er "$1"; }
# `last_snapshot_kind [PATH]` prints the tag without `=` of the last snapshot, such as `complete`.
last_snapshot_kind() {
    host_restic snapshots --json --path "${1:-$volume}" | jq -r 'last | .tags[] | select(test("=") | not)'
}
has_no_snapshot() { ! inside sh -c 'dmsetup table; losetup -a' | grep -e snapshot -e loop; }

# `boots` powers the machine on. Its router serves the backups, and the host's sqlite3.
boots() {
    [ -e "$run/disks/node1.second" ] || {
        mkdir -p "$run/disks" &&
            mke2fs -q -t ext4 -L postgres "$run/disks/node1.second" 400M
    } || return
    APPLIANCE_CONFIG=$settings power_on || return
    within "$generous" has_started 1 || return
    as_router restic-rest-server --no-auth --path "$run/server" >>"$run/server.log" 2>&1 &
    servers=($!)
    as_router python3 -m http.server --directory "$run/files" 8001 >>"$run/server.log" 2>&1 &
    servers+=($!)
    within "$generous" inside wget -qO /dev/null http://10.99.0.254:8001/ || return
    within "$generous" inside node-agent status --check
}
# Stops the servers of `boots`, and cuts the power.
cut_power_and_servers() { kill "${servers[@]}" && power_off; }

as_nobody() { setpriv --reuid=65534 --regid=65534 --clear-groups "$@"; }
# `on_postgres DIR COMMAND...` runs COMMAND while the host's PostgreSQL serves the data in DIR.
on_postgres() (
    export PATH=$postgresql/bin:$PATH PGHOST=$1 PGUSER=postgres
    cd "$1" &&
        rm -f postmaster.pid &&
        as_nobody pg_ctl start -s -D "$1" -o "-k $1" -l "$1/log" || exit
    trap 'as_nobody pg_ctl stop -s -D "$PGHOST"' EXIT
    "${@:2}"
)

prepare_postgres() {
    local data=$run/parts$postgres_volume
    micromamba create --yes --quiet --always-copy --root-prefix "$run/mamba" --prefix "$postgresql" --override-channels \
        --channel conda-forge postgresql=17 || return
    rm -r "${postgresql:?}/include" "$run/mamba" || return
    chmod go+x "$run" || return
    install -d -o 65534 -g 65534 -m 700 "$data" "$run/parts$wal_volume" || return
    (cd "$data" && as_nobody "$postgresql/bin/initdb" -D "$data" -X "$run/parts$wal_volume/wal" -U postgres --no-locale --auth=trust \
        --wal-segsize=1 -c listen_addresses= -c checkpoint_timeout=30s -c shared_buffers=16MB -c dynamic_shared_memory_type=sysv) || return
    on_postgres "$data" pgbench -i -q || return
    ln -sfn $wal_volume/wal "$data/pg_wal" || return

    # The programs have their prefix compiled in. The image has only those parts of the C library that it needs itself.
    mkdir "$postgresql/host" || return
    ldd "$postgresql"/bin/{postgres,pgbench,psql} | grep -oE '[[:space:]]/(usr/)?lib[^ ]*' | sort -u |
        xargs cp -L -t "$postgresql/host" || return
    cat >"$postgresql/write" <<END
export PGHOST=/tmp PGUSER=postgres
mkdir -p ${postgresql%/*} &&
    ln -sfn /var/lib/postgresql $postgresql &&
    cd /var/lib/postgresql
load="\$(echo host/ld-linux-*) --library-path \$PWD/host"
rm -f $postgres_volume/postmaster.pid
chmod go+x /var/lib/rancher /var/lib/rancher/k3s /var/lib/rancher/k3s/storage
nsenter -S 65534 -G 65534 \$load bin/postgres -D $postgres_volume -k /tmp &
until \$load bin/pg_isready -q; do sleep 1; done
exec \$load bin/pgbench --no-vacuum --rate=2 --time=99999 --progress=10
END
}

prepare() {
    mkdir -p "$run"/{files,server,parts/sqlite,"parts$volume"} || return
    prepare_postgres || return
    # shellcheck disable=SC2046 # the list is split into paths
    cp -L "$(command -v sqlite3)" $(ldd "$(command -v sqlite3)" | grep -o '/[^ ]*') "$run/parts/sqlite" || return
    sqlite3 "$run/parts$volume/db" "PRAGMA journal_mode = WAL; CREATE TABLE log(time); CREATE TABLE account(balance, filler);
        INSERT INTO account SELECT 0, randomblob(500) FROM generate_series(1, 10000); CREATE INDEX filled ON account(filler)" || return

    # Each transaction moves one unit between two accounts, and changes pages all over the file.
    cat >"$run/parts/sqlite/write" <<'END'
cd /data/sqlite
change() { echo "UPDATE account SET balance = balance $1, filler = randomblob(500) WHERE rowid = $((RANDOM % 10000 + 1));"; }
{
    echo 'PRAGMA wal_autocheckpoint = 20;'
    while sleep 0.5; do echo "BEGIN; $(change +1) $(change -1) INSERT INTO log VALUES (julianday()); COMMIT;"; done
} | ./ld-linux-* --library-path . ./sqlite3 "$1"
END
    tar -C "$run/parts" -cf "$run/files/parts.tar" --transform 's,^sqlite,data/sqlite,' sqlite "${volume#/}" "${postgres_volume#/}" \
        "${wal_volume#/}" var/lib/postgresql
}
start_writers() {
    inside sh -c "setsid sh /data/sqlite/write $volume/db >/run/writer 2>&1 &
        setsid sh /var/lib/postgresql/write >/run/postgres 2>&1 &" || return
    within "$generous" inside grep -q progress: /run/postgres || because "$(inside tail /run/postgres)"
}

# The machine has the settings from its first boot, and needs no other.
begins_by_itself() {
    boots || return
    is_mapped || return
    inside node-agent info >"$run/before" || return
    inside sh -c 'wget -qO- http://10.99.0.254:8001/parts.tar | tar -xC /' || return
    start_writers || return
    # The waits of 900 s end before a failed backup or restore is tried again.
    within 900 backup_state .checked || because "$(inside node-agent backup status)" || return
    has "$(inside initctl logs node-backup)" 'made the repository' || return
    inside node-agent status --check
}
# Succeeds if /var and PostgreSQL's volume are both mounted through the device mapper.
is_mapped() {
    inside grep ' /var .* /dev/dm-0 ' /proc/self/mountinfo &&
        inside grep " $postgres_volume .* /dev/dm-1 " /proc/self/mountinfo
}

# The mapping must not outlast the mount, or the owner could not check or unplug the disk.
releases_the_further_disk() {
    inside sh -c "initctl stop data-disks --wait && umount $postgres_volume" || return
    within "$generous" inside e2fsck -fn /dev/vdb || return
    inside test ! -e /sys/block/dm-1 || return
    inside initctl start data-disks || return
    within "$generous" inside grep " $postgres_volume .* /dev/dm-1 " /proc/self/mountinfo
}

sqlite_commits() { inside sh -c "cd /data/sqlite && ./ld-linux-* --library-path . ./sqlite3 $volume/db 'SELECT count(*) FROM log'"; }
postgres_commits() {
    inside sh -c "cd /var/lib/postgresql && host/ld-linux-* --library-path \$PWD/host bin/psql -XqAt -h /tmp -U postgres \
        -c 'SELECT count(*) FROM pgbench_history'"
}

# `is_sound COMMITS` restores the last backup with plain restic. The database must be intact, and have at least COMMITS
# transactions, and more than in the backup before.
is_sound() {
    local found rows
    [ "$(last_snapshot_kind)" = complete ] ||
        because "the copy is $(last_snapshot_kind): $(inside node-agent backup status)" || return
    rm -rf "$run/restored" || return
    host_restic restore "latest:$volume" --path $volume --tag complete --target "$run/restored" || return
    found=$(sqlite3 "$run/restored/db" 'PRAGMA integrity_check; SELECT sum(balance) FROM account')
    [ "$found" = $'ok\n0' ] || because "the database is damaged: $found" || return
    rows=$(sqlite3 "$run/restored/db" 'SELECT count(*) FROM log') || return
    ((rows >= $1 && rows > ${last_rows:-0})) || return
    last_rows=$rows
}

# pgbench adds the same amount to an account, a teller and a branch, and logs it.
postgres_transactions() {
    pg_amcheck --install-missing --heapallindexed postgres && psql -XqAt -c 'SELECT count(*) FROM pgbench_history HAVING sum(delta) = ALL (
        (SELECT sum(abalance) FROM pgbench_accounts) UNION (SELECT sum(tbalance) FROM pgbench_tellers)
        UNION (SELECT sum(bbalance) FROM pgbench_branches))'
}
is_postgres_sound() {
    local count
    [ "$(last_snapshot_kind $postgres_volume)" = complete ] ||
        because "the copy of PostgreSQL is not complete" || return
    rm -rf "$run/postgres" || return
    host_restic restore "latest:${postgres_volume%/*}" --path $postgres_volume --tag complete --target "$run/postgres" || return
    host_restic restore "latest:${wal_volume%/*}" --path $wal_volume --tag complete --target "$run/postgres" || return
    ln -sfn "$run/postgres/${wal_volume##*/}/wal" "$run/postgres/${postgres_volume##*/}/pg_wal" || return
    chmod go+x "$run/postgres" || return
    count=$(on_postgres "$run/postgres/${postgres_volume##*/}" postgres_transactions) || return
    ((count >= $1 && count > ${last_count:-0})) || because "its balances differ, or it lacks transactions: '$count'" || return
    last_count=$count
}

saves_a_running_database() {
    local in_sqlite in_postgres
    in_sqlite=$(sqlite_commits) && in_postgres=$(postgres_commits) || return
    inside node-agent backup now 2>&1 || return
    is_sound "$in_sqlite" || return
    is_postgres_sound "$in_postgres" || return
    has_no_snapshot
}

# `pauses_briefly ROWS` checks the longest pause of SQLite's writer, which commits twice a second. The first ROWS rows
# do not count, because they were written during the first upload.
pauses_briefly() {
    local pause
    pause=$(sqlite3 "$run/restored/db" "SELECT round(max(next.time - log.time) * 86400 - 0.5, 2) FROM log
        JOIN log AS next ON next.rowid = log.rowid + 1 WHERE log.rowid > $1")
    echo "$pause" >"$run/pause"
    awk "BEGIN { exit !($pause <= 2) }" || because "the writer has paused for $pause s"
}

# The snapshot's store is a sixteenth of the memory. A backup retries with a second snapshot, so the loop overflows each
# snapshot that it sees. The backup then pauses the databases, and copies their files aside.
overflows() {
    local in_sqlite in_postgres
    in_sqlite=$(sqlite_commits) && in_postgres=$(postgres_commits) || return
    inside sh -c "node-agent backup now >/run/said 2>&1 &
        while kill -0 \$!; do
            dmsetup table clusteros-data | grep -q origin && dmsetup status clusteros-snapshot | grep -q / || { sleep 0.5; continue; }
            dd if=/dev/zero of=/var/large bs=1M count=$((APPLIANCE_MEMORY / 16 + 20)) conv=fsync && rm /var/large
        done" || return
    has "$(inside cat /run/said)" 'more was written meanwhile' || return
    is_sound "$in_sqlite" || return
    is_postgres_sound "$in_postgres" || return
    has_no_snapshot || return
    inside node-agent status --check
}

survives_a_power_cut() {
    inside sh -c 'node-agent backup now >/run/said 2>&1 & until dmsetup table clusteros-data | grep -q origin; do sleep 0.2; done' || return
    cut_power_and_servers || return
    has_whole_data "$run/disks/node1.img" || return
    boots || return
    same_node || return
    is_mapped || return
    status_has 'it was interrupted' || because "the status does not say so" || return
    start_writers || return
    saves_a_running_database || return
    ! status_has 'backup'
}

stop_writers() { inside sh -c 'killall ld-linux-x86-64.so.2; while pidof ld-linux-x86-64.so.2; do sleep 1; done'; }

restores() {
    stop_writers || return
    inside sh -c "rm $volume/db*" || return
    has "$(inside node-agent restore --volume default/db)" 'from the complete backup' || return
    [ "$(inside md5sum $volume/db | cut -c -32)" = "$(host_restic dump latest --path $volume --tag complete $volume/db | md5sum | cut -c -32)" ]
}

# Both directories are mount points, so the restore cannot rename them.
restores_mounted_directories() {
    stop_writers || return
    inside sh -c "rm $postgres_volume/PG_VERSION /data/sqlite/write" || return
    inside sh -c 'node-agent restore --volume default/postgres && node-agent restore --volume /var/kept' || return
    inside ls $postgres_volume/PG_VERSION /data/sqlite/write /root/.ssh/
}

is_restored() { [ "$(inside node-agent backup status --json | jq -r .restore.stage)" = 'done' ]; }
restores_the_machine() {
    local files="$volume/db $postgres_volume/global/pg_control /data/sqlite/write" sums key
    printf 'apiVersion: v1\n' >"$run/files/app.yaml" || return
    inside sh -c 'mkdir /tmp/c &&
        mount /dev/config /tmp/c &&
        mkdir -p /tmp/c/manifests &&
        wget -qO /tmp/c/manifests/app.yaml http://10.99.0.254:8001/app.yaml &&
        umount /tmp/c' || return
    inside node-agent backup now || return
    sums=$(inside sh -c "md5sum $files") || return
    key=$(<"$run/disks/cluster.key") || return
    cut_power_and_servers || return
    rm -r "$run/disks" || return

    boots || return
    has "$(inside node-agent restore node1 --yes)" 'default/db: ' 'this machine reboots' || return
    # Each power-on writes node.yaml anew, so the restored one is checked before the cut.
    within "$generous" has_started 2 || return
    within "$generous" inside true || return
    has "$(inside applianced config read node.yaml)" "$key" || return
    inside timeout 300 sh -c 'until node-agent backup status | grep "running .*restoring"; do sleep 0.1; done' || return
    cut_power_and_servers || return
    boots &&
        within 900 is_restored ||
        because "$(inside node-agent backup status)" || return
    [ "$(inside sh -c "md5sum $files")" = "$sums" ] || return
    inside applianced config read manifests/app.yaml || return
    is_mapped || return

    # Waits for the first backup after the restore. Its snapshot could otherwise become dm-1, once the next check has
    # released that mapping.
    within 900 backup_state .checked || return
    has_no_snapshot
}

check disk first
check parts prepare
step begins-by-itself begins_by_itself
for round in $(seq "${ROUNDS:-20}"); do
    step "saves-a-running-database-$round" saves_a_running_database
    # Keeps the number of rows after the first round.
    [ -n "${first_rows:-}" ] || first_rows=${last_rows:-}
done
if [ "${1:-}" = pause ]; then
    step pauses-briefly pauses_briefly "$first_rows"
    if [ -e "$run/pause" ]; then
        echo "# the longest pause was $(<"$run/pause") s"
    fi
    summary
    exit
fi
step survives-a-power-cut survives_a_power_cut
step overflows overflows
step restores restores
step restores-mounted-directories restores_mounted_directories
step restores-the-machine restores_the_machine
step releases-the-further-disk releases_the_further_disk
summary
