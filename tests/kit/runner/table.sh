# Reads the table of jobs, and selects those of a run. tests/run.sh sources this file.
# shellcheck shell=bash disable=SC2034,SC2154

# The names in the order of the table, and the columns by name. The column `needs` is split into two.
names=()
declare -A tier seconds load builds host_needs command kinds subjects
# The tiers of .ci/run.
ci_tiers='static quick ci'

# `is_among WORD LIST...` succeeds if the list has the word.
is_among() { [[ " ${*:2} " == *" $1 "* ]]; }

# `read_table FILE` reads the rows, and ends the run at a mistake.
read_table() {
    local line number=0 job='' heading='' needs need
    local row='^([a-z0-9.-]+) +(static|quick|ci|release-upgrades|release-data|weekly|week-[1-9]|bench|-) +([1-9][0-9]*) +([1-9][0-9]*|build|idle|alone) +([^ ]+) +([^ ].*)$'
    while read -r line || [ -n "$line" ]; do
        number=$((number + 1)) line=${line%$'\r'} line=${line//$'\t'/ }
        [[ $line == [^#]* ]] || continue
        if [[ $line == '['*']' ]]; then
            heading=${line:1:-1}
            continue
        fi
        if [[ $line == 'finds '* && -n $job ]]; then
            kinds[$job]+=" ${line#finds }"
            continue
        fi
        [[ $line =~ $row ]] || fail "$1:$number: this is no row, or its tier or load is unknown; write NAME TIER SECONDS LOAD NEEDS COMMAND, as the head of tests/jobs.txt explains" 65

        job=${BASH_REMATCH[1]}
        [ -z "${tier[$job]:-}" ] || fail "$1:$number: there is a job $job already; choose another name" 65
        IFS=, read -r -a needs <<<"${BASH_REMATCH[5]#-}"
        builds[$job]='' host_needs[$job]=''
        for need in "${needs[@]}"; do
            # A need is the name of a build, or else a need of the host. A trailing `?` is not part of the name.
            # Bash refuses an empty key, so an empty need is looked up as `,`, which names no job.
            if [ "${load[${need:-,}]:-}" = build ]; then
                builds[$job]+=" $need"
            elif is_among "${need%\?}" "${!packages[@]}"; then
                host_needs[$job]+=" $need"
            else
                fail "$1:$number: there is no need '$need'; name a build above this row, or one of tests/kit/runner/needs.sh" 65
            fi
        done

        names+=("$job")
        subjects[$job]=$heading
        tier[$job]=${BASH_REMATCH[2]} seconds[$job]=${BASH_REMATCH[3]} load[$job]=${BASH_REMATCH[4]} command[$job]=${BASH_REMATCH[6]}
    done <"$1"
}

# `is_subject WORD` succeeds if a heading of the table has the word.
is_subject() { is_among "$1" "${subjects[@]}"; }

# Prints the tiers of the rotation, in order.
weeks() { printf '%s\n' "${tier[@]}" | grep -x 'week-[1-9]' | sort -u; }

# Prints the tier of the rotation whose turn it is. A week begins on Monday, in UTC.
this_week() {
    local all
    mapfile -t all < <(weeks)
    # The epoch was a Thursday.
    [ "${#all[@]}" = 0 ] || echo "${all[($(date +%s) / 86400 + 3) / 7 % ${#all[@]}]}"
}

# `jobs_of WORD` prints the jobs of a tier, CI's jobs of a subject, or the job of that name. It fails if there is none.
jobs_of() {
    local job tiers=$1
    case $1 in
    all) tiers="$ci_tiers release-upgrades release-data weekly $(weeks | paste -s -d ' ')" ;;
    weekly) tiers="weekly $(this_week)" ;;
    release) tiers='release-upgrades release-data' ;;
    # An earlier name of that tier.
    slow) tiers=ci ;;
    esac
    for job in "${names[@]}"; do
        if [ "$job" = "$1" ] || is_among "${tier[$job]}" "$tiers"; then
            echo "$job"
        elif is_among "$1" "${subjects[$job]}" && is_among "${tier[$job]}" "$ci_tiers"; then
            echo "$job"
        fi
    done | grep .
}

# `with_builds JOB...` prints the jobs and all builds that they need. A name may occur more than once.
with_builds() {
    local job
    for job; do
        echo "$job"
        # shellcheck disable=SC2086 # a list of names
        with_builds ${builds[$job]}
    done
}

# `needs_of JOB...` prints what the jobs and their builds need of the host.
needs_of() {
    local job
    for job in $(with_builds "$@"); do tr ' ' '\n' <<<"${host_needs[$job]}"; done | sort -u
}
