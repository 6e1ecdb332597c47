#!/usr/bin/env bash
# Tests tests/run.sh with small tables: what counts as a failure, which jobs may overlap, and a run that is interrupted.
# It also tests the selection by tags, what fails a check, and what that prints.
set -uo pipefail
repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/tags.sh
. "$repo/tests/kit/tags.sh"

unset NEED K3S LAB_BIN JOB_LIMIT RUSTC_WRAPPER CHECKS
# nproc prints OMP_NUM_THREADS.
export JOB_TABLE=$checks/jobs.txt CARGO_TARGET_DIR=$checks/target OMP_NUM_THREADS=2
events=$checks/events

# `table ROW...` writes the table.
table() { printf '%s\n' "$@" >"$JOB_TABLE" && : >"$events"; }

# `ends STATUS TEXT [ARGUMENT...]` checks the exit status of a run, and that its last line has the text.
ends() {
    local status=0
    "$repo/tests/run.sh" "${@:3}" 2>&1 | tee "$checks/said" || status=$?
    [[ $status = "$1" && $(tail -n 1 "$checks/said") == *"$2"* ]] || because "it does not end with $1 and '$2'"
}
# `happened EVENTS` checks what the jobs have written to $events, in order.
happened() { [ "$(paste -s -d ' ' "$events")" = "$1" ] || because "the events are: $(paste -s -d ' ' "$events")"; }
# `has_ended PID` succeeds if that process is gone, or is a zombie.
has_ended() { ! grep -s ') [^Z] ' "/proc/$1/stat"; }

counts() {
    table 'script quick 1 1 - echo 2 passed, 0 failed, 1 skipped' 'later ci 1 1 - false' \
        "rust quick 1 1 - echo 'skipped: a: b'; echo 'test result: ok. 4 passed; 0 failed; 0 ignored'"
    ends 0 '5 passed, 0 failed, 2 skipped' &&
        NEED=all ends 1 '5 passed, 2 failed, 0 skipped'
}

failures() {
    table 'silent quick 1 1 - true' "status quick 1 1 - echo once >>$events; one true; false" \
        'totals quick 1 1 - echo 0 passed, 1 failed, 0 skipped' 'broken - 1 build - false' 'user quick 1 1 broken one true'
    ends 1 '1 passed, 5 failed' &&
        happened once
}

sessions() {
    # Field 6 of stat is the session id.
    local job="1 1 - cut -d ' ' -f 6 /proc/self/stat >>$events; one true"
    table "a quick $job" "b quick $job" &&
        ends 0 '2 passed' &&
        [ "$(sort -u "$events" | wc -l)" = 2 ]
}

leftovers() {
    table "parent quick 1 1 - sleep 600 & echo \$! >$checks/child; one true"
    ends 0 '1 passed' &&
        has_ended "$(<"$checks/child")"
}

hang() { table 'hang quick 1 1 - one sleep 600' && JOB_LIMIT=1 ends 1 '0 passed, 1 failed'; }

impossible() {
    table 'real weekly 1 1 real-k3s false' 'other quick 1 1 real-k3s? one true'
    ends 0 '1 passed, 0 failed, 1 skipped' all &&
        grep 'real: skipped: .*K3S' "$checks/said" &&
        NEED=all ends 69 K3S all
}

tiers() {
    table 'a quick 1 1 - one true' 'b ci 1 1 - one true' 'c release-upgrades 1 1 - one true' 'd release-data 1 1 - one true' \
        'e weekly 1 1 - one true' 'f bench 1 1 - false'
    ends 0 '1 passed' release-data &&
        ends 0 '2 passed' release &&
        ends 0 '5 passed' all
}

# `runs_at TIME JOBS` checks which jobs `weekly` has at that time.
runs_at() {
    printf '#!/bin/sh\nexec %s -d "%s" "$@"\n' "$(command -v date)" "$1" | install -D /dev/stdin "$checks/bin/date" || return
    PATH=$checks/bin:$PATH "$repo/tests/run.sh" --list weekly | cut -d ' ' -f 1 >"$events" || return
    happened "$2"
}

