#!/usr/bin/env bash
# Runs the tests. tests/README.md describes the groups.
#
#   tests/run.sh             the quick groups: style unit sample ns lab
#   tests/run.sh slow        mesh rest build gate sim cross kubernetes upgrade disk image boot old-kernel guides fuzz
#   tests/run.sh ci          the quick and the slow groups, without sample
#   tests/run.sh release     what only a release needs: lifetimes install disk-faults privileged services packages lossy arm64
#   tests/run.sh GROUP...    only these, in this order
#   NEED=all tests/run.sh    a test that cannot run here fails instead of being skipped
#
# As root it installs the Debian packages that the groups use, and says which. Without root it skips what needs them.
# LAB_BIN names a directory of built programs. The output of each step is in target/test-logs/GROUP/STEP.out.
# The last line is `N passed, N failed, N skipped`, and the exit status is 0 only if nothing failed.
set -uo pipefail

self=$(readlink -f "${BASH_SOURCE[0]}")
cd "${self%/*/*}" || exit 70
say() { printf 'run: %s\n' "$*"; }
fail() {
    printf 'run: error: %s\n' "$1" >&2
    exit "${2:-70}"
}
# shellcheck source=images/host.sh
. images/host.sh
# shellcheck source=tests/kit/tally.sh
. tests/kit/tally.sh
# shellcheck source=tests/groups.sh
. tests/groups.sh

