#!/usr/bin/env bash
# Checks how the release programs are linked.
#
#   tests/release.sh DIR      DIR holds the built programs
set -uo pipefail
dir=$(cd "$1" && pwd) || exit 64
# shellcheck source=tests/kit/check.sh
. "$(dirname "$0")/kit/check.sh"

# `read_elf PROGRAM OPTION...` stores the output of readelf in $elf. A pipe into `! grep` is avoided, because it would
# also pass if readelf failed.
elf=
read_elf() { elf=$(readelf --wide "${@:2}" "$dir/$1"); }

# `is_static PROGRAM` succeeds if PROGRAM needs no ELF interpreter and no shared library, so that it runs in an empty
# image.
is_static() {
    read_elf "$1" --program-headers --dynamic &&
        [[ $elf != *INTERP* && $elf != *NEEDED* ]]
}

is_stripped() {
    read_elf "$1" --sections &&
        [[ $elf != *.symtab* && $elf != *.debug_info* ]]
}

# `has_unwind_tables PROGRAM` succeeds if PROGRAM has .eh_frame. If RUST_BACKTRACE is set, an error in userspace
# WireGuard captures a backtrace, which aborts the process without that section.
has_unwind_tables() { read_elf "$1" --sections && [[ $elf == *' .eh_frame '* ]]; }

# `has_own_entry_point PROGRAM` checks that PROGRAM starts at our own entry point. The linker only warns if it cannot
# find that symbol, and PID 1 would then lose early signals.
has_own_entry_point() {
    local address
    read_elf "$1" --file-header || return
    address=$((16#$(sed -n 's/.*Entry point address: *0x//p' <<<"$elf")))
    # The code begins with mov rbx,rdx; mov eax,14 (rt_sigprocmask).
    [[ $(objdump --disassemble --start-address=$address --stop-address=$((address + 8)) "$dir/$1") =~ mov\ +%rdx,%rbx.*mov\ +.0xe,%eax ]]
}

is_position_independent() { read_elf "$1" --file-header && [[ $elf =~ Type:\ +DYN ]]; }

# `has_no_glibc PROGRAM` succeeds if PROGRAM lacks the note that glibc's start files add.
has_no_glibc() { read_elf "$1" --sections && [[ $elf != *.note.ABI-tag* ]]; }

for program in clusteros-init clusteros-wrap logd initctl gossipd node-agent; do
    check "static-$program" is_static "$program"
    check "stripped-$program" is_stripped "$program"
done
check unwind-tables-node-agent has_unwind_tables node-agent
says_static() { [[ $("$dir/clusteros-wrap" --version) == *'static)' ]]; }
check version-says-static says_static
for program in clusteros-init clusteros-wrap logd initctl; do check "musl-$program" has_no_glibc "$program"; done

# Rust makes no static PIE for arm64.
if [ "$(uname -m)" = x86_64 ]; then
    check own-entry-point has_own_entry_point clusteros-init
    check own-entry-point-wrap has_own_entry_point clusteros-wrap
    for program in logd initctl gossipd node-agent; do check "pie-$program" is_position_independent "$program"; done
fi
summary
