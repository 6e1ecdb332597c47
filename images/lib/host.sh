# shellcheck shell=bash
# Finds Rust and installs packages on the host. The scripts that install or build something source this file.

# Root's login shell has these directories in PATH, but sudo and su may not.
PATH=$PATH:/usr/sbin:/sbin

# Under sudo, the scripts use the Rust toolchain that rustup has installed in the invoking user's home. A cargo that is
# already in PATH takes precedence, except Debian's, which is too old.
export HOME=${HOME:-/root}
caller=$HOME
if [ -n "${SUDO_USER:-}" ]; then
    # The lookup fails in a chroot that was entered with sudo, where that user does not exist.
    caller=$(getent passwd "$SUDO_USER" | cut -d: -f6) || caller=$HOME
    # After `sudo -E`, HOME is still the invoking user's, and cargo would leave root-owned files in that ~/.cargo.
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

# `require_rust REPOSITORY` calls `fail` unless cargo is installed, with a compiler that is new enough.
require_rust() {
    local oldest present
    oldest=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$1/Cargo.toml")
    command -v cargo >/dev/null || fail "unable to build: there is no cargo here, and Rust $oldest or later is needed; get it from https://rustup.rs"

    present=$(rustc --version | cut -d ' ' -f 2) || true
    [[ $present == [0-9]* ]] || fail "unable to build: rustc does not run; with rustup, run 'rustup default stable'"
    ! printf '%s\n' "$oldest" "$present" | sort --version-sort --check=quiet || return 0
    if [ -x "$(dirname "$(command -v cargo)")/rustup" ]; then
        fail "unable to build: Rust $oldest or later is needed, and this is $present; run 'rustup update stable'"
    fi
    fail "unable to build: Rust $oldest or later is needed, and this is $present; get it from https://rustup.rs"
}

# `give_back REPOSITORY` changes the owner of the files in target/ to the repository's owner after a build under sudo,
# so that this user can build there again.
give_back() {
    [ -n "${SUDO_USER:-}" ] && [ -z "${CARGO_TARGET_DIR:-}" ] && [ -d "$1/target" ] || return 0
    # target/images/debian is skipped: it is a Debian root file system, whose files must keep their owners. Errors are
    # ignored, because a concurrent build may remove files.
    find "$1/target" -path "$1/target/images/debian" -prune -o -exec chown -h "$(stat -c %u:%g "$1")" {} + || true
}

# `alone DIR` waits for the build lock of DIR, and holds it on descriptor 8. The caller must close that descriptor for
# programs that outlive the build.
alone() {
    exec 8>"$1/build.lock"
    flock --nonblock 8 || {
        say "waiting for another build"
        flock 8
    }
}

# Moves all processes out of a container's root cgroup. On cgroup v2, only the host's own root can have processes and
# also enable controllers for its children. Only that root has no file cgroup.type.
vacate_root_cgroup() {
    local root=/sys/fs/cgroup pid pids try
    [[ -e $root/cgroup.type && -w $root/cgroup.procs ]] || return 0

    # A process may fork while the others are moved.
    for ((try = 0; try < 10; try++)); do
        mapfile -t pids <"$root/cgroup.procs"
        [ "${#pids[@]}" != 0 ] || return 0
        mkdir -p "$root/init"
        for pid in "${pids[@]}"; do { echo "$pid" >"$root/init/cgroup.procs"; } 2>/dev/null || true; done
    done
}

# cargo needs these Debian packages: rustup installs no linker, and static linking needs libc.a.
# shellcheck disable=SC2034 # read by the scripts that source this file
linker_packages=(cc:build-essential)
[ ! -e /etc/debian_version ] || linker_packages+=(/usr/include/stdio.h:libc6-dev)

# `missing_packages COMMAND:PACKAGE...` prints the packages whose commands are missing, one per line. A COMMAND that
# begins with a slash is a file that must exist. A PACKAGE may be a pattern for apt-get.
missing_packages() {
    local pair
    for pair; do
        type -P "${pair%%:*}" >/dev/null || [[ $pair == /* && -e ${pair%%:*} ]] || echo "${pair##*:}"
    done | sort -u
}

# `install_packages COMMAND:PACKAGE...` installs each Debian package whose command is missing, and calls `fail` if it
# cannot. It waits up to five minutes for apt's lock, which automatic updates may hold just after a boot.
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
