# Measures how fast a node with Kubernetes writes to its disk, and so fills the store of a backup's snapshot. The store takes
# each block only once, and the kernel counts each write of it, so the result is an upper limit.
# shellcheck shell=bash

span=120

# The counters of a process include those of the children that it has reaped.
written() {
    on "$1" sh -c 'cat /proc/[0-9]*/io 2>/dev/null; true' |
        awk '$1 == "write_bytes:" { sum += $2 } END { printf "%.0f", sum }'
}

# shellcheck disable=SC2154 # tests/kit/check.sh sets checks
measures() {
    local server_before agent_before server_rate agent_rate
    server_before=$(written 1) || return
    agent_before=$(written 2) || return
    sleep $span || return
    server_rate=$((($(written 1) - server_before) / span / 1000))
    agent_rate=$((($(written 2) - agent_before) / span / 1000))
    echo "# at rest a server writes $server_rate kB/s, and an agent $agent_rate kB/s" >"$checks/rates"
    ((server_rate > 0)) || because "this kernel counts no writes"
}

check writes measures && cat "$checks/rates"
