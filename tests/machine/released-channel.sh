#!/usr/bin/env bash
# Two machines of a release have a cluster.yaml and a barred version, and take this version from their channel. The older
# keeper waits for the soak of the first machine. One machine then rolls back. No login, setting or bar may be lost.
# While their versions differ, each machine shares a cluster.yaml with the other.
#
#   tests/machine/released-channel.sh RELEASE      the last one; LAB_BIN and RELEASED_BIN are as for released.sh
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
# shellcheck source=tests/machine/time.sh
. "$repo/tests/machine/time.sh"
release=${1:?name a release, such as 0.4.1}
old=$(version_of 0 "$release") new=$(version_of 1) barred=$(version_of 2)
export APPLIANCE_FIRMWARE=${APPLIANCE_FIRMWARE:-bios}

# `ssh_pinning_host KEY K COMMAND...` runs COMMAND on machine K. A changed host key fails the login.
ssh_pinning_host() {
    (as_router timeout 300 ssh -F none -i "$run/$1" -o IdentitiesOnly=yes -o IdentityAgent=none -o BatchMode=yes \
        -o "UserKnownHostsFile=$run/known_hosts" -o StrictHostKeyChecking=accept-new -o LogLevel=error \
        -o ConnectTimeout=60 -o ServerAliveInterval=20 "root@10.99.0.$2" "${@:3}" 2>&1)
}
by_new_key() { ssh_pinning_host b "$@" </dev/null; }
# `prints_by_new_key K TEXT COMMAND...` succeeds if COMMAND on machine K prints TEXT. Otherwise it pauses before it
# fails, because each command is expensive on an emulated machine.
prints_by_new_key() {
    if [[ $(by_new_key "$1" "${@:3}") != *"$2"* ]]; then
        sleep 5
        return 1
    fi
}
# The wait ends before the next survey of an idle cluster, and before a turn times out.
awaits_by_new_key() {
    within 1200 prints_by_new_key "$@" || because "node$1 does not say \"$2\": $(by_new_key "$1" "${@:3}")"
}
machine_runs() { awaits_by_new_key "$1" "system     $2"$'\n' node-agent status; }
ledger=/var/lib/cluster-os/upgrade-ledger.json

# `share_cluster_yaml KEY K SERIAL [SETTING]` applies a cluster.yaml on machine K, and waits until the other machine has
# it. KEY signs the file, which lets KEY and the key b log in.
share_cluster_yaml() {
    local said other_machine=$((3 - $2))
    cat >"$run/cluster.yaml" <<END
login: {ssh_authorized_keys: [$(sort -u "$run"/{"$1",b}.pub | paste -sd ,)]}
firewall: {allow: [22, 8443]}
upgrade: {channel: 'http://10.99.0.254/', window: '* * * * *', wait: 0s${4:+, $4}}
END
    ssh_pinning_host "$1" "$2" node-agent config statement - <"$run/cluster.yaml" |
        ssh-keygen -q -Y sign -n clusteros-config -f "$run/$1" >"$run/signature" || return
    said=$(cat "$run"/{cluster.yaml,signature} | ssh_pinning_host "$1" "$2" node-agent config apply --all - --timeout 900) ||
        because "$said" || return
    if [[ $said == *'on trial'* ]]; then
        awaits_by_new_key "$2" confirmed, node-agent config confirm || return
    fi
    awaits_by_new_key "$other_machine" cluster.yaml "initctl logs node-agent | grep 'cluster.yaml $3-.* is applied'"
}

# `probe K PORT` prints what the router sees of that port, on which nothing listens. The firewall drops without an answer.
probe() {
    local said status=0
    said=$(as_router timeout 15 bash -c ": </dev/tcp/10.99.0.$1/$2" 2>&1) || status=$?
    case $status:$said in
    *'Connection refused'*) echo "$2 is open" ;;
    124:) echo "$2 is closed" ;;
    *) echo "$2: $said" ;;
    esac
}
has_its_firewall() { has "$(probe "$1" 8443 && probe "$1" 8444)" '8443 is open' '8444 is closed'; }
# Prints what a machine must keep.
kept_state() {
    by_new_key "$1" "sha256sum /var/lib/cluster-os/identity.json &&
        node-agent status | grep -o '^upgrade *http://10.99.0.254/' && grep -o $barred $ledger"
}

