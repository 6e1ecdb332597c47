#!/usr/bin/env bash
# Three machines in QEMU get a second SSH key and lose the first, by cluster.yaml and with OpenSSH's client. One of
# them is off when the first key goes.
#
#   tests/machine/shared-config.sh     LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"

# `ssh_with_agent KEY K COMMAND...` runs COMMAND on machine K. The login is by KEY, and the agent with the key a is
# forwarded.
ssh_with_agent() {
    (SSH_AUTH_SOCK=$run/agent as_router timeout 300 ssh -A -F none -i "$run/$1" -o IdentitiesOnly=yes -o BatchMode=yes \
        -o UserKnownHostsFile=/dev/null -o StrictHostKeyChecking=no -o LogLevel=error "root@10.99.0.$2" "${@:3}" 2>&1)
}
# `opens KEY K` succeeds if KEY can log in to machine K.
opens() { ssh_with_agent "$1" "$2" true </dev/null; }
is_denied() { [[ $(opens "$1" "$2") == *'Permission denied'* ]]; }
# `login_section KEY...` prints a section login with these keys.
login_section() {
    local key
    printf 'login:\n  ssh_authorized_keys:\n'
    for key; do echo "  - $(<"$run/$key.pub")"; done
}
# `signed KEY K FILE` prints FILE with the signature of KEY, for the state of machine K.
signed() {
    cat "$3" &&
        ssh_with_agent b "$2" node-agent config statement - <"$3" | ssh-keygen -q -Y sign -n clusteros-config -f "$run/$1"
}
# `all_have SERIAL COUNT` succeeds if node1 shows COUNT machines with this version in force. Two spaces end a column.
all_have() { [ "$(inside node-agent nodes | grep -cE "^node.* $1-[0-9a-f]{6}(  |$)")" = "$2" ]; }
confirms() { has "$(ssh_with_agent b "$1" node-agent config confirm </dev/null)" 'confirmed, and stored'; }

stored_keys() {
    ssh_with_agent b "$1" 'mount -t vfat /dev/config /mnt && node-agent config /mnt/node.yaml --ssh-keys; umount /mnt' </dev/null
}

has_stored_only_b() { [ "$(stored_keys "$1")" = "$(<"$run/b.pub")" ]; }

start() {
    ssh-keygen -q -t ed25519 -N '' -C a -f "$run/a" || return
    ssh-keygen -q -t ed25519 -N '' -C b -f "$run/b" || return
    within "$generous" env SSH_AUTH_SOCK="$run/agent" ssh-add -q "$run/a" || return
    APPLIANCE_CONFIG=$(login_section a) appliance 3 || return
    within "$generous" opens a 1
}

# The change also sets `firewall`, which makes each machine restart its agent and look for its peers.
second_key() {
    { login_section a b && echo 'firewall: {allow: [22]}'; } | ssh_with_agent a 1 'cat >/tmp/new.yaml' || return
    has "$(ssh_with_agent a 1 'EDITOR="cp /tmp/new.yaml" node-agent config edit --all --timeout 900' </dev/null)" \
        '+ login.ssh_authorized_keys' 'on this machine, on trial' || return
    is_denied b 2 || because "node2 has the key before its confirmation" || return
    within "$generous" confirms 1 || return
    # The waits of 900 s end before a turn that hangs is given up, after 20 minutes.
    within 900 all_have 1 3 || because "$(inside node-agent nodes)" || return
    opens b 2 || return
    opens b 3 || return
    has "$(ssh_with_agent b 3 node-agent config show </dev/null | tr -s ' ')" 'firewall.allow cluster.yaml'
}

first_key_goes() {
    ssh_with_agent b 3 poweroff </dev/null || true
    within "$generous" test -e "$run/node3/exit" || because "node3 stays on" || return
    { login_section b && echo 'firewall: {allow: [22]}'; } >"$run/only.yaml" || return
    signed b 2 "$run/only.yaml" >"$run/signed.yaml" || return
    has "$(ssh_with_agent b 2 node-agent config apply --all - --timeout 900 <"$run/signed.yaml")" 'on trial' || return
    confirms 2 || return
    within 900 all_have 2 2 || because "$(inside node-agent nodes)" || return
    is_denied a 1 &&
        is_denied a 2 ||
        because "the first key still works" || return
    has "$(inside node-agent nodes)" 'may still work on node3' || return
    within "$generous" has_stored_only_b 1 || because "node.yaml has: $(stored_keys 1)"
}

removed_key_cannot_sign() {
    login_section a b >"$run/back.yaml" || return
    signed a 1 "$run/back.yaml" >"$run/signed.yaml" || return
    has "$(ssh_with_agent b 1 node-agent config apply --all - <"$run/signed.yaml")" 'may not log in here' || return
    has "$(ssh_with_agent b 1 node-agent config apply --all - <"$run/back.yaml")" 'the SSH agent has no key that may log in'
}

# images/appliance/run writes the first key into each node.yaml again, where it must have no effect.
absent_one_follows() {
    local k
    appliance stop || return
    APPLIANCE_CONFIG=$(login_section a) appliance 3 || return
    within 900 all_have 2 3 || because "$(inside node-agent nodes)" || return
    for k in 1 2 3; do
        within "$generous" opens b "$k" &&
            is_denied a "$k" ||
            because "node$k has the wrong keys" || return
        within "$generous" has_stored_only_b "$k" || because "node.yaml of node$k has: $(stored_keys "$k")" || return
    done
    [[ $(inside node-agent nodes) != *'SSH key'* ]] || because "$(inside node-agent nodes)"
}

ssh-agent -D -a "$run/agent" >/dev/null &
check build first
step start start
step a-second-key-spreads second_key
step the-first-key-goes first_key_goes
step a-removed-key-cannot-sign removed_key_cannot_sign
step the-absent-machine-follows absent_one_follows
summary
