#!/usr/bin/env bash
# Causes faults on nodes without k3s, types the remedy that the node prints, and sees the finding go. Each check runs
# under our init, and under Debian's systemd with the real packages. It needs root and debootstrap.
#
#   LAB_BIN=DIR tests/node/remedies.sh     DIR holds the built programs
#   GUIDES_ROOT=DIR ...                    keep the Debian root file system in DIR, and reuse it in later runs
#   PACKAGES=DIR ...                       take the packages from DIR, instead of making them with images/release
#
# These remedies cannot be typed, because they name no command:
#   - open a port, check a cable, start another host, or take a route away (mesh, tunnel)
#   - free, repair or replace a disk (storage, disk_full, smart, warm_disk, stored_file)
#   - correct a URL, a clock or a port list, or load a module (alerts, clock, firewall)
#   - read a log, or upgrade a node (unit, job, crash, membership)
#   - choose a side, after two nodes have expelled each other (membership)
# The commands for a firewall of the host are typed in mesh/advice.rs.
set -uo pipefail
umask 022

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/node/home.sh
. "$repo/tests/node/home.sh"

install_our_packages() {
    prepare_root || return
    [ -n "${PACKAGES:-}" ] || "$repo/images/release" --draft || return
    cp "${PACKAGES:-$repo/target/release-draft}"/*.deb "$root/tmp/" || return
    in_debian "$root" sh -c 'dpkg --install /tmp/*.deb && rm /tmp/*.deb' || return
    install -D -m 644 "$repo/rootfs/etc/cluster-os/units.toml" "$root/etc/cluster-os/units.toml"
}
enter_namespaces "${1:-}" install_our_packages

# --- the hosts: $seed begins the cluster, and $pc has the faults ------------------------------------------------------

is_systemd() { [ "$supervisor" = systemd ]; }

# `new_host NAME NUMBER` boots a host that is no node yet.
new_host() {
    local program=clusteros-init
    if is_systemd; then program=''; fi
    boot "$1" home "192.168.1.$((first_number + $2))" "$program"
}

# `control_unit HOST VERB UNIT` starts, stops or restarts one unit, and waits for that. Under systemd, node-agent is
# named clusteros-node.
control_unit() {
    if is_systemd; then
        on_host "$1" systemctl "$2" "clusteros-${3%-agent}"
    else
        on_host "$1" initctl "$2" "$3" --wait
    fi
}

restart_node() {
    if is_systemd; then
        on_host "$1" systemctl "${@:2}" restart clusteros-node
    else
        on_host "$1" initctl restart identity wg0 gossip node-agent
    fi
}

settings_of() { echo "$scratch/$1/etc/cluster-os/node.yaml"; }
write_invitation() { on_host "$seed" node-agent invite >"$(settings_of "$1")"; }
status() { on_host "$1" node-agent status 2>&1 || true; }
status_matches() { grep -qE -- "$2" <<<"$(status "$1")"; }
status_lacks() { ! status_matches "$@"; }

left_flag_of() {
    on_host "$seed" node-agent status --json | jq -r --arg name "$1" '.missing[]? | select(.name == $name) | .left'
}

has_left() { [ "$(left_flag_of "$1")" = true ] && [ -z "$(on_host "$seed" wg show wg0 peers)" ]; }

# `both_are_connected` succeeds if both nodes are healthy, and answer through the mesh.
both_are_connected() {
    on_host "$pc" node-agent status --check || return
    status_matches "$seed" "^$pc .* connected$" || return
    has_nodes "$seed" 2
}
# The limits of 120 s end before a finding or a session expires by itself, which would hide a useless remedy.
connects() { within 120 both_are_connected >/dev/null 2>&1 || because "not connected: $(status "$pc"; status "$seed")"; }

# --- remedies --------------------------------------------------------------------------------------------------------

# `await_status_line HOST PATTERN` waits for a line of the status, and sets `line`.
await_status_line() {
    within "$generous" status_matches "$1" "$2" || because "$1 does not say '$2': $(status "$1")" || return
    line=$(grep -E -- "$2" <<<"$(status "$1")" | tail -n 1)
}

# `type_remedy HOST` runs the command with which `line` ends: the one after "run", or after the last colon.
type_remedy() {
    local command=${line##*: } quoted="run '([^']*)'[^']*$"
    if [[ $line =~ $quoted ]]; then command=${BASH_REMATCH[1]}; fi
    echo "$line"$'\n'"\$ $command"
    on_host "$1" timeout 60 sh -c "$command" || because "the remedy fails: $command"
}

# `cures HOST PATTERN [STEP...]` waits for the finding with PATTERN, types its command, and checks that the finding
# goes. STEP runs before the command, and does whatever else the remedy asks of the owner.
cures() {
    await_status_line "$1" "$2" || return
    "${@:3}" || return
    type_remedy "$1" || return
    within 120 status_lacks "$1" "$2" || because "the finding stays: $(status "$1")"
}

has_one_problem() {
    [ "$(status "$pc" | grep -cE '^(wrong|warning|because|alone) ')" = 1 ] || because "not one line: $(status "$pc")"
}

# --- the checks, each of which leaves both nodes connected ------------------------------------------------------------

begin() {
    new_host "$seed" 0 || return
    new_host "$pc" 1 || return
    on_host "$seed" CLUSTER_AUTH_KEY="$(head -c 32 /dev/urandom | base64)" NODE_BOOTSTRAP=true node-agent init || return
    restart_node "$seed" || return
    within "$generous" on_host "$seed" node-agent status --check
}

renew_invitation() {
    has_one_problem || return
    write_invitation "$pc" || return
    is_systemd || { warns_of_key_in_a_variable "$pc" && control_unit "$pc" restart node-agent; }
}
outdated_key() {
    write_invitation "$pc" || return
    on_host "$seed" node-agent keys rotate || return
    restart_node "$pc" || return
    cures "$pc" 'key is superseded' renew_invitation || return
    connects
}

stopped_gossip() {
    control_unit "$pc" stop gossip || return
    cures "$pc" '^wrong .*gossip has not answered' || return
    connects
}

stopped_interface() {
    control_unit "$pc" stop wg0 || return
    cures "$pc" '^wrong .*wg0 is not up' || return
    connects
}

stopped_agent() {
    control_unit "$pc" stop node-agent || return
    line=$(on_host "$pc" node-agent keys rotate 2>&1) || true
    type_remedy "$pc" || return
    connects || return
    control_unit "$pc" stop node-agent || return
    cures "$pc" '^wrong .*node-agent does not run' || return
    connects
}

second_agent() {
    ! line=$(on_host "$pc" timeout 20 node-agent start 2>&1) &&
        [[ $line == *'runs already'* ]] ||
        because "it says: $line" || return
    on_host "$pc" node-agent guest list || return
    type_remedy "$pc" || return
    connects
}

remove_foreign_interface() {
    within "$generous" has_one_problem &&
        on_host "$pc" ip link delete wg0
}

foreign_interface() {
    control_unit "$pc" stop wg0 || return
    on_host "$pc" ip link add wg0 type bridge || return
    restart_node "$pc" --no-block || return
    cures "$pc" 'is there already' remove_foreign_interface || return
    connects
}

correct_settings() { sed -i '/^mistake/d' "$(settings_of "$pc")"; }
broken_settings() {
    echo 'mistake: [' >>"$(settings_of "$pc")" || return
    ! restart_node "$pc" || return
    within "$generous" on_host "$pc" systemctl is-active clusteros-gossip || return
    cures "$pc" 'unable to use' correct_settings || return
    connects
}

all_settings() {
    local file
    file=$(settings_of "$pc")
    cp "$file" "$scratch/settings" || return
    sed -i 's/^discovery:/&\n  node_name: renamed/; s/listen_port: .*/listen_port: 51821\n  interface: mesh0/' "$file" || return
    restart_node "$pc" &&
        within "$generous" status_matches "$seed" '^renamed .*:51821 .* connected$' ||
        because "$(status "$pc"; status "$seed")" || return
    on_host "$pc" ip link show mesh0 &&
        ! on_host "$pc" ip link show wg0 ||
        because "the interface keeps its name" || return
    # `connected` may still stand for a handshake with the former interface.
    within 120 on_host "$seed" node-agent nodes || because "the former name is still listed" || return
    cp "$scratch/settings" "$file" || return
    restart_node "$pc" || return
    connects
}

