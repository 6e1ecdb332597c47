# Functions for the scenarios that back nodes up and restore them. They need those of run.sh.
# shellcheck shell=bash disable=SC2154

# shellcheck source=tests/kubernetes/claims.sh
. "$(dirname "${BASH_SOURCE[0]}")/claims.sh"

volume=/var/lib/rancher/k3s/storage/pvc-1_default_db
settings="backup: {to: 'rest:http://${LAB_NET%.*}.99:8000', password: a-password}"

install_restic() { cp "$restic/restic" "/proc/$(pid1 "$1")/root/usr/bin/"; }

# Starts the server of the backups, and gives the first three nodes its settings.
turn_backups_on() {
    local k
    restic=$("$repo/tests/backup/programs.sh") || return
    bed_serve "$restic/restic-rest-server" --no-auth --path "$checks/backups" >"$checks/server.log" || return
    for k in 1 2 3; do
        install_restic $k || return
        echo "$settings" >>"$LAB_STATE/node$k/etc/node.yaml" || return
    done
}

# `local_volume K [CLAIM NUMBER]` creates the claim, by default `db`, with its volume on node K, as local-path would.
local_volume() {
    local claim=${2:-db} name=pvc-${3:-1}
    local volume=${volume%/*}/${name}_default_$claim
    on "$1" sh -c "mkdir -p $volume && chown 999 $volume" || return
    claim_directory "node$1" "$volume"
}

# `new_node K [LINE...]` starts a computer with an empty disk, which knows neither a name, a key nor another node. The
# lines are added to its node.yaml.
new_node() {
    rm -rf "${LAB_STATE:?}/node$1" || return
    bed_lay "$LAB_STATE/node$1/rancher/lib/k3s/data/parts" || return
    printf '%s\n' private-sysctls -NODE_NAME -CLUSTER_AUTH_KEY -NODE_BOOTSTRAP -NODE_JOIN >"$LAB_STATE/node$1/knobs"
    [ -e /sys/fs/cgroup/cgroup.controllers ] || bed_knob "$1" NODE_K3S_IGNORE=cgroup-v2
    mkdir "$LAB_STATE/node$1/etc" || return
    printf '%s\n' "$settings" "${@:2}" >"$LAB_STATE/node$1/etc/node.yaml" || return
    lab start "$1" || return
    install_restic "$1"
}

is_accepted() { [[ $(on "$1" node-agent restore --yes "${@:2}" 2>&1) == *'the restore goes on'* ]]; }

is_one_of_three() {
    jq -en '[input.nodes[].name] | sort == ["node1", "node2", "node3"]' <<<"$(on "$1" node-agent nodes --json)"
}