# The tests read the messages of programs.
export LC_ALL=C NEED=${NEED:-} CARGO_TERM_COLOR=never RUST_BACKTRACE=${RUST_BACKTRACE:-0}
command -v cargo >/dev/null || fail "unable to find cargo: Rust is not installed; see https://rustup.rs"
case $PWD in
/run/* | /var/lib/* | /var/log/*)
    # A test node has its own mounts there, which would hide the programs.
    CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-/var/tmp/clusteros-target-$(id -u)-$(cksum <<<"$PWD" | cut -d ' ' -f 1)}
    export CARGO_TARGET_DIR
    ;;
esac
target=${CARGO_TARGET_DIR:-$PWD/target}
release=$target/$(rustc -vV | sed -n 's/^host: //p')/release
logs=$target/test-logs
group_timeout=${GROUP_LIMIT:-3000}

# The same sources have the same seeds. Without git the seed is 1.
seed=$(git ls-tree -r HEAD Cargo.lock src tests/sim tests/swim tests/together tests/year 2>/dev/null | grep -v '\.md$\|src/docs/') &&
    seed=$(git hash-object --stdin <<<"$seed" | head -c 11)
seed=$((16#${seed}1))
for name in SIM_FIRST SWIM_SEED YEAR_SEED FAULTS_SEED CHAOS_SEED CHURN_SEED PROPTEST_RNG_SEED; do export "$name=${!name:-$seed}"; done
# libFuzzer's seed is a positive int.
export FUZZ_SEED=${FUZZ_SEED:-$((seed % 2 ** 31))}

# Each group runs in a process group of its own, so that a timeout ends all that it has started.
if [ "${1:-}" = --group ]; then
    steps=$logs/$2
    # An output without a result counts as a failure.
    # shellcheck disable=SC2317,SC2329 # bash calls it
    command_not_found_handle() { echo "$1: command not found" | tee "$steps/not-found.out" >&2 && return 127; }
    "group_${2//-/_}"
    exit
fi

# --- running -----------------------------------------------------------------------------------------------------------

# Prints the sum of the seconds for which each processor has been idle since the boot.
idle_seconds() { awk '{ print int($2) }' /proc/uptime; }

# NAME RESULT PASSED FAILED SKIPPED BEGAN SECONDS CPU IDLE: prints a row of the table.
row() { printf '%-13s %-7s %7s %7s %7s %7s %7s %7s %7s\n' "$@"; }

# GROUP: runs it, prints its report, and appends its row to the table.
run() {
    local steps=$logs/$1 began=$SECONDS result=ok ok=0 bad=0 skipped=0 cpu=0 idle status
    idle=$(idle_seconds)
    say "$1: started"
    rm -rf "$steps" && mkdir "$steps"
    timeout --kill-after=10 "$group_timeout" "$self" --group "$1" >"$steps/log" 2>&1 </dev/null &
    echo $! >"$steps/pid"
    wait $!
    status=$?
    rm "$steps/pid"
    {
        report_steps
        sed 's/^/    /' "$steps/log"
        if [ "$status" != 0 ] || [ $((ok + bad + skipped)) = 0 ]; then
            if [ "$status" = 124 ]; then say "$1: timed out after $group_timeout s"; else say "$1: exit status $status"; fi
            bad=$((bad > 0 ? bad : 1))
        fi
        if [ "$NEED" = all ] && [ "$skipped" != 0 ]; then
            say "$1: $skipped skipped although NEED=all"
            bad=$((bad + skipped)) skipped=0
        fi
        [ "$bad" = 0 ] || result=FAILED
        say "$1: $result, $ok passed, $bad failed, $skipped skipped, $((SECONDS - began)) s"
    } >"$steps/report"
    cat "$steps/report"
    row "$1" "$result" "$ok" "$bad" "$skipped" "$began" $((SECONDS - began)) "$cpu" $(($(idle_seconds) - idle)) >>"$table"
}

# NAME COMMAND...: runs a build for later groups, and appends its row to the table. It counts as no test, since a group
# that lacks the build fails.
prepare() {
    local log=$logs/$1.log began=$SECONDS result=built idle user system TIMEFORMAT='%0U %0S'
    idle=$(idle_seconds)
    { time "${@:2}" >"$log" 2>&1 </dev/null; } 2>"$log.time" || result=unbuilt
    read -r user system < <(tail -n 1 "$log.time")
    rm "$log.time"
    [ "$result" = built ] || show_failures "$log"
    say "$1: $result, $((SECONDS - began)) s"
    row "($1)" "$result" - - - "$began" $((SECONDS - began)) $((user + system)) $(($(idle_seconds) - idle)) >>"$table"
    [ "$result" = built ]
}

# NAME ARGUMENT...: builds these tests, so that the groups do not wait for each other's builds. The subshell keeps the CPU
# time of other jobs out of the measurement.
compile() (prepare "$1" cargo test --locked --no-run "${@:2}")

# PGID: whether that process group has no process any more.
has_ended() { ! kill -0 -- "-$1" 2>/dev/null; }

stop() {
    local group running
    trap '' INT TERM HUP
    running=$(cat "$logs"/*/pid 2>/dev/null)
    # The jobs go first, since they would start further groups.
    jobs -p | xargs -r kill 2>/dev/null
    for group in $running; do kill "$group" 2>/dev/null; done
    # The tests remove their nodes and mounts when they exit.
    for group in $running; do
        (. tests/kit/check.sh && rmdir "$checks" && within 30 has_ended "$group") || kill -KILL -- "-$group"
    done
    rm -f "$logs"/*/pid
    give_back "$PWD"
    exit 130
}

# --- what the host must have -------------------------------------------------------------------------------------------

# WORD LIST...: whether the list has the word.
has() { [[ " ${*:2} " == *" $1 "* ]]; }

# REASON GROUP...: says that those of these groups that are to run will skip tests. With NEED=all the run ends here.
cannot() {
    local group affected=()
    for group in "${@:2}"; do ! has "$group" "${groups[@]}" || affected+=("$group"); done
    [ "${#affected[@]}" != 0 ] || return 0
    [ "$NEED" != all ] || fail "unable to run every test of ${affected[*]}: $1; change that, or run without NEED=all" 69
    say "warning: tests of ${affected[*]} will be skipped: $1"
}

check_host() {
    local group
    if [ "$(id -u)" != 0 ]; then
        cannot "they need root" "${root_groups[@]}"
    elif ! unshare --pid --fork --mount --net true 2>/dev/null; then
        cannot "root may not make namespaces here" "${root_groups[@]}"
    fi
    [ -c /dev/net/tun ] || cannot "there is no /dev/net/tun" lab mesh rest image guides packages kubernetes upgrade disk install disk-faults
    command -v micromamba >/dev/null || cannot "micromamba, which fetches Kubernetes, is not installed" kubernetes
    if [ "$(uname -m)" != x86_64 ] || ! grep -qsx ID=debian /etc/os-release; then
        cannot "their machines boot a kernel of Debian for amd64, and this host is another system" "${guest_groups[@]}"
    fi
    for group in image guides services packages; do
        [[ $PWD != /run/* ]] || ! has "$group" "${groups[@]}" ||
            fail "unable to run the group $group in $PWD: its containers mount over /run; clone into another directory" 69
    done
}

# COMMAND:PACKAGE...: installs the missing packages, or warns.
try_to_install() { (install_packages "$@") 2> >(sed 's/: error: /: warning: /'); }

install_for_groups() {
    local group wanted all=()
    for group in "${groups[@]}"; do
        read -r -d '' -a wanted <<<"${packages[$group]}"
        all+=("${wanted[@]}")
    done
    try_to_install "${all[@]}"
    for group in "${groups[@]}"; do
        read -r -d '' -a wanted <<<"${packages[$group]}"
        mapfile -t wanted < <(missing_packages "${wanted[@]}")
        [ "${#wanted[@]}" = 0 ] || cannot "they need the packages ${wanted[*]}" "$group"
    done
}

# --- in this order -----------------------------------------------------------------------------------------------------

run_named() {
    local group
    for group in "${groups[@]}"; do run "$group"; done
}
case $* in
'') groups=("${quick_groups[@]}") order=run_quick ;;
slow) groups=("${slow_groups[@]}") order=run_slow ;;
ci) groups=("${ci_groups[@]}") order=run_ci ;;
release) groups=("${release_groups[@]}") order=run_release ;;
-h | --help) exec sed -n '2,13s/^# \{0,1\}//p' "$self" ;;
*) groups=("$@") order=run_named ;;
esac
for group in "${groups[@]}"; do
    has "$group" "${all_groups[@]}" ||
        fail "there is no group $group; name some of ${all_groups[*]}, or one of slow, ci and release alone" 64
done
mkdir -p "$logs" || exit
table=$logs/table
: >"$table"
rm -f "$logs"/*/pid
trap stop INT TERM HUP
trap 'jobs -p | xargs -r kill 2>/dev/null' EXIT
idle_before=$(idle_seconds)
check_host
try_to_install "${linker_packages[@]}"
cargo fetch --locked >"$logs/fetch.log" 2>&1 || say "warning: unable to fetch all crates, see $logs/fetch.log; trying with those that are here"
say "the seed is $seed"
# apt uses one processor for minutes, so the longest build begins first.
case $order in run_slow | run_ci | run_release) start_release_build ;; esac
install_for_groups
"$order"

for group in "${groups[@]}"; do
    grep -q "^$group " "$table" || row "$group" not-run 0 1 0 - - - - >>"$table"
done
read -r passed failed skipped < <(awk '{ ok += $3; bad += $4; skipped += $5 } END { print ok, bad, skipped }' "$table")

# A test leaves its directory if that has mounts. After a failure the directories stay, to be looked at.
for directory in /var/tmp/clusteros-[0-9]*; do
    owner=${directory#/var/tmp/clusteros-}
    # The directories of tests that still run stay, too.
    [ "$failed" != 0 ] || [ -e "/proc/${owner%%-*}" ] || [ ! -O "$directory" ] || rm -rf --one-file-system "$directory"
done

echo
row group result passed failed skipped began seconds cpu idle
sort -s -n -k 6,6 "$table"
give_back "$PWD"
printf '\n%s\n%d passed, %d failed, %d skipped\n' "all in $SECONDS s, with $(($(idle_seconds) - idle_before)) s of idle processors" "$passed" "$failed" "$skipped"
[ "$failed" = 0 ]
