#!/usr/bin/env bash
# Times node-agent in a real mesh, whose nodes have no k3s.
set -uo pipefail
# shellcheck source=tests/backup/cluster.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../backup/cluster.sh"
# shellcheck source=tests/bench/commands/measure.sh
. "$here/../bench/commands/measure.sh"
count=$(scaled 3 100)

has_all_peers() { at 1 peers --json | jq -e --argjson count "$count" '[.peers[] | select(.verified)] | length == $count - 1'; }
on_first() { measure "node-agent $*" at 1 "$@"; }

for k in $(seq "$count"); do
    add_node "$k" 20m && sed -i '/^roles:/d' "n$k/etc/cluster-os/node.yaml" && power_on "$k" || exit
done {samples}>&-
# The nodes share the host's processors. The one that is asked gets as much as it would on a computer of its own.
for pid in $(ip netns pids n1); do (cd "/proc/$pid/task" && renice --priority -20 --pid [0-9]*) >/dev/null; done
within "$generous" has_all_peers >/dev/null || exit

for command in status 'status --json' nodes 'nodes --json' peers info alerts 'mesh --svg' metrics 'config show' invite 'keys list' \
    'guest add laptop' 'guest list' 'guest remove laptop' 'keys rotate' 'remove n3 --dry-run' 'remove n3 --yes' 'expel n2' support; do
    # shellcheck disable=SC2086 # the command is split into its words
    on_first $command
done
