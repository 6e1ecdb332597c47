# The groups of tests: what each runs, and what it needs of the host. tests/run.sh sources it, and sets $target, $release
# and $seed. The functions one, libtest and script are those of tests/kit/tally.sh.
# shellcheck shell=bash disable=SC2034,SC2154

quick_groups=(style unit sample ns lab)
slow_groups=(mesh rest build gate sim cross kubernetes upgrade disk image boot old-kernel guides fuzz)
release_groups=(lifetimes install disk-faults privileged services packages lossy arm64)
# The group sim runs the simulations of the group sample, with more seeds.
ci_groups=(style unit ns lab "${slow_groups[@]}")
all_groups=("${quick_groups[@]}" "${slow_groups[@]}" "${release_groups[@]}")
# These groups run most of their tests only as root.
root_groups=(ns lab mesh rest build gate kubernetes upgrade disk image boot old-kernel guides install disk-faults privileged
    services packages lossy arm64)
# These groups boot Debian's kernel for amd64.
guest_groups=(upgrade disk boot old-kernel install disk-faults privileged lossy arm64)

# For each group, the arguments of install_packages.
static_busybox=/var/lib/dpkg/info/busybox-static.list:busybox-static
namespaces='unshare:util-linux setpriv:util-linux'
network="$namespaces ip:iproute2 ping:iputils-ping wg:wireguard-tools"
qemu="qemu-system-x86_64:qemu-system-x86 cpio:cpio depmod:kmod jq:jq $static_busybox"
uefi="$network $qemu mke2fs:e2fsprogs /usr/share/OVMF/OVMF_CODE_4M.fd:ovmf mcopy:mtools dnsmasq:dnsmasq-base
    openssl:openssl sfdisk:fdisk zstd:zstd xz:xz-utils dropbear:dropbear-bin scp:openssh-client gpg:gpg gpg-agent:gpg-agent
    python3:python3"
for_arm64='aarch64-linux-gnu-gcc:gcc-aarch64-linux-gnu /usr/aarch64-linux-gnu/lib/libc.a:libc6-dev-arm64-cross'
declare -A packages=(
    [style]='shellcheck:shellcheck'
    [unit]='openssl:openssl ssh-keygen:openssh-client zsh:zsh fish:fish groff:groff-base python3:python3 ip:iproute2'
    [sample]=''
    [ns]="$namespaces tini:tini dumb-init:dumb-init catatonit:catatonit strace:strace script:bsdutils python3:python3 ps:procps"
    [lab]="$network serf:serf iptables:iptables update-ca-certificates:ca-certificates jq:jq $static_busybox"
    [mesh]="$network serf:serf iptables-restore:iptables nft:nftables sysctl:procps wireguard-go:wireguard-go strace:strace
        ssh-agent:openssh-client"
    [rest]=$network
    [build]="$namespaces readelf:binutils script:bsdutils python3:python3"
    [gate]="$namespaces valgrind:valgrind"
    [fuzz]='c++:g++'
    [sim]=''
    [lifetimes]=''
    [cross]=$for_arm64
    [kubernetes]="$network jq:jq $static_busybox runc:runc openssl:openssl iptables:iptables conntrack:conntrack ipset:ipset
        update-ca-certificates:ca-certificates dnsmasq:dnsmasq-base curl:curl"
    [image]="$network jq:jq $static_busybox dockerd:docker.io docker:^docker(\.io|-cli)$ podman:podman runc:runc
        debootstrap:debootstrap"
    [guides]="$network dockerd:docker.io docker:^docker(\.io|-cli)$ debootstrap:debootstrap iptables:iptables pgrep:procps"
    [services]="$network jq:jq podman:podman runc:runc debootstrap:debootstrap"
    [packages]="$network jq:jq ps:procps debootstrap:debootstrap dh:debhelper lintian:lintian"
    [upgrade]=$uefi
    [disk]="$uefi socat:socat"
    [install]="$uefi socat:socat"
    [disk-faults]="$uefi socat:socat"
    [arm64]="$uefi qemu-system-aarch64:qemu-system-arm /usr/share/AAVMF/AAVMF_CODE.fd:qemu-efi-aarch64 qemu-aarch64:qemu-user
        $for_arm64"
    [old-kernel]="$network $qemu"
    [lossy]="$network $qemu serf:serf"
    [boot]="$network $qemu nft:nftables sysctl:procps mke2fs:e2fsprogs"
    [privileged]="$network $qemu mke2fs:e2fsprogs podman:podman runc:runc debootstrap:debootstrap"
)
# Docker's own packages have it as a plugin, without a command of that name.
docker compose version >/dev/null 2>&1 || packages[image]+=' docker-compose:^docker-compose(-v2)?$'