rotation() {
    table 'short weekly 1 1 - one true' 'a week-1 1 1 - one true' 'b week-2 1 1 - one true' 'c week-3 1 1 - one true'

    runs_at '2026-12-27 23:59 UTC' 'short a'
    runs_at '2026-12-28 00:00 UTC' 'short b'
    runs_at '2027-01-06 02:17 UTC' 'short c'
    runs_at '2027-01-13 02:17 UTC' 'short a'
    ends 0 '1 passed' week-2
    ends 0 '4 passed' all
}

subjects() {
    local note="echo \${SUBJECTS:-all} >>$events; one true"
    table "a-build - 1 build - echo a-build >>$events" "b-build - 1 build - echo b-build >>$events" \
        '[a b]' "shared quick 9 200 - $note" \
        '[a]' 'first ci 1 200 a-build one true' 'later weekly 1 1 - false' \
        '[b]' 'second ci 1 200 b-build one true'

    ends 0 '2 passed, 0 failed' a
    ends 0 '1 passed, 0 failed' quick

    happened 'a-build a all'
}

# shellcheck disable=SC2016 # the job expands it
findings() {
    local job='a quick 1 1 - echo disk >>"$SEEN_FINDINGS"; one true'
    table "$job" '    finds disk' &&
        ends 0 '1 passed, 0 failed' &&
        table "$job" '    finds disk clock' &&
        ends 1 '1 passed, 1 failed' &&
        grep 'the kind clock' "$checks/said" &&
        table 'a quick 1 1 - one true' '    finds disk' &&
        ends 1 '1 passed, 1 failed'
}

seeds() {
    table "a quick 1 1 - echo \$SWIM_SEED \$YEAR_SEED >>$events; one true"
    (unset SWIM_SEED && YEAR_SEED=7 ends 0 '1 passed') &&
        happened '1 7'
}

mistakes() {
    table '# A comment' 'a quick 1 1 rot true' &&
        ends 65 "jobs.txt:2: there is no need 'rot'" &&
        table 'a quick 1 - true' &&
        ends 65 'jobs.txt:1: this is no row' &&
        table 'a quick 1 1 - true' &&
        ends 64 'there is no job, tier or subject b' b &&
        NEED=1 ends 1 '1 failed' &&
        grep 'write NEED=all' "$checks/said" &&
        JOB_TABLE=$checks/none ends 66 'unable to read the table'
}

# `lasting NAME` prints a command that takes a second, in which an overlap would show.
lasting() { echo "echo $1 >>$events; one sleep 1; echo $1 >>$events"; }
order() {
    table "alone quick 9 alone - $(lasting alone)" "short quick 2 150 - $(lasting short)" \
        "long quick 4 100 - $(lasting long)" "build quick 1 build - $(lasting build)"
    ends 0 '4 passed' &&
        happened 'build build long long short short alone alone'
}

static_first() {
    table '[a]' 'large ci 500 build - one true' 'small static 1 build - one true'

    ends 0 '2 passed' a

    has "$(head -n 1 "$checks/said")" 'small: started'
}

overlap() {
    mkfifo "$checks/fifo" &&
        table "a quick 1 100 - one cat $checks/fifo" "b quick 1 100 - one tee $checks/fifo"
    JOB_LIMIT=60 ends 0 '2 passed'
}

compiler() {
    cargo new --quiet --vcs none "$checks/hello" &&
        table "timed quick 1 1 - cd $checks/hello && one cargo build" &&
        ends 1 '1 failed' &&
        grep 'may not compile' "$checks/said"
}

