#!/usr/bin/env bash
# Runs the jobs of tests/jobs.txt. tests/README.md lists them.
#
#   tests/run.sh             the tier quick: one debug build, the unit tests, a real PID 1 and a small cluster
#   tests/run.sh SUBJECT     CI's jobs for one of init, node, kubernetes, machine, sim and lint
#   tests/run.sh static      the checks that need no build. .ci/run begins with them
#   tests/run.sh ci          the tier ci: all else that .ci/run adds to the tier quick
#   tests/run.sh release     what guards data, logins and the way back. Its halves are release-upgrades and release-data
#   tests/run.sh weekly      the other platforms, packages and guides, and new seeds, with this week's long jobs
#   tests/run.sh week-N      only the long jobs of that week of the rotation
#   tests/run.sh all         all of these tiers. Like release, its halves and weekly, it continues after an interruption
#   tests/run.sh JOB...      only these jobs, after the builds that they need
#   tests/run.sh --list ...  names these jobs, and what this host lacks for them besides packages
#
#   NEED=all                 the run fails if a test cannot run here
#   LAB_BIN=DIR              built programs, in place of those that the jobs would build
#   JOB_LIMIT=SECONDS        the timeout of each job; the default is half an hour plus four times its seconds
#   JOB_TABLE=FILE           another table
#
# As root it installs the Debian packages that the jobs need, and says which. The output of a job is in
# target/test-logs/JOB.out. The last line is `N passed, N failed, N skipped`. The exit status is 0 if tests ran and none failed.
set -uo pipefail

