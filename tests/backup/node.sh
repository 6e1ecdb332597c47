# A node's directory, a REST server, and the functions for both. A test sources this file, and then runs again in network,
# mount and pid namespaces of its own.
# shellcheck shell=bash disable=SC2034

here=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")
# shellcheck source=tests/kit/network.sh
. "$here/../kit/network.sh"
if [ "${1:-}" != inside ]; then
    programs=$("$here/programs.sh") || exit
    PATH=$(readlink -f "$LAB_BIN"):$programs:$PATH exec "${isolated[@]}" "$0" inside
fi
# shellcheck source=tests/kit/check.sh
. "$here/../kit/check.sh"

ip link set lo up
work=$(mktemp -d) && mount -t tmpfs none "$work" || exit 70
remove_work() {
    cd / || return
    umount -l "$work" || return
    rmdir "$work"
}
trap remove_work EXIT
cd "$work" || exit 70

root=$work/root storage=$work/root/var/lib/rancher/k3s/storage
photos=$storage/pvc-1_default_photos
password='a password: #1' to=rest:http://owner:server-secret@127.0.0.1:8000
key=AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=

agent() { node-agent --root "$root" "$@" </dev/null; }
# Makes a backup as an unprivileged container would. It cannot mount copies, so a volume that changes becomes `live`.
unprivileged_backup() { setpriv --bounding-set=-sys_admin node-agent --root "$root" backup now </dev/null; }
# Runs restic itself on the repository of the node.
plain() { RESTIC_PASSWORD=$password RESTIC_REPOSITORY=$to/${node:-n1} restic --no-cache "$@"; }

# `configure [LINE...]` writes node.yaml. The lines follow those of `backup:`.
configure() {
    mkdir -p "$root/etc/cluster-os"
    printf '%s\n' "cluster: {auth_key: $key}" "discovery: {node_name: ${node:-n1}, advertise: 10.0.0.1}" 'backup:' "  to: $to" \
        "  password: '$password'" "$@" >"$root/etc/cluster-os/node.yaml"
    agent init
}

# `serve [OPTION...]` replaces the server.
# shellcheck disable=SC2120 # the tests pass options
serve() {
    stop_server
    restic-rest-server --no-auth --path server --listen 127.0.0.1:8000 "$@" >server.log 2>&1 &
    server=$!
    within "$generous" bash -c ': </dev/tcp/127.0.0.1/8000' 2>/dev/null
}
stop_server() {
    [ -n "${server:-}" ] || return 0
    end_jobs "$server" && server=''
}

# `fails_with TEXT` passes if a backup fails, and if both the command and the finding have TEXT.
fails_with() {
    local said
    ! said=$(agent backup now 2>&1) &&
        [[ $said == *"$1"* ]] ||
        because "the backup says: $said" || return
    says "$1" findings
}
findings() { agent backup status --json | jq -r '.findings[].text'; }
# The former files of a restore are a finding until they are removed; parts.sh checks that one.
has_no_finding() { ! findings | grep -v '^a restore has set files aside' || because "a finding stays: $(findings)"; }
# Makes a backup, and checks that no finding remains.
succeeds() { agent backup now && has_no_finding; }

# `kinds NAME` prints the kinds of the backups of a volume, the oldest first.
kinds() {
    agent backup list --json | jq -r --arg name "$1" '[.backups[] | select(.path | endswith($name)).kind] | join(" ")'
}

has_kinds() { [ "$(kinds "$1")" = "$2" ] || because "$1 has the backups: $(kinds "$1")"; }
# `describe DIRECTORY` prints the type, mode, owner, time, link target and checksum of each file, for a comparison.
describe() {
    (cd "$1" && find . -printf '%p %y %m %U:%G %T@ %l\n' -type f -exec md5sum {} + | sort)
}

# `replace_node` leaves a new node that has only the settings of the backups.
replace_node() {
    rm -rf "${root:?}"/{var,etc,run} || return
    mkdir -p "$root/etc/cluster-os" || return
    printf '%s\n' "backup: {to: '$to', password: '$password'}" 'discovery: {advertise: 10.0.0.1}' >"$root/etc/cluster-os/node.yaml"
}
# Simulates the start of a node after `restore`, by running the two commands that its units would.
start_node() { agent init && agent backup scheduled; }

# `put DIRECTORY TEXT` writes the file of that directory, and `has_contents DIRECTORY TEXT` checks it.
put() { mkdir -p "$1" && echo "$2" >"$1/file"; }
has_contents() { [ "$(cat "$1/file")" = "$2" ] || because "$1 has '$(cat "$1/file")', and not '$2'"; }
# `night TEXT` writes TEXT into the volume, and makes a backup.
night() { put "$photos" "$1" && agent backup now; }
node_id() { agent info | awk '$1 $2 == "nodeid" { print $3 }'; }

