#!/usr/bin/env bash
# Runs the simulations again with the seeds of tests/sim/seeds.txt.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.." || exit
# shellcheck source=tests/kit/check.sh
. tests/kit/check.sh

# `replay SUITE TEST VARIABLE=VALUE...` runs that simulation with these variables, and fails if there is no such test.
replay() {
    env "${@:3}" cargo simulate --test "$1" "$2" 2>&1 </dev/null | tee "$checks/said" || return
    grep -q '^test result: ok. [1-9]' "$checks/said" || because "$1 has no test $2; correct tests/sim/seeds.txt"
}

while read -r -a words; do
    case ${words[0]:-} in
    '' | '#'*) ;;
    *) check "${words[*]}" replay "${words[@]}" ;;
    esac
done <tests/sim/seeds.txt
summary
