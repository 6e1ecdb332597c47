#!/usr/bin/env bash
# Runs the tests that make random choices, and the fuzzer, in rounds with new seeds. It needs root.
#
#   tests/run.sh soak               it ends at a failure, or after SOAK_MINUTES (60) if each step has run once
#   SOAK_SEED=N CHECKS='year-*' tests/run.sh soak      begins with that seed, and has only these steps
#
# Add the seed of a simulation that has failed to tests/sim/seeds.txt.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
# shellcheck source=tests/kit/check.sh
. tests/kit/check.sh
# shellcheck source=tests/kit/seeds.sh
. tests/kit/seeds.sh
[ $# = 0 ] || exec sed -n '2,7s/^# \{0,1\}//p' tests/soak.sh

# A test that skips itself would count as passed.
export NEED=all
end=$((60 * ${SOAK_MINUTES:-60}))
# libFuzzer's seed is a positive int.
seed=${SOAK_SEED:-$((SRANDOM % 2 ** 30 + 1))}
first_seed=$seed

# The soak ends at a failure, or when the time is up and the first round is complete.
is_over() { ((failed != 0 || (SECONDS >= end && seed != first_seed))); }
# `seeded_check NAME [VARIABLE=VALUE...] COMMAND...` runs the check NAME-SEED, unless the soak is over.
seeded_check() { is_over || check "$1-$seed" env "${@:2}"; }
tests=(cargo test --locked --test)
simulate=(cargo simulate --test)

until is_over; do
    for name in "${seed_variables[@]}"; do export "$name=$seed"; done
    before=$passed

    seeded_check lifetimes "${simulate[@]}" sim
    seeded_check properties "${tests[@]}" properties
    seeded_check fuzz FUZZ_SECONDS=20 tests/sim/fuzz/run.sh
    seeded_check swim "${simulate[@]}" swim
    seeded_check together NAT_FIRST="$seed" "${simulate[@]}" together
    seeded_check year STORMS=10 "${simulate[@]}" year
    seeded_check faults "${tests[@]}" faults
    seeded_check chaos CHAOS=120 "${tests[@]}" chaos
    seeded_check churn CHURN_NODES=20 CHURN_MINUTES=2 "${tests[@]}" mesh churn::
    seeded_check twenty LAB_NIGHTLY=1 CHECKS='@(up|twenty)' tests/lab/run.sh
    seeded_check month WEEK_NODES=9 WEEK_DAYS=30 "${simulate[@]}" together all_are_together

    # If no check has passed in this round, another round is pointless.
    if [ "$passed" = "$before" ]; then
        break
    fi
    # A step uses up to 100,000 seeds in a row.
    seed=$((seed + 100000))
done
summary
