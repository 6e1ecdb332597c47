#!/usr/bin/env bash
# Every test, group by group.
#
#   tests/run.sh             all groups: style unit ns sim build nodes; nodes is lab, image and boot side by side
#   tests/run.sh GROUP...     only these, in this order
#   NEED=all tests/run.sh    what cannot run here is a failure, not a skip
#
# For a fresh Debian or Ubuntu with Rust. As root it installs the Debian packages that are missing and says which; without
# root it skips what needs them. LAB_BIN names a folder of built programs for lab, image and boot; else `build` makes them.
#
# Each group's whole output is kept in target/test-logs/GROUP.log. The last line is `N passed, N failed, N skipped`, and the
# exit status is 0 only if nothing failed.
set -uo pipefail

cd "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/.." || exit 70
# shellcheck source=images/host.sh
. images/host.sh
# What programs say is read here and there.
export LC_ALL=C NEED=${NEED:-} CARGO_TERM_COLOR=never RUST_BACKTRACE=${RUST_BACKTRACE:-0}
target=${CARGO_TARGET_DIR:-$PWD/target}
logs=$target/test-logs
groups=(style unit ns sim build nodes)
# Minutes on 2 processors, with nothing built yet. What finds most faults is first.
declare -A minutes=([style]=3 [unit]=3 [ns]=7 [sim]=8 [build]=5 [nodes]=22 [lab]=12 [image]=3 [boot]=12)
# No group may hang for ever.
limit=${GROUP_LIMIT:-1800}

say() { printf 'run: %s\n' "$*"; }
fail() {
    printf 'run: error: %s\n' "$1" >&2
    exit "${2:-70}"
}

# --- what the machine must have --------------------------------------------------------------------------------------

# COMMAND:PACKAGE, or for apt-get a pattern of packages: not every release has docker-cli or docker-compose-v2
tools=(
    cc:gcc c++:g++ readelf:binutils serf:serf wg:wireguard-tools ip:iproute2 ping:iputils-ping
    iptables-restore:iptables nft:nftables qemu-system-x86_64:qemu-system-x86 cpio:cpio depmod:kmod shellcheck:shellcheck unshare:util-linux setpriv:util-linux jq:jq
    tini:tini dumb-init:dumb-init catatonit:catatonit strace:strace valgrind:valgrind scriptreplay:bsdutils zsh:zsh fish:fish groff:groff-base
    dockerd:docker.io 'docker:^docker(\.io|-cli)$' debootstrap:debootstrap podman:podman
    runc:runc mke2fs:e2fsprogs sysctl:procps dh:debhelper lintian:lintian
)
# Docker's own packages have it as a plugin, without a command of that name.
docker compose version >/dev/null 2>&1 || tools+=('docker-compose:^docker-compose(-v2)?$')

install_tools() {
    local pair missing=()
    for pair in "${tools[@]}"; do
        command -v "${pair%%:*}" >/dev/null || missing+=("${pair##*:}")
    done
    [ -e /usr/lib/x86_64-linux-gnu/libc.a ] || [ "$(uname -m)" != x86_64 ] || missing+=(libc6-dev)
    # The package busybox has the same command, which runs in no empty root.
    dpkg -s busybox-static >/dev/null 2>&1 || missing+=(busybox-static)
    if [ "${#missing[@]}" = 0 ]; then
        return
    fi
    if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
        say "warning: unable to install ${missing[*]}: that needs root and apt-get; tests that need them are skipped"
        return
    fi
    say "installing ${missing[*]}"
    if ! apt_install "$logs/install.log" "${missing[@]}"; then
        say "warning: unable to install ${missing[*]}: apt-get failed, see $logs/install.log; tests that need them are skipped"
    fi
}

# --- counting --------------------------------------------------------------------------------------------------------

passed=0 failed=0 skipped=0
table=()

# N passed, N failed, N skipped in this group so far
ok=0 bad=0 left=0

# NAME COMMAND...: runs it, and writes into the group's output how long it took.
timed() {
    local name=$1 TIMEFORMAT="took %0R s (processor %0U + %0S): $1"
    shift
    time "$@"
}

# NAME COMMAND...: one check of a group, counted by its exit status; its output goes where the group's goes.
one() {
    local name=$1
    shift
    echo "--- $name: $*"
    if timed "$name" "$@"; then
        ok=$((ok + 1))
        echo "ok $name"
    else
        bad=$((bad + 1))
        echo "not ok $name"
    fi
}

# Tests under cargo.
tests() { results cargo test --locked "$@"; }

