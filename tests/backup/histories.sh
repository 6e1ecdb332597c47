#!/usr/bin/env bash
# Plays random histories of backups and restores with histories.py and damaged_histories.py. It needs root.
# BACKUP_SEED is the first seed, HISTORIES their number, and EVENTS the number of events of each.
#
#   LAB_BIN=DIR tests/backup/histories.sh
set -uo pipefail
# shellcheck source=tests/backup/node.sh
. "$(dirname "${BASH_SOURCE[0]}")/node.sh"
watch_restic
serve_sftp

play() { FORGET=$(manual_forget) PASSWORD=$password KEY=$key python3 -B "$here/$1.py" "$seed" "${EVENTS:-30}"; }
play_undamaged() { play histories; }
play_damaged() { play damaged_histories; }

first_seed=${BACKUP_SEED:-1}
last_seed=$((first_seed + ${HISTORIES:-2} - 1))
for seed in $(seq "$first_seed" "$last_seed"); do
    check "history-$seed" scene play_undamaged
    check "damaged-history-$seed" scene play_damaged
done
summary