# NAME ARGUMENT...: a step of `cargo test`.
tests() { libtest "$1" cargo test --locked --no-fail-fast "${@:2}"; }

# NICE COMMAND...: runs it at that niceness, since the other tests have timeouts. Where the kernel shares the processors
# between sessions (autogroup), the niceness of the session counts.
niced() {
    # shellcheck disable=SC2016 # the inner shell expands it
    setsid --wait sh -c '{ echo "$1" >/proc/self/autogroup; } 2>/dev/null; exec nice -n "$@"' sh "$@" &
    # A new session is outside of the process group that a timeout or Ctrl-C ends.
    # shellcheck disable=SC2064 # the pid of now is meant
    trap "kill -- -$! 2>/dev/null; exit 143" TERM
    wait $!
}

# --- quick -----------------------------------------------------------------------------------------------------------

group_style() {
    { cargo fmt --version && cargo clippy --version; } >/dev/null 2>&1 || rustup component add rustfmt clippy
    one format cargo fmt --check
    one clippy cargo clippy --locked --all-targets -- -D warnings
    # --all-targets leaves out the suites with `test = false`, even if they are named beside it.
    one clippy-suites cargo clippy --locked --test '*' -- -D warnings
    if command -v shellcheck >/dev/null; then
        one shellcheck shellcheck_all
    else
        libtest shellcheck echo 'skipped: shellcheck: it is not installed'
    fi
}
shellcheck_all() {
    local scripts
    mapfile -t scripts < <(grep -rlE '^(#!.*[/ ](ba)?sh$|# shellcheck shell=)' .ci images tests --exclude='*.rs' --exclude-dir=golden)
    # Without a file, shellcheck fails.
    shellcheck -x "${scripts[@]}"
}

group_unit() {
    # This is plain `cargo test`. LISTED stops it from reporting the other groups as skipped.
    LISTED=yes tests unit
    tests gossip-node --test node
}

# These are debug builds, ten times as slow as those of the group sim.
group_sample() {
    SIM_LIVES=2000 tests pid1 --test sim
    SWIM_NODES=10 SWIM_SCENES=joins,killed,leaves tests gossip --test swim
    RULES_RUNS=2 tests cluster --test together -- random_stories many_nodes_forged
}

# The kernel's WireGuard, cgroup controllers and a machine of its own are certain only in the group boot.
in_guests=(--skip kernel:: --skip limits:: --skip machine:: --skip figures:: --skip clock_is_a_day_back)

group_ns() {
    tests ns --test ns &
    # PID 1 then reaps as on a kernel before 6.15.
    CLUSTEROS_REAP=loop tests ns-loop --test ns -- --skip an_orphan_costs --skip a_pid_that_is_reused &
    tests stress --test chaos --test cgroup --test peers --test steady -- "${in_guests[@]}"
    wait
    # A shutdown has only 8 s there, and the floods of the other suites can stall the disk for longer.
    tests faults --test faults
}

group_lab() { script lab tests/lab/run.sh; }

# --- slow ------------------------------------------------------------------------------------------------------------