# `computer NAME [SIZE]` gives the next commands the disk of that computer. A new one is empty.
computer() {
    mkdir -p "$root" || return
    ! mountpoint -q "$root" || umount --lazy "$root" || return
    if [ ! -d "computers/$1" ]; then
        mkdir -p "computers/$1" || return
        mount -t tmpfs -o "size=${2:-1g},mode=755" none "computers/$1" || return
    fi
    mount --bind "computers/$1" "$root"
}

# `restore_onto NAME [OPTION...]` restores n1 onto the new computer NAME, and starts the node there.
restore_onto() {
    computer "$1" || return
    replace_node || return
    agent restore n1 --yes "${@:2}" || return
    start_node
}

mount_disk() { mkdir -p "$1" && mount -t tmpfs -o "size=${2:-1g}" none "$1"; }

# Puts a wrapper around restic, which four files control or record:
# - `starts` gets a line with the command of each start.
# - `clock`, if it exists, has the time that each backup gets.
# - `before-backup`, if it exists, is a script that runs before each `restic backup`.
# - `fatal-start`, if it exists, has the number of the `restic backup` at which the wrapper kills node-agent.
# node-agent clears the environment, so the paths are written into the wrapper.
watch_restic() {
    mkdir watched || return
    cat >watched/restic <<END || return
#!/bin/sh
# Moves an --option behind the command, so that the command is always the third argument.
case \$3 in
--option=*)
    option=\$3 command=\$4
    shift 4
    set -- --json --cleanup-cache "\$command" "\$option" "\$@"
    ;;
esac
echo "\$3" >>$work/starts
if [ "\$3" = backup ] && [ -e $work/fatal-start ] && [ "\$(grep -cx backup $work/starts)" = "\$(cat $work/fatal-start)" ]; then
    exec kill -KILL \$PPID
fi
if [ "\$3" = backup ] && [ -e $work/before-backup ]; then
    sh $work/before-backup
fi
if [ "\$3" = backup ] && [ -e $work/clock ]; then
    shift 3
    set -- --json backup --time "\$(cat $work/clock)" "\$@"
fi
exec $(command -v restic) "\$@"
END
    chmod +x watched/restic || return
    PATH=$work/watched:$PATH
}

# `serve_sftp` lets the address $sftp reach OpenSSH's server of SFTP without SSH. It needs watch_restic. A line
# `COMMAND COUNT BYTES [STATUS]` of the file `breaks` ends the next COUNT connections of that command of restic after BYTES.
serve_sftp() {
    sftp=sftp:owner@nas:$work/server
    # This stand-in for the SSH client runs the plain server, unless the first line of `breaks` names the command that
    # restic was last started with. It then counts that line down, and cuts the server's output off.
    cat >watched/dbclient <<END && chmod +x watched/dbclient
#!/bin/bash
cd $work
[ -s breaks ] && read -r command count bytes status <breaks && [ "\$command" = "\$(tail -n 1 starts)" ] || exec /usr/lib/sftp-server
if [ "\$count" = 1 ]; then sed -i 1d breaks; else sed -i "1s/ \$count / \$((count - 1)) /" breaks; fi
stdbuf -o0 head -c "\$bytes" < <(exec /usr/lib/sftp-server 2>/dev/null)
exit "\${status:-1}"
END
}

# Flips one bit in a pack of n1 that has more than 300 kB.
flip_a_bit() {
    local pack
    pack=$(find server/n1/data -type f -size +300k -print -quit) || return
    python3 -c 'import mmap, os, sys; mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 0)[5000] ^= 1' "$pack"
}

# `clock WHEN` sets the time of the next backups, in the words of date(1).
clock() { date -u -d "$1" '+%F %T' >clock; }

# `scene FUNCTION` runs FUNCTION with a new computer, and a server that has empty repositories of n1 and n2. Their key
# has the cheapest parameters of scrypt, which spares half a second at each start of restic.
scene() (
    local disk
    ! mountpoint -q "$root" || umount --lazy "$root" || exit
    for disk in computers/*; do
        if [ -d "$disk" ]; then
            umount --lazy "$disk" || exit
        fi
    done
    rm -rf computers server before-backup breaks clock fatal-start starts || exit
    mkdir server || exit
    cp -r "$here/empty" server/n1 || exit
    cp -r "$here/empty" server/n2 || exit
    mkdir server/n{1,2}/{data,index,locks,snapshots} || exit

    trap 'pkill -x restic || true; jobs -p | xargs -r kill || true; wait' EXIT
    serve || exit
    computer first || exit
    "$1"
)
scenes() { for name; do check "${name//_/-}" scene "$name"; done; }

# Prints the `restic forget` command by which the manual thins a repository, with its continuation lines.
manual_forget() { sed -n '/^restic forget --group-by/,/[^\\]$/p' "$here/../../src/docs/reference/backup.md" | grep .; }
