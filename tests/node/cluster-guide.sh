#!/usr/bin/env bash
# Follows the guides for a rented server, guests and keys, with the commands of their pages. The hosts run Debian's
# systemd, sshd, sudo and wg-quick, in a network that has no route out. It needs root and debootstrap.
#
#   LAB_BIN=DIR tests/node/cluster-guide.sh     DIR holds the built programs
#   GUIDES_ROOT=DIR ...                     keep the Debian root file system in DIR, and reuse it in later runs
set -uo pipefail
umask 022

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/node/home.sh
. "$repo/tests/node/home.sh"

enter_namespaces "${1:-}" prepare_root

# The renewal that follows logs in with the recovered key.
recover_key() {
    local file=$scratch/laptop/home/me/mesh.key
    mv "$file" "$scratch/lost.key" || return
    next_guide guests "Recover a laptop's private key" || return
    follow mesh.conf on_laptop || return
    cmp "$file" "$scratch/lost.key" || because "mesh.key is not the laptop's key" || return
    [ "$(stat -c '%u %a' "$file")" = "$(stat -c '%u 600' "$scratch/lost.key")" ] || because "mesh.key is not private"
}

laptop() {
    read_guide debian 'A home and a rented server'
    boot server internet 203.0.113.7 || return
    boot pc1 home 192.168.1.10 || return
    boot pc2 home 192.168.1.11 || return
    boot laptop home 192.168.1.50 || return

    not_run 'apt install ./clusteros-node_*_amd64.deb' 'tests/node/packages.sh builds and installs the package' || return
    form_cluster on_host server || return
    admit_laptop || return
    recover_key || return

    next_guide guests "Renew a guest's file" || return
    follow 'wg-quick down' on_laptop || return
    reaches server || return
    reaches pc2 || return
    follow_until_it_works hostname on_laptop || return

    next_guide guests 'Add a phone' || return
    not_run 'ssh -t' 'it only names the option' || return
    follow 'guest add phone' on_terminal || return
    [[ $printed == *█* ]] || because "the phone gets no QR code" || return
    follow 'guest list' on_laptop || return
    grep -q '^phone ' <<<"$printed" || because "the phone is not listed" || return

    next_guide guests 'Remove a guest' || return
    follow 'guest remove phone' on_laptop || return
    follow 'guest list' on_laptop || return
    ! grep -q '^phone ' <<<"$printed" || because "the removed phone is still listed" || return
    nothing_remains
}

# Only release programs know their commit, and the suites of cargo do not run those.
shows_the_build() {
    local build command
    # Turns "node-agent VERSION (COMMIT ...)" into VERSION+COMMIT, with seven digits of the commit.
    build=$(on_host node1 node-agent --version | sed -E 's/^node-agent //; s/ \(([0-9a-f]{7}).*/+\1/; s/ \(.*//') || return
    for command in nodes peers; do
        on_host node1 node-agent "$command" | grep "^node2 .* $build " ||
            because "$command does not show $build" || return
    done
}

keys() {
    local k key discovery=NODE_BOOTSTRAP=true
    read_guide nodes 'Add a node'
    key=$(head -c 32 /dev/urandom | base64)
    for k in 1 2 3 4; do
        boot "node$k" home "192.168.1.1$k" || return
    done
    for k in 1 2 3; do
        on_host "node$k" CLUSTER_AUTH_KEY="$key" "$discovery" node-agent init || return
        on_host "node$k" systemctl start clusteros-node || return
        discovery=NODE_JOIN=192.168.1.11
    done
    within "$generous" has_nodes node1 3 || because "no cluster: $(on_host node1 node-agent nodes)" || return

    follow node4.yaml on_host node1 || return
    install -D -m 600 "$scratch/node1/root/node4.yaml" "$scratch/node4/etc/cluster-os/node.yaml" || return
    follow 'systemctl start' on_host node4 || return
    follow 'invite --env' on_host node1 || return
    not_run 'docker run --env-file' 'it only names the option' || return
    follow_until_it_works 'node-agent nodes' on_host node1 || return
    within "$generous" shows_the_build || return

    next_guide theft 'A node was stolen' || return
    follow 'node-agent expel' on_host node1 || return
    follow_until_it_works 'status --check' on_host node1 || return
    follow 'guest list' on_host node1 || return
    follow 'node-agent remove' on_host node1 || return

    next_guide keys 'Rotate the key' || return
    follow 'keys rotate' on_host node1 || return
    follow_until_it_works 'keys list' on_host node1 || return

    next_guide theft 'The key was stolen' || return
    follow_until_it_works 'status --check' on_host node1 || return
    follow_until_it_works 'node-agent nodes' on_host node1 || return
    follow 'guest list' on_host node1 || return
    follow 'node-agent invite' on_host node1 || return
    nothing_remains
}

# Prints each key that node1 lists, with the nodes that hold it and those that use it.
listed_keys() { on_host node1 node-agent keys list | awk 'NR > 1 { print $1, $2, $5 }'; }

# This continues with the three nodes that `keys` leaves.
own_key() {
    local before k
    before=$(listed_keys) || return
    read_guide ../design/membership 'A key of your own' || return
    take 'keys install --file' || return

    # The page removes its file, which the test needs for a comparison.
    typed=${typed/FINGERPRINT/${before%% *}}
    typed=${typed/rm new.key/mv new.key own.key}
    attempt on_host node1 || return

    for k in 1 2 4; do
        [ "$(jq -r '.[]' "$scratch/node$k/var/lib/cluster-os/keyring")" = "$(<"$scratch/node1/root/own.key")" ] ||
            because "the new key is not the only one of node$k: $(listed_keys)" || return
    done

    # Its node.yaml still has an earlier key.
    on_host node2 systemctl restart clusteros-node || return
    within "$generous" has_nodes node2 3 || because "node2 is not back: $(on_host node2 node-agent status)"
}

gossip_has_stopped() { [[ $(on_host node2 systemctl is-active clusteros-gossip) == @(inactive|failed) ]]; }

# A failed service would make the whole host `degraded`.
stop_service() {
    read_guide debian 'The services' || return
    follow 'systemctl stop clusteros-node' on_host node2 || return
    # The wait ends before systemd would kill gossip.
    within 30 gossip_has_stopped || because "gossip still runs" || return
    ! on_host node2 systemctl is-failed 'clusteros-*' || because "the stop leaves a failed service" || return

    follow 'systemctl restart' on_host node2 || return
    within "$generous" has_nodes node2 3 || because "node2 is not back: $(on_host node2 node-agent status)"
}

CHECKS='*' check network network
check laptop laptop
power_off
check keys keys
check keys-of-your-own own_key
check keys-and-a-stop stop_service
power_off
summary
