#!/usr/bin/env bash
# Fuzzes every target for a fixed time, starting from the seeds in tests/sim/fuzz/corpus. It needs a C++ compiler, but
# no nightly Rust, since LLVM's SanitizerCoverage pass instruments the code.
#
#   tests/sim/fuzz/run.sh                 every target for FUZZ_SECONDS (4) each
#   tests/sim/fuzz/run.sh TARGET...       only these
#   tests/sim/fuzz/run.sh --build         only build the fuzzer
#   FUZZ_PROFILE=dev tests/sim/fuzz/run.sh    without optimisation: the build takes a third of the time
#
# FUZZ_JOBS (2) targets run at once.
# FUZZ_SEED sets libFuzzer's seed. New inputs are stored in target/fuzz/corpus/TARGET, and those that fail in
# target/fuzz/broken. The last line is `N passed, N failed, N skipped`.
set -uo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")" || exit 70
out=${CARGO_TARGET_DIR:-$PWD/../../../target}/fuzz
seconds=${FUZZ_SECONDS:-4} profile=${FUZZ_PROFILE:-release}
passed=0 failed=0

if ! command -v c++ >/dev/null; then
    echo "skipped: fuzz: there is no C++ compiler"
    echo "0 passed, 0 failed, 1 skipped"
    exit 0
fi
# These flags replace crt-static, since the fuzzer's runtime needs dynamic linking.
export RUSTFLAGS='-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table -Cllvm-args=-sanitizer-coverage-trace-compares'
if ! cargo build --locked --profile "$profile" --example fuzz --target-dir "$out"; then
    echo "0 passed, 1 failed, 0 skipped"
    exit 1
fi
[ "$*" != --build ] || exit 0
program=$(find "$out" -path "*/${profile/dev/debug}/examples/fuzz" -type f -perm -u+x | head -n 1)
if [ "$#" = 0 ]; then
    set -- table events notify request snapshot values lines import packets streams clients nodes records \
        node-yaml manifest membership alerts
fi
mkdir -p "$out/broken"

# `fuzz TARGET` fuzzes TARGET in one process, and stores its log and exit status in $out.
fuzz() {
    mkdir -p "$out/corpus/$1"
    FUZZ_TARGET=$1 "$program" -seed="${FUZZ_SEED:-0}" -max_total_time="$seconds" -timeout=120 -rss_limit_mb=2048 -print_final_stats=1 \
        -artifact_prefix="$out/broken/$1-" "$out/corpus/$1" "corpus/$1" >"$out/$1-$profile.log" 2>&1
    echo $? >"$out/$1-$profile.status"
}
for target; do
    rm -f "$out/$target-$profile.status"
    fuzz "$target" &
    [ "$(jobs -rp | wc -l)" -lt "${FUZZ_JOBS:-2}" ] || wait -n
done
wait
for target; do
    if [ "$(cat "$out/$target-$profile.status")" = 0 ]; then
        passed=$((passed + 1))
        echo "ok $target: $(sed -n 's/^stat::number_of_executed_units: */runs /p' "$out/$target-$profile.log"), $(grep -o 'cov: [0-9]*' "$out/$target-$profile.log" | tail -n 1)"
    else
        failed=$((failed + 1))
        echo "not ok $target"
        tail -n 40 "$out/$target-$profile.log"
    fi
done
echo "$passed passed, $failed failed, 0 skipped"
[ "$failed" = 0 ]