waiting_settings() {
    local file
    file=$(settings_of "$pc")
    cp "$file" "$scratch/settings" || return
    sed -i 's/^discovery:/&\n  node_name: renamed\n  bind_addr: 192.168.1.'$((first_number + 1))/ "$file" || return
    control_unit "$pc" restart node-agent || return
    cures "$pc" 'not applied yet: name, bind address' || return
    await_status_line "$pc" '^node +renamed' || return
    cp "$scratch/settings" "$file" || return
    restart_node "$pc" || return
    connects
}

restart_keeps_the_interface() {
    local before
    before=$(on_host "$pc" ip -o link show wg0) || return
    restart_node "$pc" || return
    [ "$(on_host "$pc" ip -o link show wg0)" = "$before" ] || because "wg0 was made anew" || return
    connects
}

has_no_ipv6() { [ -z "$(on_host "$pc" ip -6 address show wg0 scope global 2>&1)" ]; }
has_no_route() { [ -z "$(on_host "$pc" ip route show "$1")" ]; }
other_addresses() {
    local file
    file=$(settings_of "$pc")
    cp "$file" "$scratch/settings" || return
    sed -i 's/^networking:/&\n  ipv6: false/' "$file" || return
    restart_node "$pc" || return
    within "$generous" has_no_ipv6 || because "wg0 keeps its IPv6 address" || return

    # This subnet would cut the host off from its router's other networks.
    sed -i 's|subnet: .*|subnet: 192.168.0.0/16|' "$file" || return
    restart_node "$pc" --no-block || return
    await_status_line "$pc" overlap || return
    within "$generous" has_no_route 192.168.0.0/16 || because "the mesh has taken the host's network" || return
    cp "$scratch/settings" "$file" || return
    restart_node "$pc" || return
    connects
}

