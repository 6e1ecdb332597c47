# Runs the steps of a group of tests, and counts their results. tests/run.sh sources it, and sets $steps to the
# directory for the group's output.
# shellcheck shell=bash disable=SC2154

# `step COUNTER NAME COMMAND...` runs COMMAND with its output in NAME.out, and calls the function COUNTER to parse that
# output. It writes to NAME.count the numbers of passed, failed and skipped tests, and the elapsed and CPU seconds.
step() {
    local counter=$1 name=$steps/$2 status ok=0 bad=0 skipped=0 real user system TIMEFORMAT='%0R %0U %0S'
    shift 2
    while [ -e "$name.out" ]; do name+=-again; done
    echo "--- $*" >"$name.out"
    # The output goes to a file, because a pipe would stay open if a process outlives the tests. The subshell keeps the
    # CPU time of other steps out of the measurement.
    (time "$@" >>"$name.out" 2>&1) 2>"$name.time"
    status=$?
    "$counter" "$name.out" "$status"
    # A step also fails if its exit status is not 0 although it reported no failed test, or if it found no tests.
    if [ "$bad" = 0 ] && [[ $status != 0 || $((ok + skipped)) = 0 ]]; then
        bad=1
        echo "not ok: exit status $status after $ok tests" >>"$name.out"
    fi
    read -r real user system < <(tail -n 1 "$name.time")
    rm "$name.time"
    echo "$ok $bad $skipped $real $((user + system))" >"$name.count"
    [ "$bad" = 0 ]
}

# `one NAME COMMAND...` runs COMMAND as a single test, which passes if its exit status is 0.
one() { step count_status "$@"; }
count_status() { [ "$2" != 0 ] || ok=1; }

# `libtest NAME COMMAND...` runs Rust tests. A test that cannot run prints `skipped: NAME: REASON`, and is counted as
# skipped although the harness reports it as passed.
libtest() { step count_libtest "$@"; }
count_libtest() {
    local line
    while read -r line; do
        if [[ $line =~ ([0-9]+)\ passed\;\ ([0-9]+)\ failed ]]; then
            ok=$((ok + BASH_REMATCH[1])) bad=$((bad + BASH_REMATCH[2]))
        fi
    done < <(grep -a '^test result:' "$1")
    skipped=$(grep -ac '^skipped: ' "$1")
    ok=$((ok > skipped ? ok - skipped : 0))
    # Ignored tests count as skipped, except those marked `not a test`, which are entry points for child processes.
    skipped=$((skipped + $(grep -a '^test .* \.\.\. ignored' "$1" | grep -vc 'not a test')))
}

# `script NAME COMMAND...` runs a test script whose last line is `N passed, N failed, N skipped`.
script() { step count_script "$@"; }
count_script() {
    local sum='^([0-9]+) passed, ([0-9]+) failed, ([0-9]+) skipped$'
    if [[ $(grep -aE "$sum" "$1" | tail -n 1) =~ $sum ]]; then
        ok=${BASH_REMATCH[1]} bad=${BASH_REMATCH[2]} skipped=${BASH_REMATCH[3]}
    fi
}

# `show_failures FILE` prints the failures in the output of a step, and its last lines.
show_failures() {
    # A panic's message is on the lines after `panicked at`, so three more lines are printed.
    awk '/panicked at/ { more = 4 } /^not ok|\.\.\. FAILED|^error/ && more < 1 { more = 1 }
        more > 0 { print "    " NR ":" substr($0, 1, 400); more-- }' "$1" | head -n 40
    tail -n 30 "$1" | cut -c 1-400 | sed 's/^/    | /'
    echo "    the whole output is in $1"
}

# Reports the slow, skipped and failed steps in $steps, and adds the counts of all steps to $ok, $bad, $skipped
# and $cpu.
report_steps() {
    local out name counts
    for out in "$steps"/*.out; do
        [ -e "$out" ] || continue
        name=$(basename "$out" .out)
        if ! read -r -a counts 2>/dev/null <"$steps/$name.count"; then
            counts=(0 1 0 0 0)
            echo "    $name did not end"
        fi
        ok=$((ok + counts[0])) bad=$((bad + counts[1])) skipped=$((skipped + counts[2])) cpu=$((cpu + counts[4]))
        [ "${counts[3]}" -lt 20 ] || echo "    $name took ${counts[3]} s (processors ${counts[4]} s)"
        grep -aE '^size |^sample: |^skipped:? ' "$out" | head -n 20 | sed 's/^/    /'
        [ "${counts[1]}" = 0 ] || show_failures "$out"
    done
}
