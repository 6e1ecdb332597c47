#!/usr/bin/env bash
# Types the README's commands, as they stand, on a minimal Debian 13 that has only what the README asks for. An ordinary
# user with sudo types them, in a home of mode 700. It needs root, debootstrap, and a network for apt, rustup and cargo.
#
#   tests/lab/fresh-debian.sh
#
# The clone has the commit of this checkout, and its changes to tracked files.
# Prints `ok NAME` or `not ok NAME: why` for each check, and the totals as the last line.
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/debian.sh
. "$repo/tests/kit/debian.sh"
# shellcheck source=tests/kit/page.sh
. "$repo/tests/kit/page.sh"

root=/var/tmp/clusteros-fresh-$$
clone=/home/owner/clusteros-init
command_limit=5400
# The pid of the unshare process that holds the system's namespaces.
holder=

leave() {
    if [ -n "$holder" ]; then
        as_owner sudo images/lab.sh down --purge >/dev/null 2>&1
        kill -KILL "$holder"
        wait "$holder" 2>/dev/null
    fi
    rm -rf --one-file-system "$root"
}
trap leave EXIT
trap 'exit 130' INT TERM HUP

# --- the system ----------------------------------------------------------------------------------------------------

# `as_root COMMAND...` runs COMMAND in the system, without the variables of this host.
as_root() {
    local init
    # The only child of unshare is the system's PID 1.
    read -r init _ <<<"$(<"/proc/$holder/task/$holder/children")"
    nsenter --target "$init" --mount --pid --uts --ipc env -i PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive "$@"
}

# `as_owner COMMAND...` runs COMMAND in the clone, after a login.
as_owner() { as_root su --login owner --command "cd $clone && exec ${*@Q}"; }

install_debian() {
    debootstrap --variant=minbase --include=sudo trixie "$root" || return
    cp -L /etc/resolv.conf "$root/etc/"
    printf '127.0.0.1 localhost %s\n' "$(uname -n)" | cat - /etc/hosts >"$root/etc/hosts"
    # A host behind a proxy that inspects TLS has its CA there.
    mkdir -p "$root/usr/local/share"
    if [ -d /usr/local/share/ca-certificates ]; then
        cp -R /usr/local/share/ca-certificates "$root/usr/local/share/"
    fi

    # The user's answers to the questions of apt and sudo.
    echo 'APT::Get::Assume-Yes "true";' >"$root/etc/apt/apt.conf.d/answers"
    echo 'owner ALL=(ALL:ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/owner"
    echo force-unsafe-io >"$root/etc/dpkg/dpkg.cfg.d/tests"
    in_debian "$root" apt-get update || return
    in_debian "$root" useradd --create-home --shell /bin/bash owner || return
    chmod 700 "$root/home/owner"

    git clone --quiet --no-hardlinks "$repo" "$root$clone" || return
    git -C "$repo" diff --binary HEAD | git -C "$root$clone" apply --index --allow-empty || return
    in_debian "$root" chown -R owner: "$clone"
}

# The root is pivoted, since the kernel refuses user namespaces in a chroot. bash reaps the orphans.
boot() {
    # shellcheck disable=SC2016 # the variables are the inner shell's
    setsid unshare --fork --kill-child --pid --mount --uts --ipc bash -ec '
        mount --bind "$0" "$0"
        cd "$0"
        mount -t proc proc proc
        mount --rbind /sys sys
        mount --rbind /dev dev
        mount -t tmpfs -o mode=755 tmpfs run
        pivot_root . mnt
        exec /usr/bin/env -i /bin/bash -c "umount -l /mnt; touch /run/booted; sleep infinity; exit"' "$root" </dev/null 3>&- &
    holder=$!
    within "$generous" as_root test -e /run/booted
}

# --- the README ----------------------------------------------------------------------------------------------------

# `type_line_with PART` types the line of the README's first block that has PART, and removes it from that block.
type_line_with() {
    typed=$(grep -F -m 1 -- "$1" <<<"$block") || because "$place has no line with: $1" || return
    block=$(grep -vxF -- "$typed" <<<"$block") || true
    attempt as_owner
}

prerequisites() {
    read_guide ../../README Install
    follow 'apt-get install' as_owner || return
    follow 'rustup default' as_owner || return
    ! as_owner sh -c 'command -v micromamba' || because "the system has more than the README asks for" || return
    echo "# $(as_owner rustc --version)" >&3
}

installs() {
    take 'cargo build' || return
    block=$typed
    type_line_with 'cargo build' || return
    type_line_with 'sudo install' || return
    as_owner clusteros-init --version | grep 'static)$'
}

lab_runs() {
    type_line_with 'images/lab.sh up' || return
    grep -qx '20 of 20 pings' <<<"$printed" || because "there is no full mesh" || return
    ! grep -E 'Compiling clusteros-appliance' <<<"$printed" ||
        because "the lab has compiled the machine's crates" || return

    # The output ends with a command to try, which is typed next.
    typed=${printed##*try: }
    attempt as_owner || return
    [ "$(grep -c '^peer: ' <<<"$printed")" = 4 ] || because "the advised command shows no four peers"
}

tests_pass() {
    if ! type_line_with 'tests/run.sh'; then
        # The system is removed at the end, with its logs.
        grep -a -A 3 -E 'panicked at|^not ok' "$root$clone"/target/test-logs/*.out | cut -c 1-400 | sed 's/^/# /' >&3
        return 1
    fi
    echo "# tests/run.sh: $(tail -n 1 <<<"$printed")" >&3
    [[ $(tail -n 1 <<<"$printed") =~ ^[1-9][0-9]*' passed, 0 failed, 0 skipped'$ ]] || because "not every test has run"
}

all_is_typed() {
    [ -z "$block" ] || because "the README has commands that the test lacks: $block" || return
    nothing_remains
}

# Descriptor 3 is for output that is not the result of a check.
exec 3>&1
check debian install_debian
step boot boot
step prerequisites prerequisites
if [ "$failed" = 0 ]; then
    check install installs
    check examples as_owner tests/init/readme.sh
    check lab lab_runs
    check tests tests_pass
    check cargo-test follow 'cargo test' as_owner
    check all-is-typed all_is_typed
fi
summary