restart_without_an_address() {
    on_host "$pc" ip address flush eth0 &&
        on_host "$pc" timeout 60 systemctl restart clusteros-node ||
        because "it hangs" || return
    on_host "$pc" ip address add "192.168.1.$((first_number + 1))/24" dev eth0 || return
    on_host "$pc" ip route add default via 192.168.1.1 || return
    connects
}

# `starts_soon HOST` checks the promise that no fault holds systemd up for more than 30 s.
starts_soon() { on_host "$1" timeout 30 systemctl start clusteros-node || because "the start hangs or fails"; }
# Stops the node, and forgets what a reboot would.
stop_as_for_a_boot() {
    on_host "$pc" systemctl stop clusteros-node clusteros-gossip clusteros-wg0 || return
    on_host "$pc" rm -r /run/cluster-os
}

boot_without_an_address() {
    stop_as_for_a_boot || return
    on_host "$pc" ip address flush eth0 || return

    starts_soon "$pc" || return
    await_status_line "$pc" 'unable to find an address' || return

    on_host "$pc" ip address add "192.168.1.$((first_number + 1))/24" dev eth0 || return
    on_host "$pc" ip route add default via 192.168.1.1 || return
    connects
}

taken_gossip_port() {
    stop_as_for_a_boot || return
    on_host "$pc" systemd-run --unit=swarm --property=Type=notify gossipd -bind=0.0.0.0:7946 -rpc-addr=127.0.0.1:7399 || return

    starts_soon "$pc" || return
    await_status_line "$pc" 'another program.* has its port 7946' || return

    on_host "$pc" systemctl stop swarm || return
    connects
}

