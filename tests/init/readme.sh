#!/usr/bin/env bash
# Runs the examples of the README verbatim. Each `sh` block below a comment `prints:` must print that comment's lines in
# order. Other lines may come between them, and a line may have more text at its end.
#
#   tests/init/readme.sh DIR      as root, with the built programs in DIR
#   tests/init/readme.sh          as a user with sudo, with the installed programs; the examples leave their files
set -uo pipefail
readme=$(dirname "$(readlink -f "$0")")/../../README.md
passed=0 failed=0

if [ $# != 0 ]; then
    # The examples must not write to the host's /run and /var/log.
    [ "${2:-}" = inside ] || exec unshare --mount --propagation private bash "$0" "$1" inside
    mount -t tmpfs none /run &&
        mount -t tmpfs none /var/log || exit 70

    PATH=$(cd "$1" && pwd):$PATH
    # This replaces sudo, because the real one would reset PATH.
    # shellcheck disable=SC2317,SC2329 # the examples call it
    sudo() { "$@"; }
    export -f sudo
fi
scratch=$(mktemp -d) && cd "$scratch" || exit 70
trap 'rm -rf "$scratch"' EXIT

# `example NUMBER` writes the expected lines of that example to the file `want`, and its commands to `text`.
example() {
    # `listing` is set within the comment, `armed` from there to the end of its `sh` block, and `inside` in that block.
    awk -v wanted="$1" '
        /^<!-- prints: / { number++; sub(/^<!-- prints: /, ""); listing = armed = 1 }
        listing { over = sub(/ -->$/, ""); if (number == wanted) print > "want"; if (over) listing = 0; next }
        /^```/ && inside { inside = armed = 0; next }
        $0 == "```sh" && armed { inside = 1; next }
        inside && number == wanted { print > "text" }
    ' "$readme"
}

for ((number = 1; ; number++)); do
    rm -f want text
    example "$number"
    [ -e want ] || break
    timeout --foreground 60 bash text >out 2>&1 </dev/null
    # Succeeds if each expected line begins a line of the output, in order. Runs of spaces count as one.
    if awk 'NR == FNR { want[NR] = $0; count = NR; next }
            { line = $0; gsub(/ +/, " ", line); expected = want[at + 1]; gsub(/ +/, " ", expected) }
            at < count && index(line, expected) == 1 { at++ }
            END { exit at != count }' want out; then
        passed=$((passed + 1))
        echo "ok example $number"
    else
        failed=$((failed + 1))
        echo "not ok example $number: it prints"
        sed 's/^/    /' out
    fi
done
# It is a failure if fewer than two examples were found.
[ "$((passed + failed))" -ge 2 ] || failed=$((failed + 1))
echo "$passed passed, $failed failed, 0 skipped"
[ "$failed" = 0 ]
