# Runs a private Docker engine for the tests that source this file. The engine has its own namespaces and directories,
# so it does not touch the host's engine, and leaves nothing behind. It needs root, and `within` from check.sh.
# shellcheck shell=bash

# shellcheck source=tests/kit/network.sh
. "$(dirname "${BASH_SOURCE[0]}")/network.sh"

# The engine's directory.
engine=
# The pid of the unshare process that holds the engine's namespaces.
holder=
# The cgroup below which the engine creates those of its containers.
engine_cgroup=clusteros-engine-$$

# `engine_start DIR [OPTION]` starts an engine in DIR and points DOCKER_HOST at it; fails, with the end of its log, if
# none starts. With ENGINE_NETWORK=host the engine is in the host's network. It would delete docker0 there, so it does
# not start on a host that has one.
engine_start() {
    local words said namespaces=("${isolated[@]}") options=''
    hash docker dockerd || return
    if [ "${ENGINE_NETWORK:-}" = host ]; then
        [ ! -e /sys/class/net/docker0 ] || return
        namespaces=(unshare --fork --kill-child --pid --mount --mount-proc)
        options='--bridge=none --iptables=false --ip-forward=false '
    fi
    engine=$1
    options+=${2:+$2 }
    mkdir -p "$engine"
    export DOCKER_HOST=unix://$engine/docker.sock

    # The later attempts are fallbacks: Docker cannot load its iptables rules on a host without nf_tables, and cannot
    # use its default storage driver if the host's root is an overlay.
    for words in '' '--iptables=false' '--iptables=false --storage-driver=vfs'; do
        # shellcheck disable=SC2016 # the variables are the inner shell's
        setsid "${namespaces[@]}" --uts --ipc -- sh -c '
            ip link set lo up
            mount -t tmpfs tmpfs /run
            exec dockerd --host "unix://$0/docker.sock" --data-root "$0/data" --exec-root /run/docker --pidfile "$0/dockerd.pid" \
                --cgroup-parent "/$1" $2' "$engine" "$engine_cgroup" "$options$words" >"$engine/log" 2>&1 </dev/null &
        holder=$!
        # On a host that needs the next fallback, this wait times out.
        if within 30 engine_answers; then return 0; fi
        said=$(tail -n 5 "$engine/log")
        engine_stop
        mkdir -p "$engine"
    done

    echo "$said"
    return 1
}

engine_answers() { docker version >/dev/null 2>&1; }

# Kills the engine and its containers, and removes its directory and cgroups.
engine_stop() {
    local cgroup
    [ -n "$holder" ] || return 0
    # When unshare dies, so does its child, the init of the pid namespace. The kernel then kills the rest of that
    # namespace.
    kill -KILL "$holder" 2>/dev/null || true
    wait "$holder" 2>/dev/null || true
    holder=
    for cgroup in /sys/fs/cgroup/*/"$engine_cgroup" /sys/fs/cgroup/"$engine_cgroup"; do
        if [ -d "$cgroup" ]; then
            within 5 remove_engine_cgroup "$cgroup"
        fi
    done
    rm -rf --one-file-system "${engine:?}"
}

remove_engine_cgroup() {
    find "$1" -depth -type d -exec rmdir {} + 2>/dev/null || true
    [ ! -d "$1" ]
}
