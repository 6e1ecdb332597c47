# A time server, and checks of the clock of node1. The tests that source this file have sourced machines.sh.
# shellcheck shell=bash disable=SC2154

# `set_server_ahead SECONDS` sets how far the time server is ahead of the host.
set_server_ahead() { ln -sfn "$1" "$run/ahead"; }
# A machine reads its channel once an hour by the wall clock, which follows the time server.
pass_an_hour() { set_server_ahead $(($(readlink "$run/ahead") + 3600)); }
# Replaces this shell with an NTP server on the machines' router.
# A reply has version 4 and stratum 1. Its times count from 1900, with 32 bits each for seconds and their fraction.
serve_time() {
    as_router python3 -c '
import os, socket, sys, time
wire = socket.socket(type=socket.SOCK_DGRAM)
wire.bind(("10.99.0.254", 123))
while True:
    query, client = wire.recvfrom(512)
    now = (int((time.time() + int(os.readlink(sys.argv[1])) + 2208988800) * 2**32) % 2**64).to_bytes(8, "big")
    wire.sendto(b"\x24\x01\x04\xec" + bytes(8) + b"TEST" + now + query[40:48] + now + now, client)' "$run/ahead"
}

# `is_ahead SECONDS COMMAND...` succeeds if COMMAND on node1 prints the host's time plus SECONDS, give or take 8 s.
is_ahead() {
    local before=$EPOCHSECONDS shown
    if shown=$(inside "${@:2}"); then
        local earliest=$((before + $1 - 8)) latest=$((EPOCHSECONDS + $1 + 8))
        if ((earliest <= shown && shown <= latest)); then return 0; fi
    fi

    # Pauses before the caller retries, because each command is expensive on an emulated machine.
    sleep 1
    return 1
}
# `gets_ahead SECONDS` waits until the clock and the hardware clock of node1 are that far ahead of the host.
gets_ahead() {
    # The manual promises a minute. After five, the machine would ask its time servers anyway.
    within 150 is_ahead "$1" date +%s &&
        within 60 is_ahead "$1" cat /sys/class/rtc/rtc0/since_epoch &&
        return
    because "the time is not $(date -ud "$1 seconds"): $(inside sh -c 'date; hwclock; chronyc -n sources; initctl logs -n 9 time')"
}
# `apply_network SECTION` replaces that section, which is the last in the node.yaml of node1.
apply_network() {
    # shellcheck disable=SC2016 # the guest's shell expands it
    inside sh -c '{ sed "/^network:/,\$d" /etc/cluster-os/node.yaml; echo "network: $0"; } |
        node-agent config apply - --timeout 3600' "$1"
}
