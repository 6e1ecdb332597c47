#!/usr/bin/env bash
# Checks how the release programs are linked.
#
#   tests/release.sh DIR      with the built programs of DIR
set -uo pipefail
dir=$(cd "$1" && pwd) || exit 64
# shellcheck source=tests/kit/check.sh
. "$(dirname "$0")/kit/check.sh"

# PROGRAM OPTION...: leaves the output of readelf in $elf. A pipe into `! grep` would also pass if readelf fails.
elf=
read_elf() { elf=$(readelf --wide "${@:2}" "$dir/$1"); }

# A program that names no interpreter and no library runs in an empty image.
is_static() { read_elf "$1" --program-headers --dynamic && [[ $elf != *INTERP* && $elf != *NEEDED* ]]; }

is_stripped() { read_elf "$1" --sections && [[ $elf != *.symtab* && $elf != *.debug_info* ]]; }

# If RUST_BACKTRACE is set, an error of WireGuard in user space takes a backtrace, which aborts without these tables.
has_unwind_tables() { read_elf "$1" --sections && [[ $elf == *' .eh_frame '* ]]; }

# The linker only warns when it does not find the entry point that it was given, and then PID 1 loses early signals.
has_own_entry_point() {
    local address
    read_elf clusteros-init --file-header || return
    address=$((16#$(sed -n 's/.*Entry point address: *0x//p' <<<"$elf")))
    # The code begins with mov rbx,rdx; mov eax,14 (rt_sigprocmask).
    [[ $(objdump --disassemble --start-address=$address --stop-address=$((address + 8)) "$dir/clusteros-init") =~ mov\ +%rdx,%rbx.*mov\ +.0xe,%eax ]]
}

for program in clusteros-init logd initctl gossipd node-agent; do
    check "static-$program" is_static "$program"
    check "stripped-$program" is_stripped "$program"
    stat --format "size $program %s bytes" "$dir/$program"
done
check unwind-tables-node-agent has_unwind_tables node-agent
[ "$(uname -m)" != x86_64 ] || check own-entry-point has_own_entry_point
summary