# Interrupts `all` in the job `second`.
interrupt() {
    rm -f "$checks/pid"
    "$repo/tests/run.sh" all &
    within "$generous" test -s "$checks/pid" &&
        kill $!
    wait $!
    [[ $? = 130 ]] || because "the run has not ended with 130" || return
    has_ended "$(<"$checks/pid")" || because "its job has not ended"
}
resumes() {
    table "first weekly 2 200 - echo first >>$events; one true" "bad ci 3 200 - echo bad >>$events; false" \
        "second release-data 1 200 - echo second >>$events; one test -e $checks/pid || { echo \$BASHPID >$checks/pid; exec sleep 600; }"
    interrupt &&
        ends 1 '2 passed, 1 failed' all &&
        happened 'bad first second second' || return

    : >"$events"
    interrupt &&
        echo '# A change' >>"$JOB_TABLE" &&
        ends 1 '2 passed' all &&
        happened 'bad first second bad first second'
}

# Stands in for a test binary's `--list`. The test `child` is ignored.
listing() {
    [[ $* == *--ignored ]] || printf '%s: test\n' plain::guest a::b::inherits a::b::own
    printf '%s: test\n' a::b::child
}

selects() {
    [ "$(repo=$checks tagged suite "$1" listing | paste -s -d ' ')" = "$2" ] || because "$1 selects other tests"
}

tags() {
    mkdir -p "$checks/tests/init/suite/a"
    printf '%s\n' '//! Tags: host, guest-slow' '/// Tags: guest' '#[test]' 'fn own() {' '#[test]' 'fn inherits() {' \
        >"$checks/tests/init/suite/a/b.rs"
    selects guest a::b::own &&
        selects host 'plain::guest a::b::inherits' &&
        selects a:: 'a::b::inherits a::b::own' &&
        ! repo=$checks tagged suite 'host unknown' listing
}

# `script LINE...` runs a test with these lines, and one check of its function `subject`. It keeps the output.
script() {
    printf '%s\n' ". '$repo/tests/kit/check.sh'" "$@" 'check name subject' summary >"$checks/script.sh"
    bash "$checks/script.sh" | tee "$checks/said" || true
}
has_line() { grep -qF -- "$1" "$checks/said" || because "no line has: $1"; }

quiet_timeout() {
    # shellcheck disable=SC2016 # the script expands it
    script 'is_up() { [ "$(echo starting)" = up ]; }' 'subject() {' '    echo all is well; within 1 is_up || return' '}'

    has_line 'not ok name: not within 1 s: is_up'
    has_line 'script.sh:4: echo all is well; within 1 is_up || return'
    has_line "'[' starting = up ']'"
}

wait_in_a_trap() {
    script 'subject() { true; }' "trap 'within 1 false || echo gives up' EXIT"
    has_line 'gives up'

    script 'subject() { false; }' "trap 'within 1 true && echo succeeds' EXIT"
    has_line succeeds
}

failed_line() {
    script 'helper() {' '    grep -q word /dev/null' '    true' '}' 'fails() { false; }' 'subject() {' '    helper' \
        '    fails' '    ! fails' '}'

    has_line 'script.sh:3: grep -q word /dev/null'
    has_line 'script.sh:9: fails'
    has_line '+ script.sh:3: grep -q word /dev/null'
    has_line '0 passed, 1 failed'
}

# Bash runs no trap of ERR below a condition, and a subshell cannot set the variables of its check.
hidden_lines() {
    local call
    # shellcheck disable=SC2016 # the script expands them
    for call in 'helper || return' 'if helper; then true; fi' 'within 1 helper' '(helper)' 'said=$(helper)' 'helper | cat'; do
        script 'helper() {' '    grep -q word /dev/null' '    true' '}' "subject() { $call; }"

        has_line 'script.sh:3: grep -q word /dev/null'
        has_line '0 passed, 1 failed'
    done
}

places() {
    script 'helper() {' '    false' '}' 'subject() (' '    helper || return' ')' 'check plain test 1 = 2'

    has_line 'script.sh:8: check plain test 1 = 2'
    has_line 'script.sh:6: helper || return'
    has_line 'script.sh:3: false'
}