# COMMAND...: counted from its `test result:` lines. A test that cannot run here passes for cargo and prints
# `skipped: NAME: REASON`.
results() {
    local out=$logs/cargo.$BASHPID line here=0 status
    echo "--- $*"
    # No pipe: a process that outlives the tests would keep it open.
    timed "$*" "$@" >"$out" 2>&1
    status=$?
    cat "$out"
    while read -r line; do
        if [[ $line =~ ([0-9]+)\ passed\;\ ([0-9]+)\ failed\;\ ([0-9]+)\ ignored ]]; then
            ok=$((ok + BASH_REMATCH[1])) bad=$((bad + BASH_REMATCH[2])) left=$((left + BASH_REMATCH[3]))
            here=$((here + BASH_REMATCH[2]))
        fi
    done < <(grep '^test result:' "$out")
    line=$(grep -c 'skipped: [^ ]*: ' "$out")
    ok=$((ok - line)) left=$((left + line))
    rm -f "$out"
    # It did not compile, or was ended before it could say how it went.
    if [ "$status" != 0 ] && [ "$here" = 0 ]; then
        bad=$((bad + 1))
        echo "not ok: $1 ended with $status"
    fi
}

# A shell group counts for itself, and ends with the line `N passed, N failed, N skipped`.
script() {
    local out=$logs/script.$BASHPID status last
    if [ ! -x "$1" ]; then
        left=$((left + 1))
        echo "skipped $1: it is not there"
        return
    fi
    timed "$*" "$@" >"$out" 2>&1
    status=$?
    cat "$out"
    last=$(grep -E '^[0-9]+ passed, [0-9]+ failed, [0-9]+ skipped$' "$out" | tail -n 1)
    rm -f "$out"
    if [[ $last =~ ^([0-9]+)\ passed,\ ([0-9]+)\ failed,\ ([0-9]+)\ skipped$ ]]; then
        ok=$((ok + BASH_REMATCH[1])) bad=$((bad + BASH_REMATCH[2])) left=$((left + BASH_REMATCH[3]))
        [ "$status" = 0 ] || [ "${BASH_REMATCH[2]}" != 0 ] || bad=$((bad + 1))
    else
        bad=$((bad + 1))
        echo "not ok $1: ended with $status and without its sum"
    fi
}

# FUNCTION...: all at the same time, each with what it prints and counts.
# shellcheck disable=SC2030,SC2031 # each counts for itself first
at_once() {
    local lane counts
    for lane; do
        rm -f "$logs/$lane.count"
        (
            ok=0 bad=0 left=0
            "$lane"
            echo "$ok $bad $left" >"$logs/$lane.count"
        ) >"$logs/$lane.lane" 2>&1 &
    done
    wait
    for lane; do
        cat "$logs/$lane.lane"
        read -r -a counts 2>/dev/null <"$logs/$lane.count" || counts=(0 1 0)
        ok=$((ok + counts[0])) bad=$((bad + counts[1])) left=$((left + counts[2]))
        rm -f "$logs/$lane".{lane,count}
    done
}

# --- the groups ------------------------------------------------------------------------------------------------------

group_style() {
    if ! { cargo fmt --version && cargo clippy --version; } >/dev/null 2>&1; then
        rustup component add rustfmt clippy
    fi
    one format cargo fmt --check
    one clippy cargo clippy --locked --all-targets -- -D warnings
    tests --test style -- --nocapture
}

# Tests that need nothing of the host, beside the simulation.
pure=(machine node properties rpc table wire)

group_unit() {
    local name arguments=(--lib)
    for name in "${pure[@]}"; do
        arguments+=(--test "$name")
    done
    tests --no-fail-fast "${arguments[@]}" -- --nocapture
}

