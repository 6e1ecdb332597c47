#!/usr/bin/env bash
# Tests the preflight checks for k3s, inside the guest of tests/lab/privileged.sh. A node runs in a container that meets
# all requirements of k3s, and in containers that each lack one. The tests then apply the remedy that the node's error
# message recommends.
set -uo pipefail

# shellcheck source=tests/kit/check.sh
. "$(dirname "${BASH_SOURCE[0]}")/check.sh"

image=cluster-os-node:k3s
key=AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=
# These are the `podman run` flags from the guide, without the privileges that k3s needs. This guest has no container
# network and no service that runs healthchecks.
words=(
    --systemd=false --pids-limit=-1 --network none --no-healthcheck --device /dev/net/tun --tmpfs /run:exec --tmpfs /tmp:exec
    -v node1-var:/var -v /lib/modules:/lib/modules:ro --stop-timeout 60
    -e "CLUSTER_AUTH_KEY=$key" -e NODE_BOOTSTRAP=true -e NODE_K3S_ENABLED=true -e NODE_ADVERTISE=192.0.2.1
)
all=(--cgroupns=private --privileged)
# Together, these are the minimal privileges for k3s if the host has already set its sysctls: NET_ADMIN, writable
# cgroups, and /dev/kmsg.
mesh=(--cap-add NET_ADMIN)
cgroups=(--cgroupns=private --security-opt unmask=/sys/fs/cgroup)
log=(--device /dev/kmsg --cap-add SYSLOG)

# Each new process is slow under emulation. So the checks wait without sleep(1), avoid `podman rm`, and switch off Go's
# garbage collector.
export GOGC=off
# Nothing writes to this FIFO, so a read of it lasts until its timeout.
mkfifo /tmp/never && exec {never}<>/tmp/never
sleep() { read -r -t "$1" -u "$never" || true; }
kill_node() {
    if [ -e /run/node1.pid ]; then
        kill -KILL "$(</run/node1.pid)" || true
    fi
    rm -f /run/node1.pid /var/log/node1
} 2>/dev/null

# `start FLAG...` replaces the container node1 with one that has these extra flags. Its /var volume persists.
start() {
    kill_node
    echo "podman run $*"
    podman run --replace --detach --pidfile /run/node1.pid --name node1 --hostname node1 --log-opt path=/var/log/node1 "${words[@]}" "$@" "$image" --budget 55s >/dev/null
}
in_node1() { podman exec node1 "$@"; }
# Prints the node's log without Podman's prefix.
lines() { sed 's/^[^ ]* std[a-z]* [FP] //' /var/log/node1; }
has_log_line() { lines | grep -E -- "$1"; }
refusal='node-agent: error: unable to start k3s: '
# `log_contains TEXT...` succeeds if the node's log contains one of the texts. It is polled, so it uses only shell
# builtins.
log_contains() {
    local content='' text
    # The log has no NUL byte, so `read` always fails at its end.
    read -r -d '' content </var/log/node1 || true
    for text; do
        if [[ $content == *"$text"* ]]; then
            return 0
        fi
    done
    return 1
} 2>/dev/null
has_k3s_started() { log_contains 'k3s stand-in is up and running'; }
# Succeeds once k3s has started, or node-agent has refused to start it.
has_started_or_refused() { log_contains "$refusal" 'k3s stand-in is up and running'; }

failed_for_good() {
    log_contains 'unable to start k3s: it exited with status 78 before it was ready; not trying again: permanent-exit'
}

# `refuses_k3s FINDING FLAG...` starts a container with these flags. It checks that node-agent refuses to start k3s,
# with FINDING as the only reason, and that PID 1 does not retry. The error line is stored in $told.
told=
refuses_k3s() {
    local finding=$1
    shift
    start "$@" || because "it does not start" || return
    within "$generous" has_started_or_refused
    told=$(has_log_line "$refusal") || true
    [ -n "$told" ] || lines
    echo "$told"
    {
        [ "$(wc -l <<<"$told")" = 1 ] &&
            [[ $told == *"$refusal$finding: "* ]]
    } || because "with $* it says: ${told:-$(lines | tail -n 3)}" || return
    # The wait is short, because a unit that PID 1 restarts would also give up in the end.
    within 20 failed_for_good || because "it is not over for good: $(lines | tail -n 1)"
}

# `starts_k3s FLAG...` checks that k3s starts in a container with these flags.
starts_k3s() {
    start "$@" || because "it does not start" || return
    within "$generous" has_started_or_refused
    has_k3s_started || because "with $* it says: $(has_log_line "$refusal" || lines | tail -n 3)" || return
    has_log_line 'K3S: condition'
}

