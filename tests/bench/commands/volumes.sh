#!/usr/bin/env bash
# Times the commands for backups, with volumes of ten small files.
set -uo pipefail
# shellcheck source=tests/backup/node.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../backup/node.sh"
# shellcheck source=tests/bench/commands/measure.sh
. "$here/../bench/commands/measure.sh"

on_node() { measure "node-agent $*" agent "$@"; }

commands() {
    local k
    configure '' || return
    for k in $(seq "$(scaled 10 1000)"); do
        mkdir -p "$storage/pvc-${k}_default_app$k" || return
        head -c 10k /dev/urandom | split --bytes=1k - "$storage/pvc-${k}_default_app$k/" || return
    done

    measure 'node-agent backup now, the first' agent backup now
    on_node backup now
    on_node backup status
    on_node backup list
    on_node backup list default/app5
    on_node restore --volume default/app5
    computer second && replace_node || return
    on_node restore n1 --yes
    measure 'the restore' start_node
}

scene commands
