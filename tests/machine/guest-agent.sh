# The checks of QEMU's guest agent. The tests that source this file define `inside`, and give QEMU $agent_devices.
# shellcheck shell=bash disable=SC2154,SC2034

agent_devices="-chardev socket,id=agent,path=$run/agent,server=on,wait=off -device virtio-serial-pci"
agent_devices+=" -device virtserialport,chardev=agent,name=org.qemu.guest_agent.0"

# `ask_guest_agent COMMAND [FILTER [ARGUMENTS]]` sends guest-COMMAND as Proxmox does, on a new connection and behind
# guest-sync-delimited. It succeeds if the reply satisfies the jq FILTER. Without one it expects no reply.
ask_guest_agent() {
    local id=$((RANDOM + 1)) line='' reply='' from to relay
    coproc RELAY { exec socat - "UNIX-CONNECT:$run/agent"; }
    from=${RELAY[0]} to=${RELAY[1]} relay=$RELAY_PID
    printf '{"execute":"guest-sync-delimited","arguments":{"id":%d}}\n{"execute":"guest-%s","arguments":{%s}}\n' \
        "$id" "$1" "${3:-}" >&"$to"
    # Skips everything up to the reply to guest-sync-delimited, which begins with the byte 0xff.
    while [[ $line != *$'\xff{"return":'"$id}" ]] && read -r -t 120 line <&"$from"; do :; done
    [ $# = 1 ] || read -r -t 120 reply <&"$from"
    end_jobs "$relay"

    [ $# != 1 ] || return 0
    { [ -n "$reply" ] && jq -e "$2" <<<"$reply"; } ||
        because "the reply to guest-$1 is: ${reply:-none}"
}

# `agent_answers ADDRESS` checks the commands that change nothing. The machine has ADDRESS/24.
agent_answers() {
    ask_guest_agent ping '.return == {}' || return
    ask_guest_agent exec '.error.class == "CommandNotFound"' || return
    ask_guest_agent network-get-interfaces '.return[] | select(.name == "eth0" and (."hardware-address" | startswith("52:54:00")))
            | ."ip-addresses" | any(."ip-address" == "'"$1"'" and .prefix == 24)'
}

# Freezes /var, and starts a write to it, which must wait.
freeze() {
    ask_guest_agent fsfreeze-freeze '.return == 1' || return
    ask_guest_agent fsfreeze-status '.return == "frozen"' || return
    inside sh -c 'rm -f /run/written; (touch /var/written /run/written) >/dev/null 2>&1 </dev/null &' || return
    inside test ! -e /run/written || because "/var is not frozen"
}
# The manual promises that a freeze lasts at most 60 s.
is_thawed() { within 120 inside test -e /run/written || because "/var stays frozen"; }

agent_freezes() {
    freeze || return
    ask_guest_agent fsfreeze-thaw '.return == 1' || return
    is_thawed
}
