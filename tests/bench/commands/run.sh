#!/usr/bin/env bash
# Times the commands that a user types, each on a small and a large input, and prints a table for each PART. It needs root.
#
#   LAB_BIN=DIR tests/bench/commands/run.sh [PART...]
#
# PART: units.sh (10 and 1,000 units, 10 MB and 1 GB of logs), parsers.sh (ten entries, and the limit), nodes.sh (3 and
# 100), or volumes.sh (10 and 1,000). The default is all. The CPU time is that of the command, without the daemons.
set -euo pipefail
here=$(dirname "${BASH_SOURCE[0]}")
: "${LAB_BIN:?name the directory of the release programs}"
[ $# != 0 ] || set -- "$here/units.sh" "$here/parsers.sh" "$here/nodes.sh" "$here/volumes.sh"

for part; do
    printf '\n| %s | small, ms | large, ms | large, CPU ms |\n|---|--:|--:|--:|\n' "${part##*/}"
    small=$(SCALE=small "$here/${part##*/}")
    large=$(SCALE=large "$here/${part##*/}")
    paste <(echo "$small") <(echo "$large") | awk -F '\t' '{ printf "| `%s` | %d | %d | %d |\n", $1, $2, $5, $6 }'
done
