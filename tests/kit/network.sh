# Network namespaces for the shell tests. None of them has a route out.
# shellcheck shell=bash

# A command prefix that runs its command as PID 1 of new pid, mount and network namespaces. All that the command starts
# or mounts ends with it.
# shellcheck disable=SC2034
isolated=(unshare --fork --kill-child --pid --mount --net --mount-proc)

# A command prefix that runs its command in new network and mount namespaces. The pid namespace stays the caller's, so
# what the command starts does not end with it.
# shellcheck disable=SC2034
own_network=(unshare --net --mount)

# `add_network NAME` creates a namespace for `ip netns`, with its loopback interface up.
add_network() { ip netns add "$1" && ip -n "$1" link set lo up; }

# `add_host NAME BRIDGE ADDRESS` creates such a namespace, and connects its eth0 to BRIDGE, in a /24. The bridge's port
# is to-NAME.
add_host() {
    add_network "$1" || return
    ip link add "to-$1" up master "$2" type veth peer name eth0 netns "$1" || return
    printf '%s\n' 'link set eth0 up' "address add $3/24 dev eth0" | ip -n "$1" -batch -
}

# `remove_host NAME` ends the host's processes, and removes it. The port is deleted first, because open connections
# would keep it for a while.
remove_host() {
    ip netns pids "$1" | xargs -r kill 2>/dev/null || true
    ip link delete "to-$1" 2>/dev/null || true
    ip netns delete "$1"
}

# `hold_network VARIABLE` starts a background job in a namespace without a name, and stores its pid in VARIABLE. The
# namespace ends with that job.
hold_network() {
    unshare --net sleep infinity &
    printf -v "$1" %s "$!"
    while [ "/proc/$!/ns/net" -ef /proc/self/ns/net ]; do sleep 0.05; done
    nsenter --target "$!" --net ip link set lo up
}

# `init_of NAME` prints the pid of a booted host's PID 1. That is the only child of the unshare whose pid is in
# $scratch/NAME.pid.
# shellcheck disable=SC2154
init_of() { pgrep -x 'systemd|clusteros-init' -P "$(<"$scratch/$1.pid")"; }

# `on_host NAME COMMAND...` runs COMMAND as root on that host.
on_host() { nsenter --target "$(init_of "$1")" --all --wdns=/root env -i HOME=/root PATH=/usr/sbin:/usr/bin "${@:2}"; }

# `ping_replies FILE` prints the number of replies in that output of ping.
ping_replies() { grep -c 'bytes from' "$1"; }

# `has_more_replies FILE COUNT` succeeds if there are more than COUNT.
has_more_replies() { [ "$(ping_replies "$1")" -gt "$2" ]; }
