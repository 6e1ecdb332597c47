# Up to three PCs in QEMU that boot from USB sticks, and their router, which has no way out. A test reaches them only by
# the network, their power buttons and their screens, of which the serial port has a copy. PC K has the address
# 10.99.0.K. The tests that source this file have sourced machines.sh.
# shellcheck shell=bash disable=SC2154

pcs=()

in_lan() { (as_router "$@"); }

start_lan() {
    local k hosts=() router
    hold_network router || return
    mkdir "$run/node0" || return
    echo "$router" >"$run/node0/pid" || return
    # shellcheck disable=SC2016 # the inner shell expands it
    in_lan sh -ec 'ip link add lan type bridge; ip address add 10.99.0.254/24 dev lan; ip link set lan up
        for k in 1 2 3; do ip tuntap add pc$k mode tap; ip link set pc$k master lan up; done' || return

    for k in 1 2 3; do
        mkfifo "$run/buttons$k".{in,out} "$run/keys$k" || return
        hosts+=("--dhcp-host=52:54:00:99:00:0$k,10.99.0.$k")
    done
    as_router dnsmasq --keep-in-foreground --conf-file=/dev/null --no-resolv --no-hosts --interface=lan --bind-interfaces --user= --pid-file= \
        --no-ping --dhcp-range=10.99.0.0,static,1h "${hosts[@]}" --dhcp-leasefile="$run/leases" --host-record=pool.ntp.org,10.99.0.254 &
}

# `power_pc K ARGUMENT...` powers PC K on. The arguments go to QEMU. The PC has a BIOS, unless `install_uefi` has run.
power_pc() {
    local firmware=() card=virtio-net-pci
    if [ -e "$run/variables$1" ]; then
        firmware=(-drive 'if=pflash,format=raw,readonly=on,file=/usr/share/OVMF/OVMF_CODE_4M.fd' -drive "if=pflash,format=raw,file=$run/variables$1")
        # The card is not virtio, because OVMF would try to boot from that for minutes.
        card=e1000e
    fi

    : >"$run/screen$1"
    as_router "$repo/images/appliance/qemu" amd64 -machine q35 -m 2048 -serial stdio -monitor "pipe:$run/buttons$1" \
        -device qemu-xhci -device virtio-rng-pci -netdev "tap,id=wire,ifname=pc$1,script=no,downscript=no" \
        -device "$card,netdev=wire,romfile=,mac=52:54:00:99:00:0$1" "${firmware[@]}" "${@:2}" \
        <>"$run/keys$1" >>"$run/screen$1" 2>>"$run/qemu.log" &
    pcs[$1]=$!
}
is_off() { ! kill -0 "${pcs[$1]}" 2>/dev/null; }
pull_the_plug() { kill -KILL "${pcs[$1]}" && within "$generous" is_off "$1"; }
press_the_button() { echo system_powerdown >"$run/buttons$1.in" && within "$generous" is_off "$1"; }
# `has_shown K TEXT` succeeds if the screen of PC K has had TEXT since the power came on.
has_shown() { grep -qsaF -e "$2" "$run/screen$1"; }
# `gets_to_show K TEXT...` waits for that, for each TEXT.
gets_to_show() {
    local text
    for text in "${@:2}"; do
        within "$very_generous" has_shown "$1" "$text" ||
            because "PC $1 does not show '$text': $(tail -n 30 "$run/screen$1" "$run/qemu.log")" || return
    done
}

# `install_uefi K ARGUMENT...` gives PC K a UEFI that has seen only these devices. Its boot order ends at its shell, so it
# never gets to a stick by itself. No device of that PC may have a bootindex, by which QEMU would replace the order.
install_uefi() {
    cp /usr/share/OVMF/OVMF_VARS_4M.fd "$run/variables$1" || return
    power_pc "$@" || return
    gets_to_show "$1" 'Shell> ' || return
    pull_the_plug "$1"
}
# `fill_the_variables K` leaves 4,000 bytes free in the flash of that UEFI. Linux writes no variable with less than 5 KiB.
fill_the_variables() {
    python3 - "$run/variables$1" <<'END'
import struct, sys
START, MAGIC, LIVE = 100, 0x55AA, 0x3F
header = struct.Struct("<HBxI28xII16s")
padded = lambda size: (size + 3) & ~3

with open(sys.argv[1], "r+b") as file:
    flash = file.read()
    room = 72 + struct.unpack_from("<I", flash, 88)[0] - START

    # Only the live variables are kept, because the firmware would reclaim the room of deleted ones.
    store, offset = b"", START
    while (fields := header.unpack_from(flash, offset))[0] == MAGIC:
        end = offset + padded(header.size + fields[3] + fields[4])
        if fields[1] == LIVE:
            store += flash[offset:end]
        offset = end

    while room - len(store) > 4000:
        name = f"{len(store):07}\0".encode("utf-16-le")
        store += header.pack(MAGIC, LIVE, 7, len(name), 180, b"a filler's GUID.") + name + bytes(180)
    file.seek(START)
    file.write(store.ljust(room, b"\xff"))
END
}
# Prints the number of the stick's boot entry, from the list on the screen of PC K.
stick_entry() { grep -a -B 1 'Desc .*USB' "$run/screen$1" | grep -aoP 'Variable: .*Boot\K[0-9A-F]{4}'; }
# `choose_the_stick_once K` does in the shell of that UEFI what a choice in the boot menu does.
choose_the_stick_once() {
    local number
    gets_to_show "$1" 'Shell> ' || return
    printf 'bcfg boot dump\r' >"$run/keys$1" || return
    number=$(within "$generous" stick_entry "$1") ||
        because "the firmware does not list the stick: $(tail -n 30 "$run/screen$1")" || return
    # BootNext is little-endian, so the two bytes of the number are swapped.
    printf 'setvar BootNext -nv -bs -rt =%s\rreset\r' "${number:2}${number:0:2}" >"$run/keys$1"
}