self=$(readlink -f "${BASH_SOURCE[0]}")
case ${1:-} in -h | --help) exec sed -n '2,21s/^# \{0,1\}//p' "$self" ;; esac
# Makes relative paths absolute, before the directory changes.
for name in CARGO_TARGET_DIR JOB_TABLE K3S LAB_BIN; do
    [[ ${!name:-/} == /* ]] || export "$name=$PWD/${!name}"
done
cd "${self%/*/*}" || exit 70
say() { printf 'run: %s\n' "$*"; }
fail() {
    printf 'run: error: %s\n' "$1" >&2
    exit "${2:-70}"
}
# shellcheck source=images/lib/host.sh
. images/lib/host.sh
# shellcheck source=tests/kit/seeds.sh
. tests/kit/seeds.sh
# shellcheck source=tests/kit/limits.sh
. tests/kit/limits.sh
# shellcheck source=tests/kit/runner/needs.sh
. tests/kit/runner/needs.sh
# shellcheck source=tests/kit/runner/table.sh
. tests/kit/runner/table.sh
# shellcheck source=tests/kit/runner/tally.sh
. tests/kit/runner/tally.sh
# shellcheck source=tests/kit/runner/schedule.sh
. tests/kit/runner/schedule.sh

# Other users must be able to read what the tests make.
umask 022
# The tests read the messages of programs.
export LC_ALL=C NEED=${NEED:-} CARGO_TERM_COLOR=never RUST_BACKTRACE=${RUST_BACKTRACE:-0}
# No build of a test asks k3s's servers for its releases.
export BUILD_K3S_LIST=none
[[ $NEED =~ ^(all)?$ ]] || say "warning: NEED=$NEED is ignored; write NEED=all" >&2
require_rust "$PWD"
case $PWD in
/run/* | /var/lib/* | /var/log/*)
    # A test node has its own mounts there, which would hide the programs.
    CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-/var/tmp/clusteros-target-$(id -u)-$(cksum <<<"$PWD" | cut -d ' ' -f 1)}
    export CARGO_TARGET_DIR
    ;;
esac
target=${CARGO_TARGET_DIR:-$PWD/target}
logs=$target/test-logs

# Optimised programs name their commit. If that were HEAD, each commit would link them all again.
if [ -z "${BUILD_COMMIT:-}" ]; then
    BUILD_COMMIT=$(git log -1 --format=%H -- .cargo 'Cargo.*' src ':!*.md' 2>/dev/null)
    export BUILD_COMMIT
fi

# Only tests/soak.sh tries new seeds, so an unrelated edit neither causes nor hides a failure.
for name in "${seed_variables[@]}"; do export "$name=${!name:-1}"; done

# `obstacle JOB` prints why this host cannot run the job, if it cannot. A need that ends in `?` is no obstacle.
declare -A lacking
obstacle() {
    local need
    for need in $(needs_of "$1"); do
        [[ $need == *\? ]] || echo "${lacking[$need]:-}"
    done | grep . | head -n 1
}

# Removes from $selected the jobs that this host cannot run, and names them. With NEED=all the run ends at the first.
skip_impossible() {
    local index job reason
    for index in "${!selected[@]}"; do
        job=${selected[index]} reason=$(obstacle "${selected[index]}")
        [ -n "$reason" ] || continue
        [ "$NEED" != all ] || fail "unable to run $job: $reason; change that, or run without NEED=all" 69
        say "$job: skipped: $reason"
        record "$job" skipped 0 0 1 - - -
        unset 'selected[index]'
    done
}

# Installs the packages of the selected jobs, and notes those that are still missing in $lacking.
# shellcheck disable=SC2086 # the lists are split into their packages
install_needs() {
    local - need wanted='' missing
    set -f
    for need in $(needs_of "${selected[@]}"); do wanted+=" ${packages[${need%\?}]}"; done
    (install_packages "${linker_packages[@]}" $wanted) 7>&- 2> >(sed 's/: error: /: warning: /')

    for need in $(needs_of "${selected[@]}"); do
        missing=$(missing_packages ${packages[${need%\?}]} | paste -s -d ' ')
        if [ -n "$missing" ]; then
            lacking[$need]="it needs the packages $missing"
        fi
    done
}

# Prints a digest of what the results depend on: the sources, the variables, and the programs that they name.
fingerprint() {
    {
        echo "$NEED ${K3S:-} ${CHECKS:-}"
        find -H .cargo Cargo.* README.md images rootfs src tests "$table" ${LAB_BIN:+"$LAB_BIN"} \
            -type f -not -name '*.pyc' -exec cksum {} + | sort
    } | sha256sum
}

# Removes from $selected the jobs that have ended in an interrupted run of the same sources.
resume() {
    local index digest
    journal=$logs/journal-$words digest=$(fingerprint)
    if [ "$(head -n 1 "$journal" 2>/dev/null)" != "$digest" ]; then
        if [ -e "$journal" ]; then
            say "starting anew: the sources or the variables have changed since the interrupted run"
        fi
        echo "$digest" >"$journal"
        return
    fi

    # A job with a line in the journal has ended: that line is copied to the results, and the job is removed.
    for index in "${!selected[@]}"; do
        ! grep -m 1 "^${selected[index]} " "$journal" >>"$logs/results" || unset 'selected[index]'
    done
    say "continuing with ${#selected[@]} jobs; to start anew, remove $journal"
}

interrupted() {
    trap '' INT TERM HUP
    end_groups "${running[@]}"
    if [ -n "$journal" ]; then
        say "interrupted; 'tests/run.sh $words' continues here"
    fi
    give_back "$PWD"
    exit 130
}

# Prints the sum of the seconds for which each processor has been idle since the boot.
idle_seconds() { awk '{ print int($2) }' /proc/uptime; }

table=${JOB_TABLE:-tests/jobs.txt} is_listing='' journal='' selected=()
[ -r "$table" ] || fail "unable to read the table $table; correct JOB_TABLE" 66
read_table "$table"
case ${1:-} in
--job)
    # shellcheck source=tests/kit/runner/job.sh
    . tests/kit/runner/job.sh
    execute "$2"
    exit
    ;;
--list) is_listing=yes && shift ;;
esac

words=$*
for word in "${@:-quick}"; do
    found=$(jobs_of "$word") || fail "there is no job, tier or subject $word; 'tests/run.sh --list all' names the jobs" 64
    for job in $found; do
        is_among "$job" "${selected[@]}" || selected+=("$job")
    done
done

# The job `unit` belongs to several subjects, and runs only the tests of those that were named.
export SUBJECTS=$words
for word in "${@:-quick}"; do
    is_subject "$word" || SUBJECTS=''
done

for need in $(needs_of "${selected[@]}"); do lacking[$need]=$(lack "$need"); done
if [ -n "$is_listing" ]; then
    for job in "${selected[@]}"; do
        reason=$(obstacle "$job")
        printf '%-22s %-16s %5s s%s\n' "$job" "${tier[$job]}" "${seconds[$job]}" "${reason:+  not here: $reason}"
    done
    exit
fi

{ mkdir -p "$logs" && exec 7>"$logs/lock"; } || fail "unable to write $logs; change its owner, or set CARGO_TARGET_DIR" 73
flock --nonblock 7 || fail "another run uses $logs; wait until it has ended" 75
: >"$logs/results"
trap interrupted INT TERM HUP PIPE
idle_before=$(idle_seconds)

! is_among "$words" all release release-upgrades release-data weekly || resume
skip_impossible
install_needs
skip_impossible
if [ "$(id -u)" = 0 ]; then
    vacate_root_cgroup
fi
run_jobs "${selected[@]}"

read -r passed failed skipped < <(awk '{ ok += $3; bad += $4; skipped += $5 } END { print ok, bad, skipped }' "$logs/results")
if [ -n "$journal" ]; then
    rm "$journal"
fi

# A test leaves its directory if that has mounts. After a failure the directories stay, to be looked at.
for directory in /var/tmp/clusteros-[0-9]*; do
    owner=${directory#/var/tmp/clusteros-}
    # The directories of tests that still run stay, too, and so do those of other users.
    if [ "$failed" = 0 ] && [ ! -e "/proc/${owner%%-*}" ] && [ -O "$directory" ]; then
        rm -rf --one-file-system "$directory"
    fi
done

echo
row job result passed failed skipped began seconds cpu
sort -s -n -k 6,6 "$logs/results"
give_back "$PWD"
printf '\n%s\n%d passed, %d failed, %d skipped\n' "all in $SECONDS s, with $(($(idle_seconds) - idle_before)) s of idle processors" "$passed" "$failed" "$skipped"
[ "$failed" = 0 ] && [[ $passed != 0 || $skipped = 0 ]]
