# Functions for the shell tests, which source this file. They run and count checks, and wait for a condition with a
# timeout.
# shellcheck shell=bash

# shellcheck source=tests/kit/limits.sh
. "$(dirname "${BASH_SOURCE[0]}")/limits.sh"

# The tests parse the messages of programs, and some locales write EPOCHREALTIME with a comma.
export LC_ALL=C
# No build of a test asks k3s's servers for its releases.
export BUILD_K3S_LIST=${BUILD_K3S_LIST:-none}
passed=0 failed=0 skipped=0 why=
# The number of checks that have reached their end despite a failed line. They are added to `failed` only in the
# summary, so that later steps still run.
failed_midway=0
checks=$(mktemp -d)
# The path of a script may be relative to this directory.
first_directory=$PWD
latest_command=''
# shellcheck source=tests/kit/mistakes.sh
. "$(dirname "${BASH_SOURCE[0]}")/mistakes.sh"
# If CHECKS is set, only the checks whose name matches that pattern run.

# `check NAME FUNCTION [ARG...]` runs FUNCTION, counts the result, and prints `ok NAME (seconds)` or `not ok NAME: why`.
#
# The check also fails if a line fails outside of a condition, also in a helper or a subshell. Where that is expected,
# write `|| true` or `|| status=$?`. Such a line does not end its function. A command that does not exist fails
# the check even in a condition.
check() {
    local name=$1 began=$EPOCHREALTIME check_status
    # What an earlier check has left in the background goes on writing to the file of that check.
    local failed_lines=$checks/failed-lines-$began
    shift
    # shellcheck disable=SC2053 # CHECKS is a glob pattern
    [[ $name == ${CHECKS:-*} ]] || return 0
    report_mistakes script || failed_midway=$((failed_midway + 1))
    [ $# != 0 ] || echo 'the check has no command' >>"$mistakes"
    why=''
    : >"$checks/timeouts"
    : >"$failed_lines"

    # tests/run.sh reads this file if the script ends inside of the check, by a timeout or an unset variable.
    echo "$checks $name" 2>/dev/null >"${RUNNING_CHECK:-/dev/null}" || true
    run_traced "$@" >"$checks/output" 2>&1
    true 2>/dev/null >"${RUNNING_CHECK:-/dev/null}" || true

    if [ "$check_status" != 0 ]; then
        failed=$((failed + 1))
        report_mistakes "$name" || true
        explain_failure "$name"
    elif ! report_mistakes "$name"; then
        failed_midway=$((failed_midway + 1))
    elif [ -s "$failed_lines" ]; then
        failed_midway=$((failed_midway + 1))
        printf 'not ok %s: a line has failed, and the check went on\n' "$name"
        explain_failed_lines | sed 's/^/    /' || true
    else
        local tenths=$(((${EPOCHREALTIME/./} - ${began/./}) / 100000))
        passed=$((passed + 1))
        printf 'ok %s (%d.%d s)\n' "$name" $((tenths / 10)) $((tenths % 10))
    fi
}

# `step NAME FUNCTION [ARG...]` is a `check` that builds on those before it. It does not run once one has failed.
step() {
    if [ "$failed" = 0 ]; then
        check "$@"
    fi
}

# `run_traced COMMAND...` sets check_status, and writes each command that runs to $checks/trace, with its values.
run_traced() {
    local - trace_descriptor BASH_XTRACEFD
    # For each running function, by its pid and call depth: its last command, the place of that, and whether bash has
    # run the trap of ERR for it.
    local -A frame_command=() frame_place=() frame_has_failed=() function_text=()
    # shellcheck disable=SC2016 # bash expands it for each command
    local PS4='+${#FUNCNAME[@]} $BASHPID ${BASH_SOURCE[0]:-}:$LINENO: '
    # What an earlier check has left in the background goes on writing to the old file.
    rm -f "$checks/trace"
    exec {trace_descriptor}>>"$checks/trace"
    BASH_XTRACEFD=$trace_descriptor

    trap 'note_error "$LINENO"' ERR
    set +o errexit -o errtrace -o xtrace
    # This must not be part of a condition, in which bash would not run the trap of ERR.
    "$@"
    check_status=$?
    set +o xtrace
    trap - ERR
    exec {trace_descriptor}>&-
}

# `note_error LINE` marks the last command of the calling function as failed. That counts only if the function goes on:
# otherwise its caller sees the status, and may expect it.
note_error() {
    local frame=$BASHPID:${#FUNCNAME[@]}
    # See note_command.
    [ -v trace_descriptor ] || return 0
    frame_has_failed[$frame]=yes
    frame_place[$frame]=${BASH_SOURCE[1]}:$1
}

# `note_command STATUS LINE ARGUMENT...` runs before each command of the script, and gets its positional parameters.
note_command() {
    local -
    set +o xtrace +o errexit
    # Inside of a trap, and on entering a function, bash names the latest command again, or a subshell that has failed.
    if [[ $BASH_COMMAND == "$latest_command" || $BASH_COMMAND == '( '* ]]; then
        # So only the status shows that a trap has called a wrong path.
        if [[ $1 == 127 && -v is_cleaning_up && ! -s $mistakes ]]; then
            echo "the trap of EXIT has called a command that does not exist" >>"$mistakes"
        fi
        return 0
    fi
    latest_command=$BASH_COMMAND

    : "${script_files[${BASH_SOURCE[1]:-$0}]:=$PWD}"
    note_unknown_program "${BASH_SOURCE[1]:-$0}:$2" "${@:3}" || true
    # An unset variable ends a check, and with it the locals of run_traced. The traps stay, and must not end the cleanup.
    [ -v trace_descriptor ] || return 0
    note_failed_line "$1" "$2"
}

# `note_failed_line STATUS LINE` records the command before the one that note_command has seen, if it has failed unnoticed.
note_failed_line() {
    local frame=$BASHPID:$((${#FUNCNAME[@]} - 1)) callee=$BASHPID:${#FUNCNAME[@]}

    # 141 is the status after SIGPIPE: the reader of a pipe has seen enough.
    if [[ ($1 != 0 || -n ${frame_has_failed[$frame]:-}) && $1 != 141 && ${BASH_SOURCE[2]} != "${BASH_SOURCE[0]}" ]] &&
        has_failed_unnoticed "$frame" "${FUNCNAME[2]}"; then
        echo "${frame_place[$frame]}" >>"$failed_lines"
    fi

    frame_command[$frame]=$BASH_COMMAND
    frame_place[$frame]=${BASH_SOURCE[2]}:$2
    frame_has_failed[$frame]=''
    frame_command[$callee]=''
    frame_has_failed[$callee]=''
}

# `has_failed_unnoticed FRAME FUNCTION` succeeds unless that frame's last command was a condition, or its next one reads
# the status.
has_failed_unnoticed() {
    [[ $BASH_COMMAND != @(return|exit|*'$?'*|*PIPESTATUS*) ]] || return 1
    [ -n "${frame_has_failed[$1]:-}" ] || is_statement "${frame_command[$1]:-}" "$2"
}

# `is_statement COMMAND FUNCTION` succeeds if COMMAND ends a statement of FUNCTION, and is no condition there.
#
# Bash runs no trap of ERR in a function that is itself called as a condition, as in `helper || return`, so the text has
# to decide. `declare -f` prints each statement on one line, with the commands as BASH_COMMAND has them. In a doubtful
# case this fails: for a command that the function also has as a condition, and for the last one of a `case` arm.
is_statement() {
    local text next_line
    # The head of a `for` or a `case` leaves the status as it was.
    [[ -n $1 && $1 != 'for '* && $1 != 'case '* ]] || return 1
    text=${function_text[$2]:=$(declare -f "$2" | sed 's/;$//')}
    [[ $text == *" $1"$'\n'* && $text != *" $1 "[\|\&]* && $text != *" $1; "* ]] || return 1

    # The status may be that of a subshell which follows, or be read as in `done || true`.
    while [[ $text == *" $1"$'\n'* ]]; do
        text=${text#*" $1"$'\n'}
        read -r next_line <<<"$text"
        [[ $next_line != @(?(if |! )'('|';;'|@(done|fi|\})*@('||'|'&&'|'; '))* ]] || return 1
    done
}

# Prints the commands of the last check, without those of this file. Each begins with its call depth, its pid, its file
# and its line. The commands of a trap have the line 1, and are left out too.
traced_commands() {
    grep -aE '^\++[0-9]+ [0-9]+ [^ ]*:([2-9]|[0-9]{2,}): ' "$checks/trace" |
        grep -avF -e " ${BASH_SOURCE[0]}:" -e ': note_error ' -e ': note_command '
}

# Shortens the lines of traced_commands for a reader.
show_commands() { sed -E 's,^\++[0-9]+ [0-9]+ ([^ ]*/)?,+ ,' | cut -c 1-300; }

# `final_places PID` prints the FILE:LINE that has called `check`, and then those of the calls in which the check has
# ended. They are of the process PID, and of a subshell that its last line has started. Background jobs are older.
final_places() {
    local index=0
    while [ "${BASH_SOURCE[index + 1]}" = "${BASH_SOURCE[0]}" ]; do index=$((index + 1)); done
    echo "${BASH_SOURCE[index + 1]}:${BASH_LINENO[index]}"

    traced_commands | awk -v main="$1" '
        { depth = $1; sub(/^\++/, "", depth); depth += 0; pid = $2; sub(/:$/, "", $3) }
        pid == main { subshell = "" }
        pid != main && subshell == "" && !(pid in seen) { subshell = pid }
        # A new line of a function ends the calls of its former line.
        place[pid, depth] != $3 { for (deeper = depth + 1; deeper <= deepest; deeper++) delete place[pid, deeper] }
        { seen[pid]; place[pid, depth] = $3; deepest = depth > deepest ? depth : deepest }
        END {
            for (depth = 1; depth <= deepest; depth++) if (place[main, depth] != "") print place[main, depth]
            for (depth = 1; depth <= deepest; depth++) if (place[subshell, depth] != "") print place[subshell, depth]
        }'
}

# `explain_failure NAME` prints the reason, the lines at which the check has ended, its last output and its last commands.
# The reason is the text that was passed to `because`, or else what came last: a line of output, or a timeout.
explain_failure() {
    local check_pid=$BASHPID latest=$checks/output reason
    if [ -s "$checks/timeouts" ] && [ ! "$checks/output" -nt "$checks/timeouts" ]; then
        latest=$checks/timeouts
    fi
    reason=${why:-$(tail -n 1 "$latest")}

    printf 'not ok %s: %s\n' "$1" "${reason:-it has ended with status $check_status}"
    {
        final_places "$check_pid" | quote_lines 'ended at'
        explain_failed_lines
        traced_commands | tail -n 12 | show_commands
    } | sed 's/^/    /' || true
}

# Prints each line that has failed midway with the values that it had last, and then the last timeout and output.
explain_failed_lines() {
    local place
    first_ten <"$failed_lines" | while read -r place; do
        quote_lines failed <<<"$place"
        traced_commands | grep -aF " $place: " | tail -n 2 | show_commands
    done
    tail -n 1 "$checks/timeouts" | cut -c 1-300
    tail -n 40 "$checks/output"
}

# `quote_lines LABEL` reads lines FILE:LINE, and prints the first ten different ones, each with its text.
quote_lines() {
    local place
    first_ten | while read -r place; do
        echo "$1 $place: $(env -C "$first_directory" sed -n "${place##*:}s/^ *//p" "${place%:*}" 2>/dev/null)"
    done
}

first_ten() { awk '!seen[$0]++ && ++count <= 10'; }

# `skip NAME REASON` reports a skipped check. With NEED=all, it counts as a failure.
skip() {
    # shellcheck disable=SC2053
    [[ $1 == ${CHECKS:-*} ]] || return 0
    if [ "${NEED:-}" = all ]; then
        failed=$((failed + 1))
        printf 'not ok %s: skipped although NEED=all: %s\n' "$1" "$2"
    else
        skipped=$((skipped + 1))
        printf 'skipped %s: %s\n' "$1" "$2"
    fi
}

# `because TEXT` records TEXT as the reason why the check fails, and returns 1. Use it as `... || because TEXT ||
# return`.
because() {
    why=$*
    echo "$*"
    return 1
}

# `has TEXT PART...` checks that TEXT contains each PART.
has() {
    local part
    for part in "${@:2}"; do
        [[ $1 == *"$part"* ]] || because "\"$part\" is not in: $1" || return
    done
}

# `says TEXT COMMAND...` passes if COMMAND prints TEXT, whatever its status.
says() {
    local said
    said=$("${@:2}" 2>&1)
    [[ $said == *"$1"* ]] || because "${*:2} does not say '$1': $said"
}

# `refuses TEXT COMMAND...` passes if COMMAND fails, and prints TEXT.
refuses() {
    local said
    ! said=$("${@:2}" 2>&1) || because "${*:2} succeeds: $said" || return
    [[ $said == *"$1"* ]] || because "${*:2} does not say '$1': $said"
}

# `within SECONDS COMMAND...` repeats COMMAND until it succeeds, and fails after SECONDS. It pauses for twice the time of
# an attempt, between 0.1 and 3 s, because a question to an emulated machine takes the processor from its real work.
within() {
    local within_seconds=$1 end=$((SECONDS + $1)) asked_us pause_ms
    shift
    until asked_us=${EPOCHREALTIME/./} && watch_attempt "$@"; do
        # No later attempt finds a command that does not exist.
        [ ! -s "$mistakes" ] || return 1
        if [ "$SECONDS" -ge "$end" ]; then
            if [ -n "${failed_lines:-}" ]; then
                echo "not within $within_seconds s: $*" >>"$checks/timeouts"
            fi
            return 1
        fi
        # Twice the microseconds of the attempt, as milliseconds.
        pause_ms=$(((${EPOCHREALTIME/./} - asked_us) / 500))
        pause_ms=$((pause_ms < 100 ? 100 : pause_ms > 3000 ? 3000 : pause_ms))
        sleep "$((pause_ms / 1000)).$((pause_ms % 1000 / 100))"
    done
}

# `watch_attempt COMMAND...` runs COMMAND for `within`. Its failed lines count only if it succeeds in spite of them.
watch_attempt() {
    if [ -z "${failed_lines:-}" ]; then
        "$@"
        # In a trap, a bare `return` has the status from before the trap.
        return $?
    fi

    local callers_lines=$failed_lines failed_lines=$failed_lines-$BASHPID
    : >"$failed_lines"
    "$@" || return
    [ ! -s "$failed_lines" ] || cat "$failed_lines" >>"$callers_lines"
}

# `slowly COMMAND...` pauses if COMMAND fails. It is for `within`, where each attempt is expensive.
slowly() { "$@" || { sleep 5 && false; }; }

# `end_jobs PID...` ends these background jobs, unless they have ended, and waits for them.
end_jobs() {
    kill "$@" 2>/dev/null || true
    wait "$@" 2>/dev/null || true
}

# `has_finding TEXT COMMAND...` succeeds if the JSON of COMMAND has a finding with TEXT. It records the kind for
# tests/run.sh.
has_finding() {
    # shellcheck disable=SC2016 # a variable of jq
    local filter='[input | (.findings // .problems)[]? | select(.text | contains($text))][0].kind // empty'
    "${@:2}" | sed -n '/^{/,$p' | jq -nr --arg text "$1" "$filter" | grep . >>"${SEEN_FINDINGS:-/dev/null}"
    # The status of grep, which is 0 if there was such a finding.
    [ "${PIPESTATUS[3]}" = 0 ]
}

# Prints the totals, which must be the last line of the output, and fails if a check has failed or the script has a mistake.
summary() {
    note_idle_negations
    report_mistakes script || failed=$((failed + 1))
    watch_cleanup
    rm -rf "$checks"
    failed=$((failed + failed_midway)) failed_midway=0
    printf '%d passed, %d failed, %d skipped\n' "$passed" "$failed" "$skipped"
    [ "$failed" = 0 ]
}

set -o functrace
trap 'note_command $? "$LINENO" "$@"' DEBUG
