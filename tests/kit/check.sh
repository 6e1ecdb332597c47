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
# If CHECKS is set, only the checks whose name matches that pattern run.

# `check NAME FUNCTION [ARG...]` runs FUNCTION, counts the result, and prints `ok NAME (seconds)` or `not ok NAME: why`.
#
# The check also fails if one of its lines fails outside of a condition. Where that is expected, write `|| true` or
# `|| status=$?`. Such a line does not end FUNCTION.
check() {
    local name=$1 began=$EPOCHREALTIME check_status
    shift
    # shellcheck disable=SC2053 # CHECKS is a glob pattern
    [[ $name == ${CHECKS:-*} ]] || return 0
    why='' failed_lines=()
    : >"$checks/timeouts"
    # The call depth of the check's own lines.
    echo $((${#FUNCNAME[@]} + 2)) >"$checks/depth"

    run_traced "$@" >"$checks/output" 2>&1

    if [ "$check_status" != 0 ]; then
        failed=$((failed + 1))
        explain_failure "$name"
    elif [ "${#failed_lines[@]}" != 0 ]; then
        failed_midway=$((failed_midway + 1))
        printf 'not ok %s: a line has failed, and the check went on\n' "$name"
        { quote_lines failed "${failed_lines[@]}" && tail -n 40 "$checks/output"; } | sed 's/^/    /'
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
    local - trace_descriptor BASH_XTRACEFD check_pid=$BASHPID failed_depth=0
    # shellcheck disable=SC2016 # bash expands it for each command
    local PS4='+${#FUNCNAME[@]} ${BASH_SOURCE[0]:-}:$LINENO: '
    # What an earlier check has left in the background goes on writing to the old file.
    rm -f "$checks/trace"
    exec {trace_descriptor}>>"$checks/trace"
    BASH_XTRACEFD=$trace_descriptor

    trap 'note_failed_line "$LINENO"' ERR
    trap 'note_return $?' RETURN
    set +o errexit -o errtrace -o functrace -o xtrace
    # This must not be part of a condition, in which bash would not run the trap of ERR.
    "$@"
    check_status=$?
    set +o xtrace
    trap - ERR RETURN
    exec {trace_descriptor}>&-
}

# `watch_lines COMMAND...` is for a check whose body is a subshell. It also fails if a line of COMMAND has failed.
watch_lines() {
    local check_pid=$BASHPID body_status
    echo $((${#FUNCNAME[@]} + 1)) >"$checks/depth"
    "$@"
    body_status=$?

    [ "${#failed_lines[@]}" != 0 ] || return "$body_status"
    quote_lines failed "${failed_lines[@]}"
    return 1
}

# `note_failed_line NUMBER` records a line that has failed. It ignores the lines of this file, and those of subshells,
# whose status their caller checks.
note_failed_line() {
    if [ "$BASHPID" = "$check_pid" ] && [ "${BASH_SOURCE[1]}" != "${BASH_SOURCE[0]}" ]; then
        failed_lines+=("${BASH_SOURCE[1]}:$1")
        failed_depth=${#FUNCNAME[@]}
    fi
}

# `note_return STATUS` forgets a failed line that was the last of its function. The caller sees that status, and may
# expect it: bash runs the trap of ERR even inside of `! FUNCTION`.
note_return() {
    if [ "${#FUNCNAME[@]}" = "$failed_depth" ]; then
        [ "$1" = 0 ] || unset 'failed_lines[-1]'
        failed_depth=0
    fi
}

# Prints the commands of the last check, without those of this file. Each begins with its call depth, its file and its
# line. The commands of a trap have the line 1, and are left out too.
traced_commands() {
    grep -aE '^\++[0-9]+ [^ ]*:([2-9]|[0-9]{2,}): ' "$checks/trace" | grep -avF -e " ${BASH_SOURCE[0]}:" -e ': note_failed_line ' -e ': note_return '
}

# `explain_failure NAME` prints the reason, the line at which the check has ended, its last output and its last commands.
# The reason is the text that was passed to `because`, or the last line of the output, or the wait that has timed out.
explain_failure() {
    local reason place
    reason=${why:-$(cat "$checks"/{timeouts,output} | tail -n 1)}
    place=$(traced_commands | grep -aE "^\++$(<"$checks/depth") " | tail -n 1 | cut -d ' ' -f 2)

    printf 'not ok %s: %s\n' "$1" "${reason:-it has ended with status $check_status}"
    {
        if [ -n "$place" ]; then
            quote_lines 'ended at' "${place%:}"
        fi
        quote_lines failed "${failed_lines[@]}" | grep -vF " $place " || true
        tail -n 1 "$checks/timeouts" | cut -c 1-300
        tail -n 40 "$checks/output"
        traced_commands | tail -n 12 | sed -E 's,^\++[0-9]+ ([^ ]*/)?,+ ,' | cut -c 1-300
    } | sed 's/^/    /' || true
}

# `quote_lines LABEL FILE:LINE...` prints the first ten different places, each with its line.
quote_lines() {
    local place
    for place in "${@:2}"; do
        echo "$1 $place: $(env -C "$first_directory" sed -n "${place##*:}s/^ *//p" "${place%:*}" 2>/dev/null)"
    done | awk '!seen[$0]++ && ++count <= 10'
}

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
    until asked_us=${EPOCHREALTIME/./} && "$@"; do
        if [ "$SECONDS" -ge "$end" ]; then
            if [ -n "${check_pid:-}" ]; then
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

# Prints the totals, which must be the last line of the output, and fails if a check has failed.
summary() {
    rm -rf "$checks"
    failed=$((failed + failed_midway)) failed_midway=0
    printf '%d passed, %d failed, %d skipped\n' "$passed" "$failed" "$skipped"
    [ "$failed" = 0 ]
}
