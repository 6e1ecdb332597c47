# Draws a seeded sample of the checks that are slow on an emulated processor. Sourced, not run.
# shellcheck shell=bash

# COUNT: copies the names on standard input, one a line. If SAMPLE_SEED is set, it copies only COUNT of them, which
# depend on that seed, and says so.
sample() {
    local name names
    [ -n "${SAMPLE_SEED:-}" ] || { cat && return; }
    mapfile -t names
    echo "sample: $1 of ${#names[@]} further checks, by SAMPLE_SEED=$SAMPLE_SEED" >&2
    for name in "${names[@]}"; do
        echo "$(sha256sum <<<"$SAMPLE_SEED $name") $name"
    done | sort | awk -v "count=$1" 'NR <= count { print $NF }'
}