# A service that is ordered after the node finds the interface up.
mesh_for_later_services() {
    stop_as_for_a_boot || return
    on_host "$pc" systemd-run --service-type=oneshot --property={Wants,After}=clusteros-node.service test -e /run/cluster-os/peers.json || return
    connects
}

stop_and_start() {
    local file
    file=$(settings_of "$pc")
    cp "$file" "$scratch/settings" || return
    sed -i 's/^discovery:/&\n  node_name: kitchen/' "$file" || return

    on_host "$pc" systemctl start clusteros-node || return
    ! on_host "$pc" grep kitchen /run/cluster-os/serf.json ||
        because "the start of a running node applies a part" || return

    on_host "$pc" systemctl stop clusteros-node || return
    refuses 'node-agent does not run' on_host "$pc" node-agent status --check || return
    on_host "$pc" systemctl start clusteros-node || return
    within "$generous" is_renamed || because "the node keeps its name: $(status "$pc")" || return
    [ ! -e "$scratch/advice" ] || because "the node takes itself for a copy: $(<"$scratch/advice")" || return

    on_host "$pc" systemctl stop clusteros-node clusteros-gossip || return
    ! on_host "$pc" systemctl --failed | grep clusteros || because "a stop leaves a failed unit" || return
    cp "$scratch/settings" "$file" || return
    on_host "$pc" systemctl start clusteros-node || return
    connects
}
# Also records any advice to discard the identity.
is_renamed() {
    local said
    said=$(status "$pc")
    if [[ $said == *identity.json* ]]; then
        echo "$said" >"$scratch/advice"
    fi
    status_matches "$seed" '^kitchen .* connected$'
}

status_without_root() {
    local said
    said=$(on_host "$pc" runuser -u me -- node-agent status 2>&1) || return
    [[ $said != *'is not up'* ]] || because "it invents a fault: $said" || return
    has "$said" 'use sudo'
}

is_gossip_inactive() { [ "$(on_host "$pc" systemctl is-active clusteros-gossip)" = inactive ]; }
leave() {
    # The limit ends before gossip's next push/pull.
    on_host "$pc" node-agent leave &&
        within 20 has_left "$pc" ||
        because "it has not left: $(status "$seed")" || return
    # A service that waits for its restart is `activating`.
    within "$generous" is_gossip_inactive || return
    cures "$pc" '^wrong .*this node has left the cluster' has_left "$pc" || return
    connects
}

copied_disk() {
    local copy=${supervisor}copy id
    new_host "$copy" 2 || return
    write_invitation "$copy" || return
    mkdir -p "$scratch/$copy/var/lib/cluster-os" || return
    cp -a "$scratch/$pc/var/lib/cluster-os/identity.json" "$scratch/$copy/var/lib/cluster-os/" || return
    restart_node "$copy" || return
    cures "$copy" '^wrong .*its disk is a copy' || return
    within "$generous" has_nodes "$seed" 3 || because "the copy is no node of its own: $(status "$copy")" || return

    # While the copy had its identity, an exchange with $pc may have failed. `remove` refuses for 10 s after that.
    id=$(on_host "$seed" node-agent peers | awk -v name="$copy" '$1 == name { print $2 }')
    within 30 on_host "$seed" node-agent remove "$id" || return
    await_status_line "$copy" 'has expelled this node' || return
    control_unit "$copy" stop gossip || return
    connects
}

forget_and_invite() {
    line=${line%%, empty /var/lib/cluster-os*} type_remedy "$1" || return
    rm -r "$scratch/$1/var/lib/cluster-os" && write_invitation "$1"
}
# The seed removes a node that is still running.
removed_node() {
    on_host "$seed" node-agent remove "$pc" || return
    cures "$pc" 'has expelled this node' forget_and_invite "$pc" || return
    connects
}

