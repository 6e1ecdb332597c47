#!/usr/bin/env bash
# Checks that the build links a UKI for a stub with a high ImageBase, as on Debian 13, and that its verification refuses
# files that cannot boot. tests/machine/disk.sh calls it.
#
#   tests/machine/layout.sh IMAGE      IMAGE is a result of images/appliance/disk/build
set -euo pipefail
export LC_ALL=C PATH=$PATH:/usr/sbin

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
fail() {
    echo "$*"
    exit 1
}
# shellcheck source=images/appliance/disk/formats.sh
. "$repo/images/appliance/disk/formats.sh"
image=$(readlink -f "$1")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

# `refuses_fault CAUSE COMMAND...` checks that COMMAND fails with a message that matches the pattern CAUSE.
refuses_fault() {
    local said
    ! said=$("${@:2}" 2>&1) || fail "$2 accepts a file with this fault: $1"
    grep -qE "$1" <<<"$said" || fail "$2 does not say \"$1\", but: $said"
}
# `overwrite FILE OFFSET` changes four bytes.
overwrite() { printf '\1\2\3\4' | dd of="$1" bs=1 seek="$2" conv=notrunc status=none; }
# `link_at ADDRESS STEP` links the file `bad` with sections at fixed addresses.
link_at() {
    local section at=$1 options=()
    for section in "${uki_sections[@]}"; do
        options+=(--add-section ".$section=$section" --change-section-vma ".$section=$at")
        at=$((at + $2))
    done
    objcopy "${options[@]}" stub bad 2>/dev/null
}

for section in "${uki_sections[@]}"; do seq -f "$section %g" 1000 >"$section"; done
stub=$repo/target/appliance/debian/loader/usr/lib/systemd/boot/efi/linuxx64.efi.stub
base=$((0x14df90000))
objcopy --image-base "$base" --change-section-address "*+$((base - $(pe_field "$stub" ImageBase 8)))" \
    --change-start $((base - $(pe_field "$stub" ImageBase 8))) "$stub" stub
[ "$(pe_field stub ImageBase 8)" = "$base" ] || fail "objcopy has not changed the ImageBase of the stub"
link_uki stub . uki
verify_uki stub . uki

link_at $((0x20000)) $((0x10000))
refuses_fault 'overlaps|outside of the image|far from the stub' verify_uki stub . bad
link_at $((base + 0x80000)) $((0x1000))
refuses_fault 'section .cmdline overlaps' verify_uki stub . bad
head -c "$(pe_sections uki | awk '$1 == ".initrd" { print $5 + 100 }')" uki >bad
refuses_fault 'ends within its section' verify_uki stub . bad
cp uki bad
overwrite bad "$(pe_sections uki | awk '$1 == ".linux" { print $5 }')"
refuses_fault 'section .linux is missing or differs' verify_uki stub . bad

cp --sparse=always "$image" disk
verify_gpt disk "$(sfdisk --dump disk | sed -n 's/= */=/g; s/^.* : //p')"$'\nfirst-lba: 34'
refuses_fault "lacks 'first-lba: 2048'" verify_gpt disk 'first-lba: 2048'
mkdir config
mcopy -i disk@@513M -s '::*' config
verify_partition disk 2 config
mdel -i disk@@513M ::node.yaml
refuses_fault 'has other files: .*node.yaml' verify_partition disk 2 config
# Damages the backup header of the GPT, which is the last sector.
overwrite disk $(($(stat -c %s disk) - 512 + 24))
refuses_fault 'header of the disk is corrupt' verify_gpt disk 'label: gpt'