builds() {
    build new 1 || return
    APPLIANCE_OFFLINE=yes build barred 2 || return
    offer barred
}

cluster() {
    ssh-keygen -q -t ed25519 -N '' -C a -f "$run/a" || return
    ssh-keygen -q -t ed25519 -N '' -C b -f "$run/b" || return
    APPLIANCE_CONFIG="login: {ssh_authorized_keys: [$(<"$run/a.pub")]}
network: {ntp: [10.99.0.254]}" appliance 2 || return
    set_server_ahead 0
    serve_time >"$run/time.log" 2>&1 &
    within "$generous" ssh_pinning_host a 1 true </dev/null || return
    share_cluster_yaml a 1 1 || return
    share_cluster_yaml b 1 2
}
# The owner installs an image, and takes it back before its first boot.
bars() {
    by_new_key 1 "node-agent upgrade $url && node-agent rollback" || return
    awaits_by_new_key 2 "$barred" cat $ledger || return
    kept_state 1 >"$run/state1" || return
    kept_state 2 >"$run/state2" || return
    has_its_firewall 1 || return
    has_its_firewall 2
}
first_machine() {
    publish_release new || return
    awaits_by_new_key 1 "the channel has $new" \
        'setsid node-agent upgrade --channel >>/run/said 2>&1 & sleep 20; cat /run/said; initctl logs node-agent' || return
    machine_runs 2 "$new"
}
# Without the soak, node1 would follow within seconds.
is_held() {
    awaits_by_new_key 2 'this image soaks' "node-agent status | grep -Ev 'for (29|30) more min'" || return
    has "$(by_new_key 1 node-agent status)" "system     $old"$'\n' || return
    has "$(by_new_key 1 cat $ledger)" '"node":"node2"' '"is_settled":false'
}
# This waits for the end of node1's short soak, which could fail when the next step reboots its only peer.
second_machine() {
    machine_runs 1 "$new" || return
    awaits_by_new_key 1 'no soak' "node-agent status | grep 'this image soaks' || echo no soak"
}
rolls_back() { has "$(by_new_key 2 node-agent rollback)" "reboots into $old" && machine_runs 2 "$old"; }
nothing_is_lost() {
    local k
    for k in 1 2; do
        diff "$run/state$k" <(kept_state "$k") || return
        has "$(ssh_pinning_host a "$k" true </dev/null)" 'Permission denied' || return
        has_its_firewall "$k" || return
    done
}
# `is_refused BUILD` checks that neither machine wants that release. The variable named BUILD has its version.
is_refused() {
    local read_channel='node-agent upgrade --channel && node-agent status'
    local refusal="${!1} is blocked, because a machine has left it"

    publish_release "$1" || return
    awaits_by_new_key 1 "$refusal" "$read_channel" || return
    awaits_by_new_key 2 "$refusal" "$read_channel" || return
    machine_runs 1 "$new" || return
    machine_runs 2 "$old"
}

step released-disk build_released "$release"
step releases builds
step cluster cluster
step a-version-is-barred bars
step the-first-machine-upgrades first_machine
step the-older-keeper-awaits-the-soak is_held
step the-newer-machine-shares-cluster-yaml share_cluster_yaml b 2 3 'soak: 1m'
step the-second-machine-upgrades second_machine
step nothing-is-lost-by-the-upgrade nothing_is_lost
step one-machine-rolls-back rolls_back
step the-older-machine-shares-cluster-yaml share_cluster_yaml b 2 4 'soak: 2m'
step nothing-is-lost-by-the-rollback nothing_is_lost
step the-rolled-back-version-is-barred is_refused new
step the-earlier-bar-holds is_refused barred
summary