# The other member is off, so the node cannot fetch what it has lost.
damaged_membership() {
    control_unit "$seed" stop node-agent || return
    control_unit "$pc" stop node-agent || return
    truncate -s 20 "$scratch/$pc/var/lib/cluster-os/membership.json" || return
    control_unit "$pc" start node-agent || return
    cures "$pc" 'membership.json was damaged' control_unit "$seed" start node-agent || return
    connects
}

drop_advertised_address() { sed -i '/^  advertise:/d' "$(settings_of "$pc")"; }
wrong_address() {
    sed -i "s/^discovery:/&\n  advertise: 192.168.1.$first_number/" "$(settings_of "$pc")" || return
    restart_node "$pc" || return
    cures "$pc" 'this node announces .* which is the address of' drop_advertised_address || return
    connects
}

# The remedy is `node-agent join ADDRESS`, in which the owner must replace ADDRESS.
unknown_seeds() {
    local lost=${supervisor}lost
    new_host "$lost" 3 || return
    write_invitation "$lost" || return
    sed -i 's/^  - 192.168.1.[0-9]*/  - 192.168.1.250/' "$(settings_of "$lost")" || return
    restart_node "$lost" || return
    await_status_line "$lost" "^alone .*'node-agent join ADDRESS'" || return
    on_host "$lost" node-agent join "192.168.1.$first_number" &&
        within 120 status_lacks "$lost" '^alone ' &&
        within "$generous" has_nodes "$seed" 3 || because "it stays alone: $(status "$lost")" || return

    # A guest with a tunnel to that node needs a new file once the node is gone.
    on_host "$seed" node-agent guest add laptop --via "$lost" --public-key "$(wg genkey | wg pubkey)" >/dev/null || return
    on_host "$seed" node-agent remove "$lost" || return
    control_unit "$lost" stop gossip || return
    cures "$seed" 'review the guest laptop' || return
    on_host "$seed" node-agent guest remove laptop || return
    connects
}

# `docker exec` gives a command the variables of the container, which would undo a new key in node.yaml.
warns_of_key_in_a_variable() {
    [[ $(on_host "$1" CLUSTER_AUTH_KEY=key node-agent status) == *'create its container anew with that CLUSTER_AUTH_KEY'* ]]
}

names_no_initctl() {
    local log
    log=$(on_host "$pc" journalctl --unit 'clusteros-*') || return
    [[ $log == *'node-agent: '* ]] || return
    ! grep initctl <<<"$log"
}

shutdown() {
    if is_systemd; then on_host "$pc" systemctl --no-block poweroff; else on_host "$pc" initctl poweroff; fi
    within "$generous" has_left "$pc" || because "it has not left: $(status "$seed")" || return
    cures "$seed" "$pc is missing"
}

CHECKS='*' check network network
first_number=10
for supervisor in init systemd; do
    seed=${supervisor}seed pc=${supervisor}pc first_number=$((first_number + 10))
    steps=(stopped_gossip stopped_interface stopped_agent second_agent foreign_interface all_settings copied_disk)
    steps+=(damaged_membership wrong_address unknown_seeds removed_node)
    if is_systemd; then
        steps+=(other_addresses restart_without_an_address broken_settings restart_keeps_the_interface leave)
        steps+=(boot_without_an_address taken_gossip_port mesh_for_later_services stop_and_start status_without_root names_no_initctl)
    else
        steps+=(waiting_settings)
    fi

    CHECKS='*' check "$supervisor-begin" begin
    CHECKS='*' check "$supervisor-outdated_key" outdated_key
    for step in "${steps[@]}" shutdown; do check "$supervisor-$step" "$step"; done
    power_off
done
summary
