# Functions for the shell tests, which source this file. They run and count checks, and wait for a condition with a
# timeout.
# shellcheck shell=bash

# The tests parse the messages of programs, and some locales write EPOCHREALTIME with a comma.
export LC_ALL=C
# No build of a test asks k3s's servers for its releases.
export BUILD_K3S_LIST=${BUILD_K3S_LIST:-none}
passed=0 failed=0 skipped=0 why=
checks=$(mktemp -d)
# If CHECKS is set, only the checks whose name matches that pattern run.

# `check NAME FUNCTION [ARG...]` runs FUNCTION, counts the result, and prints `ok NAME (seconds)` or `not ok NAME: why`.
# The reason is the text that FUNCTION passed to `because`, or else the last line of its output.
check() {
    local name=$1 began=$EPOCHREALTIME
    shift
    # shellcheck disable=SC2053 # CHECKS is a glob pattern
    [[ $name == ${CHECKS:-*} ]] || return 0
    why=
    if "$@" >"$checks/output" 2>&1; then
        passed=$((passed + 1))
        printf 'ok %s (%d.%01d s)\n' "$name" $(((${EPOCHREALTIME/./} - ${began/./}) / 1000000)) $(((${EPOCHREALTIME/./} - ${began/./}) / 100000 % 10))
    else
        failed=$((failed + 1))
        printf 'not ok %s: %s\n' "$name" "${why:-$(tail -n 1 "$checks/output")}"
        tail -n 40 "$checks/output" | sed 's/^/    /'
    fi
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

# `within SECONDS COMMAND...` repeats COMMAND until it succeeds, and fails after SECONDS. It pauses for twice the time of
# an attempt, between 0.1 and 3 s, because a question to an emulated machine takes the processor from its real work.
within() {
    local end=$((SECONDS + $1)) asked_us pause_ms
    shift
    until asked_us=${EPOCHREALTIME/./} && "$@"; do
        [ "$SECONDS" -lt "$end" ] || return 1
        pause_ms=$(((${EPOCHREALTIME/./} - asked_us) / 500))
        pause_ms=$((pause_ms < 100 ? 100 : pause_ms > 3000 ? 3000 : pause_ms))
        sleep "$((pause_ms / 1000)).$((pause_ms % 1000 / 100))"
    done
}

# `slowly COMMAND...` pauses if COMMAND fails. It is for `within`, where each attempt is expensive.
slowly() { "$@" || { sleep 5 && false; }; }

# `has_finding TEXT COMMAND...` succeeds if the JSON of COMMAND has a finding with TEXT. It records the kind for
# tests/run.sh.
has_finding() {
    # shellcheck disable=SC2016 # a variable of jq
    local filter='[input | (.findings // .problems)[]? | select(.text | contains($text))][0].kind // empty'
    "${@:2}" | sed -n '/^{/,$p' | jq -nr --arg text "$1" "$filter" | grep . >>"${SEEN_FINDINGS:-/dev/null}"
    [ "${PIPESTATUS[3]}" = 0 ]
}

# Prints the totals, which must be the last line of the output, and fails if a check has failed.
summary() {
    rm -rf "$checks"
    printf '%d passed, %d failed, %d skipped\n' "$passed" "$failed" "$skipped"
    [ "$failed" = 0 ]
}
