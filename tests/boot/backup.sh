#!/usr/bin/env bash
# Makes backups of a machine in QEMU while SQLite writes, and checks each restored database on the host.
#
#   tests/boot/backup.sh            LAB_BIN names prebuilt programs; ROUNDS is the number of backups, by default 10
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/boot/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
export APPLIANCE_FIRMWARE=${APPLIANCE_FIRMWARE:-bios} APPLIANCE_MEMORY=${APPLIANCE_MEMORY:-1024} APPLIANCE_WAIT=900
# shellcheck disable=SC2031 # only the installation of packages has another PATH
PATH=$("$repo/tests/backup/programs.sh"):$PATH || exit

volume=/var/lib/rancher/k3s/storage/pvc-1_default_db
settings=$'  bootstrap: true\nbackup: {to: "rest:http://10.99.0.254:8000", password: a-password}'

plain() { RESTIC_PASSWORD=a-password restic --no-cache --no-lock --repo "$run/server/node1" "$@"; }
state() { inside cat /var/lib/cluster-os/backup.json | jq -er "$1"; }
last_kind() { plain snapshots --json --path $volume | jq -r 'map(select(.tags[1])) | last | .tags[1]'; }
has_no_snapshot() { ! inside sh -c 'dmsetup table; losetup -a' | grep -e snapshot -e loop; }

# `boots` powers the machine on. Its router serves the backups, and the host's sqlite3.
boots() {
    APPLIANCE_CONFIG=$settings power_on || return
    as_router restic-rest-server --no-auth --path "$run/server" >>"$run/server.log" 2>&1 &
    servers=($!)
    as_router python3 -m http.server --directory "$run/files" 8001 >>"$run/server.log" 2>&1 &
    servers+=($!)
    within 600 has_started 1 && within 300 inside node-agent status --check
}
cuts() { kill "${servers[@]}" && power_off; }

prepare() {
    mkdir -p "$run"/{files,server,parts/sqlite,"parts$volume"} || return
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
    tar -C "$run/parts" -cf "$run/files/parts.tar" --transform 's,^sqlite,data/sqlite,' sqlite "${volume#/}"
}
writes() { inside sh -c "setsid sh /data/sqlite/write $volume/db >/run/writer 2>&1 &"; }

begins_by_itself() {
    boots && inside grep -q ' /var .* /dev/vda3 ' /proc/self/mountinfo || return
    inside sh -c 'wget -qO- http://10.99.0.254:8001/parts.tar | tar -xC /' && writes || return
    within 900 state .checked || because "$(inside node-agent backup status)" || return
    [ "$(last_kind)" != null ] || inside node-agent backup now || return
    [ "$(last_kind)" = live ] && has "$(inside node-agent status)" 'default/db changed during the backup' 'reboot once' &&
        inside node-agent status --check
}

maps_after_a_reboot() {
    inside node-agent info >"$run/before" && inside reboot && within 600 has_started 2 || return
    within 300 inside node-agent status --check && same_node && inside grep ' /var .* /dev/dm-0 ' /proc/self/mountinfo && writes
}

# `is_sound` restores the last backup with plain restic. It must have more transactions than the one before.
is_sound() {
    local found rows
    [ "$(last_kind)" = complete ] || because "the copy is $(last_kind): $(inside node-agent backup status)" || return
    rm -rf "$run/restored" && plain restore "latest:$volume" --path $volume --tag complete --target "$run/restored" || return
    found=$(sqlite3 "$run/restored/db" 'PRAGMA integrity_check; SELECT sum(balance) FROM account')
    [ "$found" = $'ok\n0' ] || because "the database is damaged: $found" || return
    rows=$(sqlite3 "$run/restored/db" 'SELECT count(*) FROM log') && ((rows > ${last_rows:-0})) && last_rows=$rows
}
saves_a_running_database() { inside node-agent backup now 2>&1 && is_sound && has_no_snapshot; }

# The store has a sixteenth of the memory.
overflows() {
    inside sh -c "node-agent backup now >/run/said 2>&1 &
        until dmsetup table clusteros-data | grep -q origin; do sleep 0.2; done
        dd if=/dev/zero of=/var/large bs=1M count=$((APPLIANCE_MEMORY / 16 + 20)) conv=fsync && rm /var/large && wait" || return
    has "$(inside node-agent status)" 'more was written meanwhile' && has_no_snapshot && inside node-agent status --check
}

survives_a_power_cut() {
    inside sh -c 'node-agent backup now >/run/said 2>&1 & until dmsetup table clusteros-data | grep -q origin; do sleep 0.2; done' &&
        cuts && has_whole_data "$run/disks/node1.img" && boots && same_node || return
    status_has 'it was interrupted' || because "the status does not say so" || return
    writes && saves_a_running_database && ! status_has 'backup'
}

restores() {
    inside sh -c "kill \$(pidof ld-linux-x86-64.so.2); rm $volume/db*"
    has "$(inside node-agent restore --volume default/db)" 'from the complete backup' &&
        [ "$(inside md5sum $volume/db | cut -c -32)" = "$(plain dump latest --path $volume --tag complete $volume/db | md5sum | cut -c -32)" ]
}

check disk first
check parts prepare
[ "$failed" != 0 ] || check begins-by-itself begins_by_itself
[ "$failed" != 0 ] || check maps-after-a-reboot maps_after_a_reboot
for round in $(seq "${ROUNDS:-10}"); do
    [ "$failed" != 0 ] || check "saves-a-running-database-$round" saves_a_running_database
done
[ "$failed" != 0 ] || check survives-a-power-cut survives_a_power_cut
[ "$failed" != 0 ] || check overflows overflows
[ "$failed" != 0 ] || check restores restores
summary
