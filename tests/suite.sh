#!/usr/bin/env bash
# Runs the tests of a Rust suite that have one of the tags, on this host. tests/README.md lists the tags.
#
#   tests/suite.sh SUITE TAG... [OPTION...]     the options are those of `cargo test --`, such as --list
set -euo pipefail
repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "$repo"
# shellcheck source=tests/kit/tags.sh
. tests/kit/tags.sh

# The suite and its tags are the arguments before the first option.
words=()
while [[ -n ${1:-} && $1 != -* ]]; do
    words+=("$1")
    shift
done
[ "${#words[@]}" -ge 2 ] || { sed -n '2,4s/^# \{0,1\}//p' tests/suite.sh >&2 && exit 64; }

suite=(cargo test --locked --test "${words[0]}" --)
names=$(tagged "${words[0]}" "${words[*]:1}" "${suite[@]}")
# Other users must be able to read the tests' files, and the nodes would inherit ignored signals.
umask 022
# shellcheck disable=SC2086 # each name is one word
exec env --default-signal "${suite[@]}" --include-ignored --exact $names "$@"