group_mesh() {
    # tests/mesh/released.sh runs released::, with the programs of earlier commits.
    # These tests mostly wait for the timers of their nodes, so more of them run at once than there are processors.
    tests tunnels --test mesh -- "${in_guests[@]}" --skip rest:: --skip released:: --skip by_hand:: --test-threads=5 &
    tests gossip --test gossip --test interop -- "${in_guests[@]}" --skip lossy::
    # The comparison with a real k3s needs K3S.
    tests k3s --test k3s -- "${in_guests[@]}" --skip a_real_k3s
    wait
}

group_rest() { tests rest --test mesh -- rest:: --skip by_hand::; }

# Builds the release programs, unless LAB_BIN names some.
release_programs() {
    [ -n "${LAB_BIN:-}" ] || one release niced 8 cargo build --locked --release --bins || return
    export LAB_BIN=${LAB_BIN:-$release}
}

group_build() {
    release_programs || return
    script linking tests/release.sh "$LAB_BIN"
    script readme tests/readme.sh "$LAB_BIN"
    script supervisor tests/supervisor/run.sh
    script footprint tests/footprint.sh "$LAB_BIN"
    # Only a release build starts a command before libc is initialised.
    RELEASED=$LAB_BIN/clusteros-init tests early --test ns -- command:: wrap:: signals:: ending::
}

group_gate() {
    release_programs || return
    # These are the features of the README's first command to install.
    one ctl-alone niced 19 cargo check --locked --package clusteros-init --no-default-features --features ctl --bins --target-dir "$target/ctl-alone"
    one modules niced 19 cargo build --locked --release --example bench-modules
    script gate tests/bench/gate/run "$LAB_BIN"
}

# Each target runs for a fixed time, so a low priority would cost inputs.
group_fuzz() { FUZZ_PROFILE=dev script fuzz tests/fuzz/run.sh; }

# NAME ARGUMENT...: a step of optimised simulations.
simulate() {
    # A larger cache of freed memory saves 4 % of the time.
    GLIBC_TUNABLES=glibc.malloc.tcache_count=127 libtest "$1" niced 19 \
        cargo test --locked --no-fail-fast --profile sim --no-default-features --features gossip,machine "${@:2}"
}

# A million lifetimes, or gossip among 1,000 nodes, would lengthen every run of CI by minutes. Each commit gets other
# seeds, and the group lifetimes has the full sizes before a release.
group_sim() {
    SIM_LIVES=${SIM_LIVES:-50000} SWIM_NODES=${SWIM_NODES:-100 10} RULES_RUNS=${RULES_RUNS:-10} \
        simulate sim --test sim --test swim --test together --test year
}

group_cross() { one arm64 niced 19 tests/cross.sh; }

group_image() {
    script clone tests/image/clone.sh
    release_programs || return
    K3S=${K3S:-$(command -v k3s)} script docker tests/image/run.sh
}

# These steps are faster after the group image, whose root of Debian they copy.
group_guides() {
    release_programs || return
    script services tests/guides/services.sh
    script cluster tests/guides/cluster.sh
}

group_kubernetes() { release_programs && script kubernetes tests/kubernetes/run.sh; }

group_upgrade() { release_programs && script upgrade tests/boot/disk.sh; }

group_disk() {
    release_programs || return
    script config tests/boot/config.sh &
    script console tests/boot/console.sh
    script lease tests/boot/lease.sh
    wait
}

group_boot() {
    release_programs || return
    script boot tests/boot/run.sh
    [ "${SAMPLE:-}" = all ] || export SAMPLE_SEED=$seed
    libtest wireguard tests/mesh/machine.sh &
    libtest cgroup tests/cgroup/machine.sh
    libtest k3s tests/k3s/machine.sh
    CHAOS=${CHAOS:-30} libtest chaos tests/chaos/machine.sh
    wait
}