# The background job runs its last line after that of the check.
background_job() {
    script "mkfifo $checks/turn" "job() { : <$checks/turn" '    true; }' "waits() { : >$checks/turn; wait; false; }" \
        'subject() {' '    job &' '    waits' '}'

    has_line 'ended at '"$checks/script.sh:8: waits"
    has_line 'ended at '"$checks/script.sh:5: waits()"
}

unfinished_check() {
    # shellcheck disable=SC2016 # the script expands it
    printf '%s\n' "set -u; . '$repo/tests/kit/check.sh'" 'typo() { echo "$unset"; }' 'hangs() { sleep 600; }' \
        "trap 'false; touch $checks/cleaned-up-\$1' EXIT" 'check "$1" "$1"' summary >"$checks/script.sh"
    table "typo quick 1 1 - bash $checks/script.sh typo" "hangs quick 1 1 - bash $checks/script.sh hangs"

    TMPDIR=$checks JOB_LIMIT=10 ends 1 '0 passed, 2 failed'

    has_line 'not ok typo: the script has ended inside of this check'
    has_line 'script.sh: line 2: unset: unbound variable'
    has_line 'script.sh:3: sleep 600'
    [ -e "$checks/cleaned-up-typo" ] || because "the script's trap of EXIT has not run"
}

expected_failures() {
    local call
    for call in expected 'expected || return'; do
        # shellcheck disable=SC2016 # the script expands it
        script 'fails() { false; }' 'nested() { if true; then fails; fi; }' \
            'second_try() { [ -n "$tried" ]; tried=x$tried; [ "$tried" = xx ]; }' \
            'expected() {' '    false || true' '    ! nested || return' '    if false; then return 1; fi' \
            '    [ "$(grep -c word /dev/null)" = 0 ]' '    [ -z "$(nested)" ]' '    false' '    [ $? = 1 ]' \
            '    for _ in 1; do false; done || echo expected' '    false && return' '    for _ in 1; do true; done' \
            '    true' '    (false) 2>/dev/null || echo expected' '    within 60 second_try' '}' "subject() { $call; }"

        has_line '1 passed, 0 failed'
    done
}

# `fails_for TEXT LINE...` checks that a script with these lines fails, and says TEXT.
fails_for() {
    printf '%s\n' "set -uo pipefail; . '$repo/tests/kit/check.sh'" "${@:2}" summary >"$checks/script.sh"
    refuses "$1" timeout 100 bash "$checks/script.sh" || because "${*:2}: $why"
}

# shellcheck disable=SC2016 # the script expands them
unknown_commands() {
    local form name
    for form in '! @ || return' 'if @; then false; fi' '(@) || true' '@ | cat || true' '[ -z "$(@ 2>/dev/null)" ]' \
        'cat <(@)' '@ &' 'within 600 @ || true' 'A="b c" @ || true' '! timeout 5 env A=b @'; do
        for name in typo '"$checks"/typo' "'./ty po'"; do
            fails_for 'there is no command' 'subject() {' "${form/@/"$name"}" '}' 'check name subject'
        done
    done

    fails_for 'script.sh:3: there is no command chek' 'check one true' 'chek two false'
    fails_for 'script.sh:2: there is no command ./typo' './typo' 'check one true'
    fails_for 'there is no command within' 'check one true' 'timeout 5 within 1 true || true'
    fails_for 'there is no command typo' 'subject() (trap typo EXIT; true)' 'check name subject'
    fails_for 'there is no command ./typo' 'subject() (trap "./typo; true" EXIT)' 'check name subject'
    fails_for 'there is no command ./typo' '. ./typo' 'check one true'
    fails_for 'not ok one: the check has no command' 'check one'
    fails_for 'not ok cleanup' 'trap "typo; true" EXIT' 'check one true'
    fails_for 'not ok cleanup' 'clean() { ./typo; true; }' 'trap clean EXIT' 'check one true'
}

