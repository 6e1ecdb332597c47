# Three servers are machines with a cluster.yaml. It brings a good k3s, one that does not start, and an option that
# kubelet refuses. The good k3s must reach all three. A bad change must reach one, which goes back. Each change is made
# twice: first while node3 is dead, when it must wait for its return, and then with all servers.
#
# All the time the agent writes to the API. No write may fail on all servers, and k3s must be up on two of them.
#
# Bed: BED_SERVERS=3
# shellcheck shell=bash disable=SC2154

owner_key=$LAB_STATE/node1/owner
# The k3s that the servers have kept.
kept=1.34.3
writer=''

root_of() { echo "/proc/$(pid1 "$1")/root"; }
login() { echo "login: {ssh_authorized_keys: ['$(<"$owner_key.pub")']}"; }

# `give_machine_units K` gives node K the units of a machine. The unit `boot` puts in place what /init would.
give_machine_units() {
    local etc=$LAB_STATE/node$1/etc state
    state=$(root_of "$1")/appliance
    mkdir -p "$state/config" || return
    login >>"$etc/node.yaml" || return
    cp -p "$etc/node.yaml" "$LAB_STATE/node$1/lib/last-good-node.yaml"
    echo '{"runs_k3s": true}' >"$state/status.json"
    # The state of the configuration, which has the contents of node.yaml as arrays of bytes.
    jq -Rsc 'explode | {confirmed: ., merged: ., active: ., has_new_k3s: false, is_rolled_back: false, file_problems: [],
        unit_problems: []}' "$etc/node.yaml" >"$state/config/state.json"

    cp "$repo"/images/appliance/disk/root/etc/cluster-os/units.d/{15-node-yaml,45-k3s-binary}.toml "$etc/units.d/"
    # k3s-binary waits for these units, which only a stick runs.
    printf '[unit.%s]\ntype = "oneshot"\nexec = ["true"]\n' self-install new-stick >"$etc/units.d/42-self-install.toml"
    on "$1" sh -ec "mkdir -p /etc/dropbear; cat >/etc/dropbear/authorized_keys; cp -a /appliance /run/
        initctl reload; initctl restart node-agent --wait" <"$owner_key.pub" || return
    printf '[unit.boot]\ntype = "oneshot"\nexec = ["cp", "-a", "/appliance", "/run/"]\n' >"$etc/units.d/machine.toml"
    printf '[unit.%s]\nneeds = ["boot"]\n' identity node-yaml k3s-binary >>"$etc/units.d/machine.toml"
}

# `write_k3s VERSION [COMMAND]` writes a k3s to each server, whose start runs COMMAND first.
write_k3s() {
    tee "$(root_of 1)/k3s-$1" "$(root_of 2)/k3s-$1" >"$(root_of 3)/k3s-$1" <<END
#!/bin/sh
[ "\$*" != --version ] || exec echo 'k3s version v$1+k3s1'
[ "\$*" != server ] || { { echo k3s-$1 && cat /etc/rancher/k3s/config.yaml; } >>/var/lib/rancher/starts; ${2:-:}; }
exec /var/lib/rancher/k3s/data/parts/node/k3s "\$@"
END
}

# `apply_cluster_yaml LINE...` signs and applies a cluster.yaml, and sets `version`.
apply_cluster_yaml() {
    local file=$checks/cluster.yaml
    printf '%s\n' "$(login)" "$@" >"$file"

    on 1 node-agent config statement - <"$file" >"$checks/statement" || return
    ssh-keygen -q -Y sign -n clusteros-config -f "$owner_key" <"$checks/statement" >>"$file" || return
    on 1 node-agent config apply --all - <"$file" | tee "$checks/applied" || return
    ! grep -q 'on trial' "$checks/applied" || on 1 node-agent config confirm || return
    version=$(sed -n 's/^version \([^ ]*\) is .*/\1/p' "$checks/applied" | grep .)
}

# `share VERSION [YAML]` applies a cluster.yaml with that k3s.
share() {
    local sum
    sum=$(sha256sum <"$(root_of 1)/k3s-$1" | cut -c 1-64)
    apply_cluster_yaml "roles: {capabilities: {k3s_binary: {source: /k3s-$1, sha256: '$sum'}}}" "${2:-}"
}

# --- the stream of requests ----------------------------------------------------------------------------------------

# `write_to K` changes a ConfigMap through the API of node K. A write needs etcd's quorum.
write_to() {
    local tls=$LAB_STATE/node1/rancher/lib/k3s/server/tls
    in_network_of 4 curl -fsS -o /dev/null --noproxy '*' --connect-timeout 3 --max-time 10 \
        --cacert "$tls/server-ca.crt" --cert "$tls/client-admin.crt" --key "$tls/client-admin.key" -X PATCH \
        -H 'Content-Type: application/merge-patch+json' -d "{\"data\": {\"time\": \"$EPOCHREALTIME\"}}" \
        "https://${LAB_NET%.*}.1$1:6443/api/v1/namespaces/default/configmaps/stream"
}

servers_up() { for k in 1 2 3; do unit "$k" k3s state || true; done 2>/dev/null | grep -cx up; }