group_sim() {
    local seed
    # What passed once passes again: the same sources have the same seeds, and every change of them has others. Without
    # git it is 1.
    seed=$(git ls-tree -r HEAD Cargo.lock src tests/sim tests/swim tests/together 2>/dev/null | grep -v 'src/docs/') &&
        seed=$(git hash-object --stdin <<<"$seed" | head -c 11)
    seed=$((16#${seed}1))
    echo "seeds from $seed"
    # Each of them takes all processors by itself, so that what it prints is its own time. A larger cache of freed memory is
    # 4 % of it.
    GLIBC_TUNABLES=glibc.malloc.tcache_count=127 SIM_LIVES=${SIM_LIVES:-400000} SIM_FIRST=${SIM_FIRST:-$seed} SWIM_SEED=${SWIM_SEED:-$seed} tests --profile sim --no-default-features --features gossip,mesh --test sim --test swim --test together -- --nocapture --test-threads=1
    script tests/fuzz/run.sh
}

# All others that Cargo.toml lists, so that none is forgotten; but what only measures.
group_ns() {
    local name
    others=()
    while read -r name; do
        [[ " ns mesh style sim swim together bench-gate bench-gossip bench-init ${pure[*]} " == *" $name "* ]] || others+=(--test "$name")
    done < <(sed -n '/^\[\[test\]\]/,/^$/s/^name = "\(.*\)"/\1/p' Cargo.toml)
    one built cargo test --locked --no-run --test ns --test mesh "${others[@]}"
    # They wait more than they work.
    at_once inits tunnels members nodes
}
inits() {
    tests --test ns -- --nocapture
    # Once more as on a kernel that does not reap for us.
    CLUSTEROS_REAP=loop tests --test ns -- --nocapture
}
# What only the kernel's WireGuard, cgroup controllers or a machine can show is for group boot: there they are for certain.
elsewhere=(--skip kernel:: --skip limits:: --skip machine:: --skip figures:: --skip clock_is_a_day_back --skip rest::)
# tests/mesh/released.sh runs these, with the programs of earlier commits.
elsewhere+=(--skip released::)
tunnels() { tests --test mesh -- --nocapture "${elsewhere[@]}" --skip membership::; }
members() { tests --test mesh -- --nocapture membership::; }
nodes() { tests --no-fail-fast "${others[@]}" -- --nocapture "${elsewhere[@]}"; }

group_build() {
    one pid1-alone cargo build --locked --no-default-features --bin clusteros-init
    one release cargo build --locked --release --bins
    local bin
    for bin in clusteros-init logd initctl gossipd node-agent; do
        one "static-$bin" is_static "$release/$bin"
        one "stripped-$bin" is_stripped "$release/$bin"
    done
    one unwinding-node-agent has_unwind_tables "$release/node-agent"
    one own-start starts_with_its_own
    # None of them measures time.
    at_once released limits
    script tests/readme.sh "$release"
    (cd "$release" && stat --format 'size %n %s bytes' clusteros-init logd initctl gossipd node-agent)
}
released() {
    # What a release alone does: it starts a command by itself before libc is there.
    RELEASED=$release/clusteros-init tests --test ns -- --nocapture command:: wrap:: signals:: ending::
    script tests/footprint.sh "$release"
}
limits() { script tests/bench/gate/run "$release"; }

# A program that names no interpreter and no library runs in an empty image.
is_static() {
    [ -x "$1" ] && ! readelf --wide --program-headers "$1" | grep -q INTERP && ! readelf --dynamic "$1" | grep -q NEEDED
}

# The linker only warns when it does not find the start that it was told, and then PID 1 loses early signals.
starts_with_its_own() {
    [ "$(uname -m)" = x86_64 ] || return 0
    local at
    at=$((16#$(readelf --file-header "$release/clusteros-init" | sed -n 's/.*Entry point address: *0x//p')))
    # mov rbx,rdx; mov eax,14 (rt_sigprocmask)
    objdump --disassemble --start-address=$at --stop-address=$((at + 8)) "$release/clusteros-init" |
        grep -A1 'mov *%rdx,%rbx' | grep -q 'mov *.0xe,%eax'
}

# Without them the first error of WireGuard in user space, as by a stray datagram, ends it where RUST_BACKTRACE is set.
has_unwind_tables() { readelf --wide --sections "$1" | grep -q ' \.eh_frame '; }

is_stripped() { [ -x "$1" ] && ! readelf --wide --sections "$1" | grep -qE '\.(symtab|debug_info)'; }

programs() {
    if [ -z "${LAB_BIN:-}" ]; then
        cargo build --locked --release --bins || return
        export LAB_BIN=$release
    fi
}

# They wait more than they work. Only the disks have the processors to themselves at first.
group_nodes() {
    programs || return
    at_once rest crowd
}
crowd() {
    disks
    at_once machines labs faults
}
labs() {
    at_once namespaces containers stick
    group_image
}
# With the k3s that K3S or PATH names, else with a stand-in.
group_lab() {
    programs || return
    disks
    at_once namespaces containers stick faults
}
disks() { script tests/boot/disk.sh; }
faults() { script tests/boot/faults.sh; }
namespaces() { script tests/lab/run.sh; }
containers() { K3S=${K3S:-$(command -v k3s)} script tests/image/run.sh; }
stick() {
    script tests/boot/install.sh
    # With the programs that the one before has installed.
    script tests/boot/lease.sh
}
group_image() {
    script tests/image/clone.sh
    programs || return
    # Each waits for its own machines.
    at_once services packages
}
services() { script tests/image/services.sh; }
packages() { script tests/image/packages.sh; }
group_boot() {
    programs || return
    # Ten minutes, nearly without work.
    at_once rest machines
}
rest() { REST_MINUTES=10 tests --test mesh -- --nocapture rest::; }
machines() {
    script tests/boot/run.sh
    # Each keeps a processor busy.
    at_once tunnels_of_kernel hosts
}
tunnels_of_kernel() { results tests/mesh/machine.sh; }
hosts() {
    results tests/cgroup/machine.sh
    results tests/chaos/machine.sh
    results tests/k3s/machine.sh
    results tests/gossip/machine.sh
    script tests/image/machine.sh
}

# --- running them ----------------------------------------------------------------------------------------------------

# Runs in a process of its own, so that a group that hangs can be ended with all that it started.
if [ "${1:-}" = --group ]; then
    release=$target/$(rustc -vV | sed -n 's/^host: //p')/release
    # A group that ends before its tests, a build that failed say, has one failure.
    "group_$2" || [ "$bad" != 0 ] || bad=1
    printf '%d %d %d\n' "$ok" "$bad" "$left" >"$logs/$2.count"
    exit 0
fi

run() {
    local group=$1 began=$SECONDS result=ok
    say "$group: started, takes about ${minutes[$group]} min on 2 processors"
    rm -f "$logs/$group.count"
    timeout --kill-after=10 "$limit" "$0" --group "$group" >"$logs/$group.log" 2>&1 </dev/null &
    current=$!
    wait "$current"
    local status=$?
    current=
    if read -r ok bad left 2>/dev/null <"$logs/$group.count"; then :; else
        ok=0 bad=1 left=0
        [ "$status" != 124 ] || say "$group: not done after $limit seconds"
    fi
    rm -f "$logs/$group.count"
    if [ "$NEED" = all ] && [ "$left" != 0 ]; then
        say "$group: $left skipped although NEED=all"
        bad=$((bad + left)) left=0
    fi
    [ "$bad" = 0 ] || result=FAILED
    passed=$((passed + ok)) failed=$((failed + bad)) skipped=$((skipped + left))
    awk '/^size |skipped:? / || /^took / && $2 >= 20 { print "    " $0 }' "$logs/$group.log"
    if [ "$bad" != 0 ]; then
        # A panic's reason follows its place.
        awk '/panicked at/ { more = 4 } /^not ok|\.\.\. FAILED|^error/ && more < 1 { more = 1 }
            more > 0 { print "    " NR ":" substr($0, 1, 400); more-- }' "$logs/$group.log" | head -n 60
        tail -n 60 "$logs/$group.log" | sed 's/^/    | /'
        say "$group: the whole output is in $logs/$group.log"
    fi
    say "$group: $result, $ok passed, $bad failed, $left skipped, $((SECONDS - began)) s"
    table+=("$(printf '%-8s %-7s %7d %7d %7d %8d' "$group" "$result" "$ok" "$bad" "$left" $((SECONDS - began)))")
}

current=
stop() {
    [ -z "$current" ] || kill "$current" 2>/dev/null
    [ -z "$current" ] || wait "$current"
    give_back "$PWD"
    exit 130
}
trap stop INT TERM HUP

if [ "$#" != 0 ]; then
    for group; do
        [ -n "${minutes[$group]:-}" ] || fail "there is no group $group; there are ${groups[*]} lab image boot" 64
    done
    groups=("$@")
fi
command -v cargo >/dev/null || fail "unable to find cargo: Rust is not installed; see https://rustup.rs"
mkdir -p "$logs" || exit
install_tools
cargo fetch --locked >"$logs/fetch.log" 2>&1 || say "warning: unable to fetch all crates, see $logs/fetch.log; trying with those that are here"

for group in "${groups[@]}"; do
    run "$group"
done

give_back "$PWD"
# What tests left that had mounts of their own; a failed one is left to be looked at.
for left in /var/tmp/clusteros-[0-9]*; do
    owner=${left#/var/tmp/clusteros-}
    # Not those of other tests that run now.
    [ "$failed" != 0 ] || [ -e "/proc/${owner%%-*}" ] || rm -rf --one-file-system "$left"
done

printf '\n%-8s %-7s %7s %7s %7s %8s\n' group result passed failed skipped seconds
printf '%s\n' "${table[@]}"
printf '\n%d passed, %d failed, %d skipped\n' "$passed" "$failed" "$skipped"
[ "$failed" = 0 ]
