# Saves, restores and masks the sysctls that a node shares with its host. The labs source this file, and define $state.
# shellcheck shell=bash disable=SC2154

# A node with k3s changes these sysctls, which are not namespaced. So the lab saves them, and `down` restores them.
shared_values=(
    vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys
    kernel/keys/root_maxbytes fs/inotify/max_user_watches fs/inotify/max_user_instances
)
keep_values() {
    [ -e "$state/values" ] || (cd /proc/sys && grep -s '' "${shared_values[@]}") >"$state/values" || true
}
restore_values() {
    local name value
    [ -e "$state/values" ] || return 0
    while IFS=: read -r name value; do
        echo "$value" >"/proc/sys/$name" || warn "unable to restore $name to $value: see above"
    done <"$state/values"
    rm "$state/values"
}

# `mask_values ROOT` covers each of these sysctls below ROOT with a plain file that has its value.
mask_values() {
    local name
    for name in "${shared_values[@]}"; do
        [ -e "/proc/sys/$name" ] || continue
        cat "/proc/sys/$name" >"$1/run/sysctl"
        mount --bind "$1/run/sysctl" "$1/proc/sys/$name"
        rm "$1/run/sysctl"
    done
}