# `advised TEXT` checks that the error message in $told contains TEXT.
advised() { [[ $told == *"$1"* ]] || because "it does not say '$1', but $told"; }

# --- a container that has everything -------------------------------------------------------------------------------

green() {
    local ok_count
    start "${all[@]}" -e STAND_IN_PREFLIGHT=1 -e STAND_IN_LEFT=/ || return
    within "$generous" has_started_or_refused
    has_k3s_started || because "k3s does not start: $(lines | tail -n 3)" || return

    has_log_line 'preflight ' || true
    ok_count=$(has_log_line 'preflight .*: ok$' | wc -l) || true
    [ "$ok_count" = 8 ] ||
        because "not all gates are open: $(has_log_line 'preflight ' | grep -v ': ok$' | head -n 1)" || return

    # A container with a network would have a default route, so one is added.
    in_node1 ip route add default dev lo || because "there is no default route to be had" || return
    in_node1 sh -c 'node-agent k3s --check && systemctl is-active k3s.service' >/tmp/check ||
        because "node-agent k3s --check: $(grep -A1 CANNOT /tmp/check)" || return
    cat /tmp/check
    ! grep -E 'CANNOT|to do' /tmp/check ||
        because "not all is green: $(grep -E 'CANNOT|to do' /tmp/check | head -n 1)" || return
    [ "$(tail -n 1 /tmp/check)" = active ] || because "k3s is $(tail -n 1 /tmp/check)"
}

# A container's process has a second pid, in its namespace. Names would not tell: the guest has a logd of its own.
has_container_processes() { grep -qsE '^NSpid:(\s+[0-9]+){2}' /proc/[0-9]*/status; }

# Checks that pods outlive k3s, that stopping the unit k3s-pods removes all traces of them, and that the stopped node
# leaves nothing on the host.
nothing_is_left() {
    podman container exists node1 || starts_k3s "${all[@]}" -e STAND_IN_PREFLIGHT=1 -e STAND_IN_LEFT=/ || return
    # shellcheck disable=SC2016 # the node's shell expands it
    in_node1 sh -c 'systemctl stop k3s; ls -d /sys/fs/cgroup/kubepods; systemctl stop k3s-pods; echo ---; ls -d /sys/fs/cgroup/kubepods
        cat /proc/self/mountinfo; ls /run/netns; ip -o link; cat /proc/[0-9]*/comm; true' >/tmp/left || return
    cat /tmp/left

    # The lines before `---` show the state after k3s has stopped, and the rest that after k3s-pods has.
    sed '/^---/,$d' /tmp/left | grep kubepods || because "pods have ended with k3s" || return
    sed '1,/^---/d' /tmp/left >/tmp/after
    grep ': wg0:' /tmp/after || because "wg0 is gone" || return
    ! grep -E 'kubepods|/run/k3s|kubelet/pods|cni|flannel|shim' /tmp/after ||
        because "left: $(grep -E 'kubepods|/run/k3s|kubelet/pods|cni|flannel|shim' /tmp/after | head -n 1)" || return

    has_container_processes || because "the running node has no processes" || return
    podman stop node1 || return
    [ "$(podman inspect --format '{{.State.ExitCode}}' node1)" = 0 ] ||
        because "it ended with $(podman inspect --format '{{.State.ExitCode}}' node1)" || return
    has_log_line 'everything is down after' || because "its last line is $(lines | tail -n 1)" || return
    ! has_container_processes || because "processes are left" || return
    ! find /sys/fs/cgroup -path '*libpod*' -name 'k3s*' | grep . || because "cgroups are left" || return
    ! grep -E '^pods |/run/k3s' /proc/mounts || because "mounts are left"
}

# --- containers that lack one thing --------------------------------------------------------------------------------

# If /dev/kmsg is missing, an empty file satisfies kubelet. Here it exists, but dmesg_restrict denies opening it without
# CAP_SYSLOG.
kmsg() {
    sysctl -w kernel.dmesg_restrict=1
    refuses_k3s kmsg "${mesh[@]}" "${cgroups[@]}" --device /dev/kmsg || return
    advised '--device /dev/kmsg --cap-add SYSLOG' || return
    starts_k3s "${mesh[@]}" "${cgroups[@]}" --device /dev/kmsg --cap-add SYSLOG
}

