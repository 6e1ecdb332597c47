#!/usr/bin/env bash
# Runs the lints on all code, the tests too.
#
#   tests/lint.sh [format|shellcheck|dependencies|python|clippy]...     the default is all of them
#   tests/lint.sh advisories      asks RustSec's database, so its result changes without a commit
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
# shellcheck source=tests/kit/check.sh
. tests/kit/check.sh

target=${CARGO_TARGET_DIR:-$PWD/target}
# The fuzzer is a workspace of its own.
fuzzer=tests/sim/fuzz/Cargo.toml

# `require_component NAME COMMAND` installs that part of Rust, unless cargo has the command.
require_component() { cargo "$2" --version >/dev/null 2>&1 || rustup component add "$1"; }

format() {
    require_component rustfmt fmt || return
    cargo fmt --check -- --color never || because 'the format differs; run: cargo fmt' || return
    cargo fmt --check --manifest-path "$fuzzer" -- --color never ||
        because "the format differs; run: cargo fmt --manifest-path $fuzzer"
}

shell_scripts() {
    grep -rlZE '^(#!.*[/ ](ba)?sh$|# shellcheck shell=)' .ci .github images tests --exclude='*.rs' --exclude-dir=golden
}

pass_shellcheck() { shell_scripts | xargs -0 -n 20 -P "$(nproc)" shellcheck -x; }

# A test finds these in its own files, but only when it runs.
have_no_idle_negation() {
    local found
    found=$(shell_scripts | xargs -0 awk -f tests/kit/negations.awk) || return
    [ -z "$found" ] || because "$found"
}

# `from_conda PROGRAM VERSION ARGUMENT...` runs a program of which Debian has no package.
from_conda() {
    local prefix=$target/$1-$2
    [ -x "$prefix/bin/$1" ] || micromamba create --yes --quiet --always-copy --root-prefix "$checks/mamba" \
        --prefix "$prefix" --no-deps --override-channels --channel conda-forge "$1=$2" || return
    "$prefix/bin/$1" "${@:3}"
}

# `deny CHECK...` runs cargo-deny, which .cargo/deny.toml configures.
deny() { from_conda cargo-deny 0.19.0 --locked check "$@"; }

# The excluded files are older than this lint.
python_scripts() {
    from_conda ruff 0.16.9 check --isolated --no-cache \
        --exclude tests/backup/damaged_histories.py,tests/backup/histories.py \
        --exclude tests/init/supervisor/compare.py,tests/init/supervisor/lifetimes.py .github images src tests
}

fuzzer_is_locked() {
    cargo tree --locked --manifest-path "$fuzzer" >/dev/null ||
        because "the fuzzer's Cargo.lock is out of date; run: cargo update --workspace --manifest-path $fuzzer"
}

# With CUSTOM_LIBFUZZER_PATH set, libfuzzer-sys compiles no C++.
clippy_of_fuzzer() {
    CUSTOM_LIBFUZZER_PATH=$target/libfuzzer.a \
        cargo clippy --quiet --locked --manifest-path "$fuzzer" --target-dir "$target" --examples -- -D warnings
}

if [ $# = 0 ]; then
    set -- format shellcheck dependencies python clippy
fi
for lint; do
    case $lint in
    format) check format format ;;
    shellcheck)
        check shellcheck pass_shellcheck
        check negations have_no_idle_negation
        ;;
    dependencies)
        check licences-and-versions deny bans licenses sources
        check lock-of-the-fuzzer fuzzer_is_locked
        ;;
    python) check ruff python_scripts ;;
    advisories) check advisories deny advisories ;;
    clippy)
        require_component clippy clippy
        check clippy cargo clippy --quiet --locked --all-targets -- -D warnings
        # --all-targets leaves out the suites with `test = false`, even if they are named beside it.
        check clippy-suites cargo clippy --quiet --locked --test '*' -- -D warnings
        check clippy-fuzzer clippy_of_fuzzer
        ;;
    # Prints the usage from the top of this file.
    *) sed -n '2,5s/^# \{0,1\}//p' tests/lint.sh >&2 && exit 64 ;;
    esac
done
summary
