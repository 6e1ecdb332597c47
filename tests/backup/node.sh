# A node's directory, a REST server, and the functions for both. A test sources this file, and then runs again in network,
# mount and pid namespaces of its own.
# shellcheck shell=bash disable=SC2034

here=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")
if [ "${1:-}" != inside ]; then
    programs=$("$here/programs.sh") || exit
    PATH=$(readlink -f "$LAB_BIN"):$programs:$PATH exec unshare --net --pid --fork --kill-child --mount-proc "$0" inside
fi
# shellcheck source=tests/kit/check.sh
. "$here/../kit/check.sh"

ip link set lo up
work=$(mktemp -d) && mount -t tmpfs none "$work" || exit 70
trap 'cd / && umount -l "$work" && rmdir "$work"' EXIT
cd "$work" || exit 70

root=$work/root storage=$work/root/var/lib/rancher/k3s/storage
photos=$storage/pvc-1_default_photos
password='a password: #1' to=rest:http://owner:server-secret@127.0.0.1:8000
key=AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=

agent() { node-agent --root "$root" "$@"; }
plain() { RESTIC_PASSWORD=$password RESTIC_REPOSITORY=$to/n1 restic --no-cache "$@"; }

# `configure [LINE...]` writes node.yaml. The lines follow those of `backup:`.
configure() {
    mkdir -p "$root/etc/cluster-os"
    printf '%s\n' "cluster: {auth_key: $key}" 'discovery: {node_name: n1, advertise: 10.0.0.1}' 'backup:' "  to: $to" \
        "  password: '$password'" "$@" >"$root/etc/cluster-os/node.yaml"
    agent init
}

# `serve [OPTION...]` replaces the server.
serve() {
    stop_server
    restic-rest-server --no-auth --path server --listen 127.0.0.1:8000 "$@" >server.log 2>&1 &
    server=$!
    within 30 bash -c ': </dev/tcp/127.0.0.1/8000' 2>/dev/null
}
stop_server() { [ -z "${server:-}" ] || { kill "$server" && wait "$server"; server=; }; }

# `says TEXT COMMAND...` passes if COMMAND prints TEXT, whatever its status.
says() {
    local said
    said=$("${@:2}" 2>&1)
    [[ $said == *"$1"* ]] || because "${*:2} does not say '$1': $said"
}

# `fails_with TEXT` passes if a backup fails, and if both the command and the finding have TEXT.
fails_with() {
    local said
    ! said=$(agent backup now 2>&1) && [[ $said == *"$1"* ]] || because "the backup says: $said" || return
    says "$1" findings
}
findings() { agent backup status --json | jq -r '.findings[].text'; }
has_no_finding() { [ -z "$(findings)" ] || because "a finding stays: $(findings)"; }
succeeds() { agent backup now && has_no_finding; }

# `kinds NAME` prints the kinds of the backups of a volume, the oldest first.
kinds() { agent backup list --json | jq -r --arg name "$1" '[.backups[] | select(.path | endswith($name)).kind] | join(" ")'; }
has_kinds() { [ "$(kinds "$1")" = "$2" ] || because "$1 has the backups: $(kinds "$1")"; }
described() { (cd "$1" && find . -printf '%p %y %m %U:%G %T@ %l\n' -type f -exec md5sum {} + | sort); }

# `replace_node` leaves a new node that has only the settings of the backups.
replace_node() {
    rm -r "${root:?}"/{var,etc,run} && mkdir -p "$root/etc/cluster-os" &&
        printf '%s\n' "backup: {to: '$to', password: '$password'}" 'discovery: {advertise: 10.0.0.1}' >"$root/etc/cluster-os/node.yaml"
}
# These two commands are what the units of a node run after `restore`.
starts() { agent init && agent backup scheduled; }
