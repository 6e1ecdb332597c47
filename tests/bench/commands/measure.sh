# Times commands for run.sh, which sets SCALE. Only the samples go to stdout.
# shellcheck shell=bash

exec {samples}>&1 >&2

# `scaled SMALL LARGE` prints the one for this run.
scaled() { if [ "$SCALE" = small ]; then echo "$1"; else echo "$2"; fi; }

# `measure LABEL COMMAND...` prints the label, the elapsed time and the CPU time. A command that fails ends the run,
# since its time would mean nothing.
measure() {
    local TIMEFORMAT='%3R %3U %3S' times errors
    errors=$(mktemp)
    if ! times=$({ time "${@:2}" >/dev/null 2>"$errors" {samples}>&-; } 2>&1); then
        echo "bench: error: '$1' has failed: $(tail -c 1000 "$errors")"
        exit 1
    fi
    rm "$errors"
    LABEL=$1 awk '{ printf "%s\t%.0f\t%.0f\n", ENVIRON["LABEL"], 1000 * $1, 1000 * ($2 + $3) }' <<<"$times" >&"$samples"
}

# `typed COMMAND...` measures a command under its own words.
typed() { measure "$*" "$@"; }
