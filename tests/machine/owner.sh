# The owner's computer, on which a test types the commands of a page. The caller has sourced machines.sh.
# shellcheck shell=bash disable=SC2154

# shellcheck source=tests/kit/page.sh
. "$repo/tests/kit/page.sh"

home=$run/home

# Makes the owner's home, with an SSH key and the directory `images` of the checkout, and starts the SSH agent.
set_up_home() {
    local program
    mkdir -p "$home"/{.ssh,bin} || return
    ln -s "$repo/images" "$home/" || return
    ssh-keygen -q -t ed25519 -N '' -C me@laptop -f "$home/.ssh/id_ed25519" || return

    # ssh, scp and ssh-add ignore $HOME, and take the home from /etc/passwd. So wrappers name this home's files.
    printf '%s\n' "IdentityFile $home/.ssh/id_ed25519" "UserKnownHostsFile $home/.ssh/known_hosts" 'BatchMode yes' \
        'StrictHostKeyChecking accept-new' 'LogLevel error' 'ServerAliveInterval 20' >"$home/.ssh/config"
    for program in ssh scp; do
        printf '#!/bin/sh\nexec %s -F %s "$@"\n' "$(command -v "$program")" "$home/.ssh/config" >"$home/bin/$program"
    done
    printf '#!/bin/sh\nexec %s %s\n' "$(command -v ssh-add)" "$home/.ssh/id_ed25519" >"$home/bin/ssh-add"
    chmod +x "$home"/bin/*

    ssh-agent -D -a "$run/agent" >/dev/null &
    within "$generous" test -S "$run/agent"
}

# `at_home COMMAND...` runs COMMAND in that home, in the host's network.
at_home() { env -C "$home" PATH="$home/bin:$PATH" SSH_AUTH_SOCK="$run/agent" "$@"; }

# `in_lan COMMAND...` does the same in the network of the machines.
in_lan() { (as_router env -C "$home" PATH="$home/bin:$PATH" SSH_AUTH_SOCK="$run/agent" "$@"); }

# `take_own PART` is `take`, with node1 and that home in place of those of the page. It replaces `~/` in the text,
# and does not set HOME, because Rust needs the real one.
take_own() {
    take "$1" || return
    typed=${typed//192.168.1.32/10.99.0.1}
    typed=${typed//root@pc1/root@10.99.0.1}
    typed=${typed//\~\//$home/}
}

# `type_own PART RUNNER...` is `follow` for such a command.
type_own() { take_own "$1" && attempt "${@:2}"; }

# `type_on_machine PART` types the next command that contains PART into a shell of node1, by SSH.
type_on_machine() {
    take "$1" || return
    typed="ssh root@10.99.0.1 $(printf %q "set -e; $typed")"
    attempt in_lan
}

has_ssh() { in_lan ssh root@10.99.0.1 true </dev/null; }
