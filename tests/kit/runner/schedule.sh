# Decides when each job starts, and records its result. tests/run.sh sources this file.
#
# The tier static starts first, and then the builds. The jobs with real timers follow, the largest first, and as many at
# once as their loads allow.
# shellcheck shell=bash disable=SC2154

processors=$(nproc)
waiting=()
# By the name of a job: the pid of a running one, when it began, and its result.
declare -A running=() began=() result=()

# `row JOB RESULT PASSED FAILED SKIPPED BEGAN SECONDS CPU` prints a row of the results.
row() { printf '%-22s %-8s %7s %7s %7s %7s %7s %7s\n' "$@"; }
# `record JOB RESULT ...` adds that row to the results of this run.
record() { result[$1]=$2 && row "$@" >>"$logs/results"; }

# `count_with_load LOAD JOB...` prints how many of the jobs have this load.
count_with_load() {
    local job count=0
    for job in "${@:2}"; do
        if [ "${load[$job]}" = "$1" ]; then
            count=$((count + 1))
        fi
    done
    echo "$count"
}

# `may_start JOB` succeeds if its builds have ended, and it can run beside the running jobs.
may_start() {
    local other need used=0
    for other in ${builds[$1]}; do
        [ -n "${result[$other]:-}" ] || return 1
    done
    for other in "${!running[@]}"; do
        # No job starts beside one that runs alone, or beside one with the same exclusive need. `used` adds up the loads
        # of the running jobs, in percent of a processor.
        [ "${load[$other]}" != alone ] || return 1
        [[ ${load[$other]} != [0-9]* ]] || used=$((used + ${load[$other]}))
        for need in "${exclusive_needs[@]}"; do
            ! { is_among "$need" "${host_needs[$1]}" && is_among "$need" "${host_needs[$other]}"; } || return 1
        done
    done

    case ${load[$1]} in
    # Each build uses all processors, except while it links, downloads or waits for cargo's lock.
    build) [ "$(count_with_load build "${!running[@]}")" -lt 4 ] ;;
    idle) [ "$(count_with_load idle "${!running[@]}")" = 0 ] ;;
    # A job that runs alone comes last: nothing runs, and all waiting jobs are of its kind.
    alone) [ "${#running[@]}" = 0 ] && [ "$(count_with_load alone "${waiting[@]}")" = "${#waiting[@]}" ] ;;
    *)
        # A job with real timers waits for all builds. It must fit into the processors, unless it is the only one.
        [ "$(count_with_load build "${waiting[@]}" "${!running[@]}")" = 0 ] &&
            ((used == 0 || used + ${load[$1]} <= 100 * processors))
        ;;
    esac
}

# `start JOB` starts it in a session of its own, so that a timeout ends all that it has started. With autogroups the
# kernel also shares the processors between sessions: a job with a hundred busy processes cannot starve a guest.
start() {
    # The limit leaves time for a test whose wait times out to report that itself.
    local other prefix=() limit=$((very_generous + 4 * ${seconds[$1]}))
    for other in ${builds[$1]}; do
        if [ "${result[$other]}" != ok ]; then
            say "$1: not run, because $other has failed"
            record "$1" not-run 0 1 0 - - -
            return
        fi
    done

    # These jobs share the processors, so each may take as long as the whole run.
    ! is_among "${load[$1]}" build idle || limit=$((limit + total_seconds))
    [ "${load[$1]}" != idle ] || prefix=(nice -n 19)
    say "$1: started"
    # The output goes to a file, because a pipe would stay open if a process outlives the tests.
    # A job inherits no ignored signal: nohup ignores HUP, and bash INT and QUIT for a command in the background.
    setsid env --default-signal "${prefix[@]}" timeout "${JOB_LIMIT:-$limit}" "$self" --job "$1" >"$logs/$1.out" 2>&1 </dev/null 7>&- &
    running[$1]=$! began[$1]=$SECONDS
}

# `end_groups PGID...` ends what is left of these jobs. The tests get 30 s to remove their nodes and mounts.
end_groups() {
    local group end=$((SECONDS + 30))
    # timeout passes the signal on to its group, and a second one would interrupt the cleanup.
    for group; do kill "$group" 2>/dev/null; done
    for group; do
        while has_processes "$group" && [ "$SECONDS" -lt "$end" ]; do sleep 0.1; done
        kill -KILL -- "-$group" 2>/dev/null
    done
}

# `has_processes PGID` succeeds if the group has a process that is no zombie.
has_processes() { kill -0 -- "-$1" 2>/dev/null && grep -qsE "\) [^Z] [0-9]+ $1 " /proc/[0-9]*/stat; }

