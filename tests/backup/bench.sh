#!/usr/bin/env bash
# Measures a backup of 100,000 unchanged files to a REST server, beside plain restic, and then each start of restic in
# one more run. Then it divides the same files among 100 volumes, which may cost twice the CPU time.
# It needs root, and an idle host.
#
#   LAB_BIN=DIR tests/backup/bench.sh
set -uo pipefail
# shellcheck source=tests/backup/node.sh
. "$(dirname "${BASH_SOURCE[0]}")/node.sh"

# `measure FILE COMMAND...` appends the seconds, the peak memory of the largest process in kB, and the CPU times.
measure() { /usr/bin/time --append --output "$1" --format '%e %M %U %S' "${@:2}" >/dev/null 2>&1; }
# `median FILE COLUMN` prints the third of the five sorted samples.
median() { cut -d ' ' -f "$2" "$1" | sort -n | sed -n 3p; }

for album in $(seq 100); do
    mkdir -p "$photos/$album" &&
        head -c 1000k /dev/urandom | split -a 3 -b 1k - "$photos/$album/" || exit
done
export RESTIC_PASSWORD=$password RESTIC_REPOSITORY=$to/plain RESTIC_CACHE_DIR=$work/cache
# shellcheck disable=SC2119 # neither needs an argument
serve &&
    configure >/dev/null 2>&1 &&
    restic -q init &&
    restic -q backup "$photos" || exit
measure first node-agent --root "$root" backup now || exit

for _ in 1 2 3 4 5; do
    measure ours node-agent --root "$root" backup now &&
        measure theirs restic backup "$photos" || exit
done
echo "unchanged: $(median ours 1) s and $(median ours 2) kB; plain restic: $(median theirs 1) s and $(median theirs 2) kB"
echo "ratio of the times: $(awk "BEGIN { printf \"%.2f\", $(median ours 1) / $(median theirs 1) }"); the first run with its check: $(<first)"

# node-agent finds this wrapper of restic first. It clears the environment, so the paths are written into the wrapper.
mkdir timed || exit
cat >timed/restic <<END || exit
#!/bin/sh
exec /usr/bin/time --append --output $work/starts --format "%e s: restic \$3" $(command -v restic) "\$@"
END
chmod +x timed/restic || exit
PATH=$work/timed:$PATH measure whole node-agent --root "$root" backup now &&
    cat starts &&
    echo "$(cut -d ' ' -f 1 whole) s in all" || exit

for album in $(seq 100); do
    mv "$photos/$album" "$storage/pvc-${album}_default_album$album" || exit
done
rmdir "$photos" && measure divided node-agent --root "$root" backup now || exit
for _ in 1 2 3 4 5; do
    measure many node-agent --root "$root" backup now || exit
done
cpu_time() { awk '{ print $3 + $4 }' "$1" | sort -n | sed -n 3p; }
echo "CPU time of a night without changes: $(cpu_time ours) s for one volume, $(cpu_time many) s for 100"
awk "BEGIN { exit !($(cpu_time many) <= 2 * $(cpu_time ours)) }"