# shellcheck disable=SC2016 # the script expands them
known_commands() {
    script 'pass_on() { "$@"; }' 'takes_path() { true; }' 'subject() {' '    count=0 none=() words="a /b" text="a /b"' \
        '    copy=$words' '    "${none[@]}" true' '    pass_on takes_path /none' '    programs=(true false)' \
        '    "${programs[count++]}"' '    [ "$count" = 1 ]' '    ! command -v typo || return' \
        '    sh -c "exit 127" || true' '    [[ ab =~ (b) ]]' '    [ "${BASH_REMATCH[1]}" = b ]' '}' \
        "trap 'echo status \$?' EXIT"

    has_line '1 passed, 0 failed'
    has_line 'status 0'
}

# `has_negations COUNT TEXT` checks how many negations of TEXT decide nothing.
has_negations() {
    [ "$(awk -f "$repo/tests/kit/negations.awk" <<<"$2" | wc -l)" = "$1" ] || because "there are not $1 in: $2"
}

# shellcheck disable=SC2016 # they are texts of scripts
negations() {
    local body
    for body in '! a; b' '! a | b; c' '! { a; b; }; c' '! (a); b' 'a && ! b; c' '! a || true' '! a & b' $'! a \\\n b |\n c\n d' \
        'for x in y; do ! a; done' 'while a; do ! b; done' 'if a; then ! b; else c; fi; d' 'if ! a; b; then c; fi' \
        'case a in (b | c) ! d ;; esac; e' '{ ! a; } >b; c' '(! a); b' 'g() { ! a; b; }' 'function g { ! a; b; }' \
        'x="$(! a; b)"' 'echo "$(! a)"' $'cat <<END\n"\nEND\n! a; b' $'x=(a # it\'s\n b); ! a; b' '! a; return 0'; do
        has_negations 1 "f() { $body"$'\n}'
    done
    for body in '! a' '! a || return' '! a && b; c' 'if ! a; then b; fi; c' 'until ! a; do b; done' 'if a; then ! b; fi' \
        'case a in b) ! c ;; esac' '{ ! a; } || b; c' '! a; s=$?' '! a; return' '[ ! -e a ]; [[ a && ! b ]]; c' \
        'find ! -name a; b' $'sh -c "\n! a\nb"; c' $'cat <<-"END"\n! a\nb\n\tEND\nc' '((! a)); b' 'a # ; ! b; c'; do
        has_negations 0 "f() { $body"$'\n}'
    done

    fails_for 'script.sh:2: nothing reads the status' '! true' 'check one true'
    printf '%s\n' 'helper() {' '    ! true' '    true' '}' >"$checks/helper.sh"
    fails_for 'helper.sh:2: nothing reads the status' ". $checks/helper.sh" 'check name helper'
}

check both-kinds-of-output-are-counted counts
check each-kind-of-failure-counts-and-none-is-retried failures
check each-job-has-its-own-session sessions
check no-process-outlives-its-job leftovers
check a-job-that-hangs-fails hang
check a-job-that-cannot-run-is-named impossible
check each-half-of-release-runs-alone tiers
check the-long-jobs-of-weekly-take-turns rotation
check a-subject-has-only-its-jobs-of-ci-and-their-builds subjects
check a-job-must-see-its-kinds-of-finding findings
check the-seeds-are-fixed seeds
check a-mistake-in-the-table-has-its-line mistakes
check builds-come-first-and-loads-limit-the-others order
check the-tier-static-starts-before-a-larger-build static_first
check light-jobs-run-together overlap
check a-job-with-timers-cannot-compile compiler
check an-interrupted-run-continues-unless-the-sources-change resumes
check tags-select-tests tags
check a-timeout-names-its-line-and-what-was-seen quiet_timeout
check a-wait-in-a-trap-ignores-the-exit-status wait_in_a_trap
check a-failed-line-fails-its-check failed_line
check so-does-one-in-a-helper-or-subshell hidden_lines
check a-failure-names-each-call places
check a-background-job-does-not-hide-the-calls background_job
check a-check-that-does-not-return-is-named unfinished_check
check a-failure-in-a-condition-does-not expected_failures
check an-unknown-command-fails-the-script unknown_commands
check a-known-one-does-not known_commands
check a-negation-must-decide-something negations
summary