# Writes to the API once a second, and prints each result. Like a client with a list of servers, it stays with one
# server until that fails.
stream() {
    local server=1 result
    while [ -e "$LAB_STATE/node4/pid" ]; do
        result="lost a write at $(date +%T)"
        for _ in 1 2 3; do
            if write_to "$server"; then result=ok && break; fi
            server=$((server % 3 + 1))
        done
        [ "$(servers_up)" -ge 2 ] || result="lost a second server at $(date +%T)"
        echo "$result"
        sleep 1
    done
}

count_writes() { grep -cx ok "$checks/stream"; }
has_writes() { [ "$(count_writes)" -ge "$1" ]; }

# `api_goes_on N` waits for N more writes, and fails if one was ever lost.
api_goes_on() {
    eventually "$generous" has_writes $(($(count_writes) + $1)) ||
        because "the stream has stopped: $(tail -n 1 "$checks/stream")" || return
    ! grep -B 3 ^lost "$checks/stream"
}

# --- the changes ---------------------------------------------------------------------------------------------------

machines() {
    ssh-keygen -q -t ed25519 -N '' -f "$owner_key" || return
    give_machine_units 1 || return
    give_machine_units 2 || return
    give_machine_units 3 || return

    apply_cluster_yaml || return
    web_up web 2 || return
    all_log "$version is applied" 2 3 || return

    kube create configmap stream || return
    stream >"$checks/stream" 2>&1 &
    writer=$!
    api_goes_on 3
}

# `tried_by TEXT` prints how many servers have started k3s with that version or option.
tried_by() { grep -lsF -e "$1" "$LAB_STATE"/node[123]/rancher/lib/starts | wc -l; }
agent_log_has() { grep -qE "$2" "$LAB_STATE/node$1/log/node-agent.log"; }

runs_kept() {
    unit_is "$1" k3s up || return
    [[ $(on "$1" k3s --version) == *"v$kept+"* ]] || return
    is_ready "$1"
}

none_is_cordoned() { [ "$(kube get nodes --field-selector spec.unschedulable=false -o name | wc -l)" = 4 ]; }

all_work() {
    local k
    for k in 1 2 3; do
        eventually "$generous" runs_kept "$k" ||
            because "node$k does not run $kept: $(on "$k" node-agent status)" || return
    done
    eventually "$generous" none_is_cordoned || return
    eventually "$generous" all_answer 4 web || return
    api_goes_on 15
}

# `all_log PATTERN K...` waits until the agents of these nodes have logged that.
all_log() {
    local k
    for k in "${@:2}"; do
        # This wait is shorter than the 20 minutes after which a node's turn that hangs is given up.
        eventually 900 agent_log_has "$k" "$1" || because "node$k lacks '$1': $(on "$k" node-agent status)" || return
    done
}

# `share_without_node3 VERSION [YAML]` shares while node3 is dead. No k3s may restart until it is back.
share_without_node3() {
    local pids
    on 3 cp /run/appliance/config/state.json /appliance/config/ || return
    bed_kill 3 || return
    pids="$(unit 1 k3s pid) $(unit 2 k3s pid)"

    share "$@" || return
    all_log "$version waits: " 1 2 || return
    api_goes_on 20 || return
    [ "$(unit 1 k3s pid) $(unit 2 k3s pid)" = "$pids" ] ||
        because "a k3s has restarted without a spare server" || return
    lab start 3
}

stops_at_one() {
    all_log "no further machine tries it: version ${version%-*} " 1 2 3 || return
    all_work || return
    [ "$(tried_by "$1")" = 1 ] || because "$(tried_by "$1") servers have tried $1"
}

# Each of these takes two arguments: `share` or `share_without_node3`, and a version or an option.
good_k3s() {
    local share_command=$1
    kept=$2
    write_k3s "$kept" || return
    "$share_command" "$kept" || return
    all_log "$version is applied" 1 2 3 || return
    all_work || return
    [ "$(tried_by "k3s-$kept")" = 3 ] || return
    ls "$LAB_STATE"/node{1,2,3}/rancher/lib/k3s/server/db/before-patch-upgrade.db
}

broken_k3s() {
    local share_command=$1 broken=$2
    write_k3s "$broken" 'exit 1' || return
    "$share_command" "$broken" || return
    stops_at_one "k3s-$broken"
}

wrong_option() {
    local share_command=$1 wrong=$2
    "$share_command" "$kept" "k3s: {server: {kubelet-arg: [$wrong=1]}}" || return
    stops_at_one "$wrong"
}

step changes-servers-become-machines machines
step changes-a-good-k3s-with-a-dead-server good_k3s share_without_node3 1.34.4
step changes-a-broken-k3s-with-a-dead-server broken_k3s share_without_node3 1.34.5
step changes-a-wrong-option-with-a-dead-server wrong_option share_without_node3 misspelt-option
step changes-a-broken-k3s-stops-at-one broken_k3s share 1.34.6
step changes-a-wrong-option-stops-at-one wrong_option share unknown-option
step changes-a-good-k3s-reaches-all good_k3s share 1.34.7
if [ -n "$writer" ]; then
    kill "$writer" && echo "# the API has taken $(count_writes) writes"
fi
