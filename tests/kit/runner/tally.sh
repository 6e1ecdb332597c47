# Reads the output of a job. tests/run.sh sources this file.
# shellcheck shell=bash

# `count_tests FILE` prints the numbers of passed, failed and skipped tests.
#
# A script ends with the line `N passed, N failed, N skipped`. A Rust test that cannot run prints `skipped: NAME: REASON`,
# although its harness reports it as passed. An ignored test counts as skipped, unless it is marked `not a test`.
count_tests() {
    tr -d '\0\r' <"$1" | awk '
        /^[0-9]+ passed, [0-9]+ failed, [0-9]+ skipped$/ { ok += $1; bad += $3; left += $5; totals = ok " " bad " " left }
        /^test result: / { passed += $4; failed += $6 }
        /^skipped: / { skipped++ }
        /^test .* \.\.\. ignored/ && !/not a test/ { ignored++ }
        END {
            if (totals) print totals
            else print (passed > skipped ? passed - skipped : 0) " " (failed + 0) " " (skipped + ignored)
        }'
}

# `show_notes FILE` prints the sizes and the skipped tests.
show_notes() { grep -aE '^size |^skipped:? ' "$1" | head -n 20 | sed 's/^/    /'; }

# `show_failures FILE` prints the failures, and the last lines.
show_failures() {
    # Three more lines are printed after a panic or a failed check, because its message or its failed line follows.
    awk '/panicked at|^not ok/ { more = 4 } /\.\.\. FAILED|^error/ && more < 1 { more = 1 }
        more > 0 { print "    " NR ":" substr($0, 1, 400); more-- }' "$1" | head -n 40
    tail -n 30 "$1" | cut -c 1-400 | sed 's/^/    | /'
    echo "    the whole output is in $1"
}