# `explain_unfinished_check FILE` prints the last output and the last command of a shell check that has not returned.
# tests/kit/check.sh has written its directory and its name to FILE.
explain_unfinished_check() {
    local directory name
    [ -s "$1" ] || return 0
    read -r directory name <"$1"

    echo "not ok $name: the script has ended inside of this check"
    {
        tail -n 20 "$directory/output"
        grep -aE '^\++[0-9]+ [0-9]+ ' "$directory/trace" | grep -avE 'kit/check.sh:|: note_(command|error) ' | tail -n 3 | cut -d ' ' -f 3-
    } 2>/dev/null | cut -c 1-300 | sed 's/^/    /'
}

# `finish JOB STATUS` reports and records a job that has ended.
finish() {
    local out=$logs/$1.out took=$((SECONDS - ${began[$1]})) verdict=ok passed failed skipped cpu kind
    # 124 means that timeout has already signalled the group.
    [ "$2" = 124 ] || kill -- "-${running[$1]}" 2>/dev/null
    end_groups "${running[$1]}"
    unset "running[$1]"
    read -r passed failed skipped < <(count_tests "$out")
    cpu=$(grep -a '^--- cpu ' "$out" | awk 'END { print $3 + $4 }')

    # A job without a failed test still fails if its status is not 0, or if it has counted no test. Only a job without a
    # tier may have no test: it is a build for other jobs.
    if [ "$failed" = 0 ] && [[ $2 != 0 || ($((passed + skipped)) = 0 && ${tier[$1]} != -) ]]; then
        failed=1
        case $2 in
        0) echo "not ok: it has counted no test; ${CHECKS:+correct CHECKS, }end a script with 'summary', or put 'one' before another command" ;;
        124) echo "not ok: timed out after $took s; JOB_LIMIT sets another limit" ;;
        *) echo "not ok: exit status $2 after $passed tests" ;;
        esac >>"$out"
    fi
    explain_unfinished_check "$logs/$1.check" >>"$out"
    if [ "${NEED:-}" = all ] && [ "$skipped" != 0 ]; then
        echo "not ok: $skipped skipped although NEED=all" >>"$out"
        failed=$((failed + skipped)) skipped=0
    fi

    # A job that ran only in part cannot have seen all its kinds.
    if [[ $((failed + skipped)) = 0 && -z ${CHECKS:-} ]]; then
        for kind in ${kinds[$1]:-}; do
            grep -qsx "$kind" "$logs/$1.findings" && continue
            echo "not ok: no test has seen a finding of the kind $kind" >>"$out"
            failed=$((failed + 1))
        done
    fi

    [ "$failed" = 0 ] || verdict=FAILED
    record "$1" "$verdict" "$passed" "$failed" "$skipped" "${began[$1]}" "$took" "$cpu"
    # An interrupted run continues without the jobs in the journal, even those that have failed. A job with skipped
    # tests and no failure stays out of it, and so runs again, since the host may have changed.
    if [[ -n $journal && ($failed != 0 || $skipped = 0) ]]; then
        row "$1" "$verdict" "$passed" "$failed" "$skipped" earlier "$took" "$cpu" >>"$journal"
    fi
    say "$1: $verdict, $passed passed, $failed failed, $skipped skipped, $took s"
    show_notes "$out"
    [ "$failed" = 0 ] || show_failures "$out"
}

# Waits until a job has ended. It polls, because `wait -n` misses a job that has ended before the call.
finish_next() {
    local job
    while [ "${#running[@]}" != 0 ]; do
        for job in "${!running[@]}"; do
            ! kill -0 "${running[$job]}" 2>/dev/null || continue
            wait "${running[$job]}"
            finish "$job" $?
            return
        done
        sleep 0.2
    done
}

# `size_of JOB` prints its seconds times its load. A large job that started last would leave processors idle.
size_of() {
    local percent=100
    [[ ${load[$1]} != [0-9]* ]] || percent=${load[$1]}
    echo $((${seconds[$1]} * percent))
}

# `in_starting_order JOB...` prints the jobs and their builds: those of the tier static, and then the others by size.
in_starting_order() {
    local job rank
    for job in $(with_builds "$@" | sort -u); do
        rank=2
        [ "${tier[$job]}" != static ] || rank=1
        echo "$rank $(size_of "$job") $job"
    done | sort -s -k 1,1n -k 2,2rn | cut -d ' ' -f 3
}

# `run_jobs JOB...` runs each job and its builds once.
run_jobs() {
    local job index
    mapfile -t waiting < <(in_starting_order "$@")
    total_seconds=0
    for job in "${waiting[@]}"; do total_seconds=$((total_seconds + ${seconds[$job]})); done

    while [ $((${#waiting[@]} + ${#running[@]})) != 0 ]; do
        for index in "${!waiting[@]}"; do
            may_start "${waiting[index]}" || continue
            start "${waiting[index]}"
            unset 'waiting[index]'
        done
        finish_next
    done
}