group_old_kernel() {
    release_programs && one initramfs images/appliance/build --initramfs || return
    [ "${SAMPLE:-}" = all ] || export SAMPLE_SEED=$seed
    libtest ns tests/ns/machine.sh
}

# --- release ---------------------------------------------------------------------------------------------------------

group_lifetimes() { SIM_LIVES=${SIM_LIVES:-1000000} simulate sim --test sim --test swim; }

group_install() { release_programs && script install tests/boot/install.sh; }

group_disk_faults() {
    release_programs || return
    script faults tests/boot/faults.sh &
    script data tests/boot/data.sh
    wait
}

group_privileged() { release_programs && one initramfs images/appliance/build --initramfs && script containers tests/image/machine.sh; }

group_services() { release_programs && script services tests/image/services.sh; }

group_packages() { release_programs && script packages tests/image/packages.sh; }

# Twelve agents need a whole emulated processor, or they consider each other dead.
group_lossy() { release_programs && one initramfs images/appliance/build --initramfs && libtest gossip tests/gossip/machine.sh; }

group_arm64() { release_programs && script arm64 tests/boot/arm64.sh; }

# --- the order -------------------------------------------------------------------------------------------------------

# `run`, `prepare` and `compile` are those of tests/run.sh. Groups with timeouts run in the foreground. Builds and
# simulations run beside them at a low priority, and take the processors whenever those groups wait.

# Begins to build the release programs, unless LAB_BIN names some. The groups repeat this build, and report its failure.
start_release_build() {
    [ -n "${LAB_BIN:-}" ] || prepare release niced 8 cargo build --locked --release --bins &
    release_build=$!
}

# Waits for that build, and sets LAB_BIN. Another `cargo build` would wait for the lock that the group gate holds.
finish_release_build() {
    if wait "$release_build"; then export LAB_BIN=${LAB_BIN:-$release}; fi
}

start_background() {
    # They get only idle time, so they may take as long as all other groups.
    group_timeout=$((2 * group_timeout)) run sim &
    group_timeout=$((2 * group_timeout)) run cross &
    FUZZ_PROFILE=dev prepare fuzzer niced 19 tests/fuzz/run.sh --build &
    fuzzer_build=$!
}

run_quick() {
    local lab suites=(--test node --test ns --test chaos --test faults --test cgroup --test peers --test steady)
    ! has sample "${groups[@]}" || suites+=(--test sim --test swim --test together)
    # Any suite makes cargo build the programs. The lab needs nothing else, and takes longest.
    compile programs --test logd || return
    LAB_BIN=${LAB_BIN:-${release%/*}/debug} run lab &
    lab=$!
    run style
    if ! { compile unit-tests && compile quick-tests "${suites[@]}"; }; then
        wait "$lab"
        return 1
    fi
    run unit
    ! has sample "${groups[@]}" || run sample
    # The lab checks by their inode numbers that its namespaces are gone, and new namespaces would reuse those numbers.
    wait "$lab"
    run ns
}

run_slow_foreground() {
    local disk
    compile slow-tests --test mesh --test k3s --test gossip --test interop --test ns --test cgroup --test chaos || return
    run rest &
    run mesh
    finish_release_build
    run build
    run gate &
    # Its starts would upset the timing of `mesh`.
    run kubernetes
    # Its three machines leave no time for others.
    run upgrade
    run disk &
    disk=$!
    run image
    wait "$disk"
    # The tests in these guests exceed their timeouts unless each guest has a processor of its own.
    run boot
    wait "$fuzzer_build"
    run guides &
    run old-kernel
    run fuzz
}

run_slow() {
    start_background
    run_slow_foreground
    wait
}

run_ci() {
    start_background
    run_quick
    run_slow_foreground
    wait
}

run_release() {
    local services
    run lifetimes &
    finish_release_build
    run services &
    services=$!
    run packages
    wait "$services"
    run install
    run disk-faults
    run privileged
    run lossy
    run arm64
    wait
}
