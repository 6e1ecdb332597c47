#!/usr/bin/env bash
# Runs rustfmt, clippy and shellcheck on all code, the tests too.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
# shellcheck source=tests/kit/check.sh
. tests/kit/check.sh

{ cargo fmt --version && cargo clippy --version; } >/dev/null 2>&1 || rustup component add rustfmt clippy
mapfile -t scripts < <(grep -rlE '^(#!.*[/ ](ba)?sh$|# shellcheck shell=)' .ci .github images tests --exclude='*.rs' --exclude-dir=golden)

check format cargo fmt --check
check shellcheck shellcheck -x "${scripts[@]}"
check clippy cargo clippy --quiet --locked --all-targets -- -D warnings
# --all-targets leaves out the suites with `test = false`, even if they are named beside it.
check clippy-suites cargo clippy --quiet --locked --test '*' -- -D warnings
summary
