# Runs the command of one job. tests/run.sh sources this file in the job's own process.
# shellcheck shell=bash disable=SC2154,SC2317,SC2329 # the commands of the table call the functions

# `tests ARGUMENT...` is `cargo test`.
tests() { cargo test --locked --no-fail-fast "$@"; }

# `unit_tests ARGUMENT...` is plain `cargo test`, or its part for the subjects in SUBJECTS.
unit_tests() {
    local options=() suite path
    if [ -n "$SUBJECTS" ]; then
        # With the root package selected, the other crates have the features that all builds share.
        options=(--package clusteros-init --lib)
        for path in src/*/*/Cargo.toml tests/kit/Cargo.toml; do
            is_among "$(subject_of "$path")" "$SUBJECTS" || continue
            options+=(--package "$(sed -n 's/^name = "\(.*\)"/\1/p' "$path" | head -n 1)")
        done
        while read -r suite path; do
            is_among "$(subject_of "$path")" "$SUBJECTS" || continue
            options+=(--test "$suite")
        done < <(plain_suites)
    fi
    tests "${options[@]}" "$@"
}

# `subject_of PATH` prints the subject of a crate or suite.
subject_of() {
    case $1 in
    src/cluster-node/k3s*) echo kubernetes ;;
    src/cluster-node/* | tests/node/*) echo node ;;
    # Most properties are those of the init, and they need the debug build, which no job of `sim` does.
    src/init/* | tests/init/* | tests/sim/properties/*) echo init ;;
    src/machine/* | tests/machine/*) echo machine ;;
    *) echo lint ;;
    esac
}

# Prints the name and the path of each suite that plain `cargo test` runs: the `[[test]]` sections of Cargo.toml without
# `test = false`.
plain_suites() { awk -v RS= -F '"' '/\[\[test\]\]\n/ && !/\ntest = false/ { print $2, $4 }' Cargo.toml; }

# `simulate ARGUMENT...` is `cargo test` for the optimised simulations.
simulate() {
    # A larger cache of freed memory saves 4 % of the time.
    GLIBC_TUNABLES=glibc.malloc.tcache_count=127 cargo simulate --no-fail-fast "$@"
}

# `one COMMAND...` counts a command that prints no totals as one test.
one() { "$@" && printf '\ntest result: ok. 1 passed; 0 failed\n'; }

# shellcheck source=tests/kit/release-build.sh
. tests/kit/release-build.sh

# Gives CI the init as it is shipped, and debug builds of the other programs. Optimising those would take ten minutes.
collect_ci_programs() {
    install -D --strip -t "$target/ci-programs" "$(container_programs "$host_arch")"/{clusteros-init,clusteros-wrap,logd,initctl} \
        "$built"/debug/{node-agent,gossipd,applianced}
}

# `execute JOB` runs its command, with the variables that name the results of its builds.
execute() {
    local built
    built=$target/$(rustc -vV | sed -n 's/^host: //p')
    if is_among programs "${builds[$1]}"; then export LAB_BIN=${LAB_BIN:-$built/release}; fi
    if is_among ci-programs "${builds[$1]}"; then export LAB_BIN=${LAB_BIN:-$target/ci-programs}; fi
    if is_among debug "${builds[$1]}" && [ "$1" != ci-programs ]; then export LAB_BIN=${LAB_BIN:-$built/debug}; fi
    if is_among programs-arm64 "${builds[$1]}"; then LAB_BIN_ARM64=$(container_programs arm64) && export LAB_BIN_ARM64; fi
    if is_among gate-modules "${builds[$1]}"; then export GATE_MODULES=$built/release/examples/bench-modules; fi
    if is_among api-server "${builds[$1]}"; then export API_SERVER=$built/debug/examples/api-server; fi
    if is_among last-release "${builds[$1]}"; then export RELEASES=$target/releases/dev; fi
    if is_among releases "${builds[$1]}"; then export RELEASES=$target/releases/release; fi
    export SEEN_FINDINGS=$logs/$1.findings RUNNING_CHECK=$logs/$1.check
    rm -f "$SEEN_FINDINGS" "$RUNNING_CHECK"
    is_among "${load[$1]}" build alone || export RUSTC_WRAPPER=$PWD/tests/kit/runner/no-compiler

    # With autogroups, the kernel uses the niceness of the session, and not that of the process.
    [ "${load[$1]}" != idle ] || { echo 19 >/proc/self/autogroup; } 2>/dev/null

    echo "--- ${command[$1]}"
    TIMEFORMAT=$'\n--- cpu %0U %0S'
    time (eval "${command[$1]}")
}