kernel_sysctls() {
    local command
    sysctl -w vm.overcommit_memory=0 kernel.panic=0
    refuses_k3s kernel-sysctls "${mesh[@]}" "${cgroups[@]}" "${log[@]}" || return
    advised 'on the host: sysctl -w vm.overcommit_memory=1 kernel.panic=10; or start the container with --privileged' || return
    command=$(grep -o 'sysctl -w [^;]*' <<<"$told")
    $command || return
    in_node1 systemctl start k3s || because "$command was not enough: $(lines | tail -n 1)"
}

controllers() {
    refuses_k3s controllers --cgroupns=private "${mesh[@]}" "${log[@]}" || return
    advised '--cap-add SYS_ADMIN and --cgroupns=private' || return
    starts_k3s "${mesh[@]}" "${log[@]}" --cap-add SYS_ADMIN --cgroupns=private
}

cgroup_namespace() {
    refuses_k3s cgroup-namespace --privileged --cgroupns=host || return
    advised 'start it with --cgroupns=private and without -v /sys/fs/cgroup' || return
    refuses_k3s cgroup-namespace "${all[@]}" -v /sys/fs/cgroup:/sys/fs/cgroup:rw || return
    advised 'start it with --cgroupns=private and without -v /sys/fs/cgroup'
}

evacuated() {
    local ended=0
    kill_node
    told=$(podman run --rm "${all[@]}" "${words[@]}" --entrypoint sh "$image" -c '
        node-agent init &&
        node-agent wg0 &&
        node-agent k3s' 2>&1) || ended=$?
    echo "$told"
    [ "$ended" = 78 ] || because "it ended with $ended" || return
    [ "$(grep -c "$refusal" <<<"$told")" = 1 ] || because "there is more than one line" || return
    advised 'unable to start k3s: evacuated: ' || return
    advised 'start the container with clusteros-init as its first process, --cgroupns=private and --privileged'
}

data_dir() {
    refuses_k3s data-dir "${all[@]}" --tmpfs /var/lib/rancher:noexec || return
    advised 'start the container with a volume each at /var/lib/rancher/k3s, /var/lib/kubelet, /var/lib/cni and /var/log' || return
    starts_k3s "${all[@]}" -v node1-k3s:/var/lib/rancher/k3s -v node1-kubelet:/var/lib/kubelet -v node1-cni:/var/lib/cni -v node1-log:/var/log
}

# The unit `identity` rejects a node name that is invalid in Kubernetes, before k3s starts.
node_name() {
    start "${all[@]}" -e NODE_NAME=node_1 || return
    within "$generous" log_contains 'unable to use the environment: NODE_NAME: "node_1" is not a node name: 1 to 63 letters, digits, ' ||
        because "it says: $(lines | tail -n 3)" || return
    ! has_k3s_started || because "k3s was started" || return
    starts_k3s "${all[@]}" -e NODE_NAME=node-1
}

node_password() {
    local agent_dir ended=0
    agent_dir=/var/lib/containers/storage/volumes/node1-var/_data/lib/rancher/k3s/agent
    mkdir -p "$agent_dir" || return
    touch "$agent_dir/client-kubelet.crt" || return
    # The earlier starts have kept a password in the volume.
    rm -f "$agent_dir/../node/password"
    refuses_k3s node-password "${all[@]}" &&
        advised 'k3s kubectl delete node node1; then start again with NODE_K3S_IGNORE=node-password' &&
        starts_k3s "${all[@]}" -e NODE_K3S_IGNORE=node-password || ended=$?
    rm -r "$agent_dir"
    return "$ended"
}

wg0() {
    start "${cgroups[@]}" "${log[@]}" || return
    within "$generous" log_contains 'unable to bring up wg0' || because "nothing is said of wg0" || return
    told=$(in_node1 sh -c 'node-agent k3s; initctl logs -n 1 wg0' 2>&1) || true
    echo "$told"
    [ "$(grep -c "$refusal" <<<"$told")" = 1 ] || because "there is another line: $told" || return
    advised 'unable to start k3s: wg0: there is no wg0; ' || return
    advised "look at 'initctl logs wg0'" || return
    advised '--cap-add NET_ADMIN' || return
    starts_k3s "${cgroups[@]}" "${log[@]}" --cap-add NET_ADMIN
}

# The next two checks do not try their remedy: `green` already runs with the recommended flags.
check cgroup-namespace cgroup_namespace
check evacuated evacuated
check green green
check nothing-is-left nothing_is_left
check kmsg kmsg
check kernel-sysctls kernel_sysctls
check controllers controllers
check data-dir data_dir
check node-name node_name
check node-password node_password
check wg0 wg0
summary
