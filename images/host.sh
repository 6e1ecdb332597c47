# shellcheck shell=bash
# Finds Rust and installs packages on the host. The scripts that install or build something source this file.

# Root's login shell has these directories in PATH, but sudo and su may not.
PATH=$PATH:/usr/sbin:/sbin

# Under sudo, the scripts use the caller's Rust, which rustup has put into the caller's home. Another cargo in PATH
# wins, except Debian's, which may be too old.
export HOME=${HOME:-/root}
caller=$HOME
if [ -n "${SUDO_USER:-}" ]; then
    # The user is unknown in a chroot that sudo has entered.
    caller=$(getent passwd "$SUDO_USER" | cut -d: -f6) || caller=$HOME
    # After `sudo -E`, HOME is still the caller's, and cargo would leave root's files in ~/.cargo.
    [ "$(id -u)" != 0 ] || HOME=/root
fi
case $(command -v cargo || true) in
'' | /usr/bin/cargo)
    for found in "${CARGO_HOME:-$HOME/.cargo}" "$caller/.cargo"; do
        [ ! -x "$found/bin/cargo" ] || PATH=$found/bin:$PATH
    done
    ;;
esac
found=$(command -v cargo || true)
[[ $found != */.cargo/bin/cargo ]] || caller=${found%/.cargo/bin/cargo}
if [ -d "$caller/.rustup" ]; then export RUSTUP_HOME=${RUSTUP_HOME:-$caller/.rustup}; fi
unset found caller

# REPOSITORY: gives what sudo made in its target/ to the owner of the repository, so that the owner can build there
# again.
give_back() {
    [ -n "${SUDO_USER:-}" ] && [ -z "${CARGO_TARGET_DIR:-}" ] && [ -d "$1/target" ] || return 0
    # images/build keeps a root of Debian there, whose files are root's.
    # A file that another build removes meanwhile is no failure.
    find "$1/target" -path "$1/target/images/debian" -prune -o -exec chown -h "$(stat -c %u:%g "$1")" {} + || true
}

# DIR: waits until no other build uses it. The caller closes descriptor 8 for programs that stay.
alone() {
    exec 8>"$1/build.lock"
    flock --nonblock 8 || {
        say "waiting for another build"
        flock 8
    }
}

# What cargo needs of Debian: rustup brings no linker, and a static program needs libc.a.
# shellcheck disable=SC2034 # for the callers
linker_packages=(cc:build-essential)
[ ! -e /etc/debian_version ] || linker_packages+=(/usr/include/stdio.h:libc6-dev)

# COMMAND:PACKAGE...: prints the packages whose commands are missing, one a line. A COMMAND that begins with a slash is
# a file. A PACKAGE may be a pattern for apt-get.
missing_packages() {
    local pair
    for pair; do
        type -P "${pair%%:*}" >/dev/null || [[ $pair == /* && -e ${pair%%:*} ]] || echo "${pair##*:}"
    done | sort -u
}

# COMMAND:PACKAGE...: installs the missing packages of Debian, or calls the caller's `fail`. It waits up to five minutes
# for the lock of another installation, since a machine that has just booted updates itself.
install_packages() {
    local missing log end=$((SECONDS + 300))
    mapfile -t missing < <(missing_packages "$@")
    [ "${#missing[@]}" != 0 ] || return 0
    if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
        fail "unable to install ${missing[*]}: that needs root and apt-get; install them by hand"
    fi
    say "installing ${missing[*]}"
    log=$(mktemp --tmpdir clusteros-apt-XXXXXX.log)
    export DEBIAN_FRONTEND=noninteractive
    until { LC_ALL=C apt-get update && LC_ALL=C apt-get install -y --no-install-recommends "${missing[@]}"; } >"$log" 2>&1 8>&- 9>&-; do
        if [ "$SECONDS" -ge "$end" ] || ! grep -q 'Could not get lock' "$log"; then
            fail "unable to install ${missing[*]}: apt-get failed; see $log: $(tail -n 1 "$log")"
        fi
        sleep 3
    done
    rm "$log"
}
