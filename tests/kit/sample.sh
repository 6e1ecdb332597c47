# Selects a reproducible sample of the checks that are slow on an emulated CPU. Test scripts source this file.
# shellcheck shell=bash

# `sample COUNT` copies names, one per line, from standard input to standard output. If SAMPLE_SEED is set, it copies
# only COUNT of them, chosen by that seed, and notes this on standard error.
sample() {
    local name names
    [ -n "${SAMPLE_SEED:-}" ] || { cat && return; }
    mapfile -t names
    echo "sample: $1 of ${#names[@]} further checks, by SAMPLE_SEED=$SAMPLE_SEED" >&2
    for name in "${names[@]}"; do
        echo "$(sha256sum <<<"$SAMPLE_SEED $name") $name"
    done | sort | awk -v "count=$1" 'NR <= count { print $NF }'
}
