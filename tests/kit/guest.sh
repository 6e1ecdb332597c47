# shellcheck shell=bash
# Builds and boots a QEMU guest that runs tests. A suite's machine.sh sources it. The guest has Debian's cloud
# kernel, which images/appliance/build keeps in target/appliance.

# The guest's files must be readable by users other than root.
umask 022

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
built=$repo/target/appliance
# `choose` and `boot` use these, and a guest of another architecture sets others.
emulator=() arch=amd64 console=ttyS0 vmlinuz=$built/vmlinuz
# shellcheck source=tests/kit/limits.sh
. "$repo/tests/kit/limits.sh"
# shellcheck source=tests/kit/tags.sh
. "$repo/tests/kit/tags.sh"

fail() {
    printf '%s: error: %s\n' "$guest" "$*" >&2
    exit 1
}

# `leave REASON` reports a skip and exits; with NEED=all the exit status is 1.
leave() {
    printf 'skipped: %s: %s\n' "$shows" "$*" >&2
    [ "${NEED:-}" != all ]
    exit
}

# `need NAME DESCRIPTION TOOL...` reports the test DESCRIPTION as skipped and exits, if the host lacks a TOOL or cannot
# boot the guest. Otherwise it creates the directory $work, which is removed on exit. NAME is the name of the test
# binary in the guest, and the prefix of error messages.
need() {
    local tool
    guest=$1 shows=$2
    shift 2
    [ "$(uname -m)" = x86_64 ] || leave "this machine is $(uname -m), the guest is x86_64"
    for tool in qemu-system-x86_64 cpio "$@"; do
        command -v "$tool" >/dev/null || leave "no $tool"
    done
    [ -e "$built/initramfs.cpio" ] || leave "nothing was built yet; run images/appliance/build"
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
}

# `build TEST OPTION...` builds the cargo test TEST. It sets $program to the test binary, and $bin to the directory of
# our programs. It holds a lock until `boot`, because a build with other options would replace those programs.
build() {
    local test=$1
    shift
    exec 9>"$built/lock"
    flock 9
    (cd "$repo" && cargo test --locked "$@" --test "$test" --no-run) 2>"$work/cargo" || {
        cat "$work/cargo" >&2
        fail "unable to build the tests: cargo failed; its messages are above"
    }
    program=$(sed -n 's/.*Executable .*(\(.*\))$/\1/p' "$work/cargo")
    case $program in /*) ;; *) program=$repo/$program ;; esac
    bin=${program%/build/*}
}

# `choose TAG...` prints the names of the tests in $program that have one of these tags. The default is `guest`.
choose() { tagged "$guest" "${*:-guest}" "${emulator[@]}" "$program"; }

# `system NAME...` creates the guest's root file system from busybox and the named programs of ours, with clusteros-init
# as /init and the test binary in /test. The programs come from LAB_BIN if it is set, because a debug build takes
# seconds to start on an emulated CPU.
system() {
    local link name
    root=$work/root
    mkdir -p "$root"/{dev,proc,sys,run,tmp,mnt,root,lib/modules,var/log,var/lib,var/tmp,etc/cluster-os,usr/bin,test/bin}
    for link in bin:usr/bin sbin:usr/bin usr/sbin:bin; do
        ln -s "${link#*:}" "$root/${link%%:*}"
    done

    cp "$(command -v busybox)" "$root/usr/bin/busybox"
    "$root/usr/bin/busybox" --list | while read -r name; do
        [ -e "$root/usr/bin/$name" ] || ln -s busybox "$root/usr/bin/$name"
    done
    rm -f "$root/usr/bin/init"

    for name in "$@"; do
        strip -o "$root/test/bin/$name" "${LAB_BIN:-$bin}/$name"
    done
    ln -s /test/bin/clusteros-init "$root/init"
    strip -o "$root/test/$guest" "$program"
}

# `tools TOOL...` replaces busybox's applets by the host's programs, with their libraries.
tools() {
    local tool path file
    for tool in "$@"; do
        rm -f "$root/usr/bin/$tool"
        path=$(command -v "$tool")
        cp -L "$path" "$root/usr/bin/$tool"
        for file in $(ldd "$path" | sed -n 's,^[^/]*\(/[^ ]*\).*,\1,p'); do
            mkdir -p "$root$(dirname "$file")"
            [ -e "$root$file" ] || cp -L "$file" "$root$file"
        done
    done
}

# `modules MODULE...` adds these kernel modules and their dependencies. PID 1 loads them.
modules() {
    local release from to module line file
    release=$(basename "$built"/kernel/lib/modules/*)
    from=$built/kernel/lib/modules/$release
    to=$root/lib/modules/$release
    [ -e "$from/modules.dep" ] || PATH=$PATH:/usr/sbin:/sbin depmod -b "$built/kernel" "$release"
    mkdir -p "$to"
    cp "$from/modules.builtin" "$to/"
    for module in "$@"; do
        printf '%s\n' "$module" >>"$root/etc/cluster-os/modules"
        # The module's line in modules.dep names its file and those of its dependencies. `-` and `_` are
        # interchangeable.
        line=$(grep -E "(^|/)${module//[-_]/[-_]}\.ko[^ ]*:" "$from/modules.dep") || continue
        for file in ${line/:/}; do
            mkdir -p "$to/$(dirname "$file")"
            cp "$from/$file" "$to/$file"
            grep "^$file:" "$from/modules.dep" >>"$to/modules.dep"
        done
    done
}

# `test_unit COMMANDS` writes a unit that runs COMMANDS, prints `ended: STATUS`, and powers the guest off. The unit first
# copies our programs to the path that is compiled into the tests. The initramfs cannot provide them there, because that
# path may be below /tmp, over which PID 1 mounts a tmpfs.
test_unit() {
    # shellcheck disable=SC2016 # the guest's shell expands it
    printf 'mkdir -p "$1" "$1/../tmp" "$1/../../tmp" && cp /test/bin/* "$1" || exit\n%s\n' "$1" >"$root/test/run"
    printf '%s' "$bin" >"$root/test/path"
    cat >"$root/etc/cluster-os/units.toml" <<'TOML'
[unit.tests]
exec = ["sh", "-c", 'sh /test/run "$(cat /test/path)"; echo ended: $?; kill -38 1']
log = "inherit"
restart = "never"
TOML
}

# `pack DIR` writes DIR to standard output as a cpio archive, for `boot`.
pack() { (cd "$1" && find . -print0 | cpio --null --quiet -o -H newc); }

# `boot INIT OPTION...` boots $work/initramfs.cpio with these QEMU options, and exits with an error unless the tests in
# it pass. norandmaps disables address randomisation, which makes processes start twice as fast, because QEMU caches
# translated code by address.
boot() {
    local words="console=$console panic=-1 quiet norandmaps rdinit=$1"
    # GUEST_LIMIT is the time for tests that pass. The extra time lets a test whose wait times out report that itself.
    local seconds=$((${GUEST_LIMIT:-1200} + generous))
    shift
    exec 9>&-
    timeout --foreground "$seconds" "$repo/images/appliance/qemu" "$arch" -m "${GUEST_MEMORY:-1024}" -no-reboot \
        -kernel "$vmlinuz" -initrd "$work/initramfs.cpio" -append "$words" -serial stdio -device virtio-rng-pci "$@" </dev/null |
        sed -u 's/\r//g' | tee "$work/console"
    grep -q '^ended: 0$' "$work/console" || fail "the tests failed in the machine; what they printed is above"
}
