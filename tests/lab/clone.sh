#!/usr/bin/env bash
# Tests the build scripts in an ordinary user's clone of the repository: cloned under umask 077, and built with sudo in
# a German locale. It needs root, busybox and wg. Stand-ins replace cargo and apt-get.
#
#   tests/lab/clone.sh
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"

PATH=$PATH:/usr/sbin:/sbin
for program in busybox wg; do
    command -v "$program" >/dev/null && continue
    skip clone "there is no $program here"
    summary
    exit
done
if [ "$(id -u)" != 0 ]; then
    skip clone "not root: nothing can be given to another"
    summary
    exit
fi
scratch=$(mktemp -d)
trap 'rm -rf "$scratch" "$checks"' EXIT
unset CARGO_TARGET_DIR LAB_BIN SUDO_USER
clone=$scratch/clone programs=$scratch/programs tools=$scratch/tools
mkdir "$clone" "$programs" "$tools"
cp -R "$repo"/{images,rootfs,Cargo.toml,LICENSE} "$clone"

# `program FILE...` writes the script on standard input to each FILE, and makes it executable.
program() { tee "$@" >/dev/null && chmod 700 "$@"; }

# --- modes ---------------------------------------------------------------------------------------------------------

program "$programs"/{clusteros-init,logd,initctl,gossipd,node-agent} <<<'#!/bin/sh'

# Checks that other users can read all files of the images and execute their programs. The exceptions are /root and the
# files in /etc/cluster-os.
open_to_others() {
    local closed
    echo 'cluster: {auth_key: secret}' >"$clone/rootfs/etc/cluster-os/node.yaml"
    chmod -R go= "$clone"
    (umask 077 && LAB_BIN=$programs "$clone/images/build" --context node k3s) || return
    closed=$(find "$clone/target/images/context" ! -type l \( ! -perm -004 -o -perm /100 ! -perm -005 \) ! -path '*/root/root' ! \( -type f -path '*/etc/cluster-os/*' \))
    [ -z "$closed" ] || because "closed to others: ${closed//$'\n'/ }" || return
    [ -z "$(find "$clone/target" -name node.yaml -perm /077)" ] || because "the cluster's key is open to others"
}

# --- by sudo, in German --------------------------------------------------------------------------------------------

program "$tools"/{cc,cpio,depmod,aarch64-linux-gnu-gcc,x86_64-linux-gnu-gcc} <<<'#!/bin/sh'
program "$tools/cargo" <<<$'#!/bin/sh\nmkdir -p target/release && exit 101'
program "$tools/rustc" <<<$'#!/bin/sh\necho "${0%/*}"'
touch "$tools/libstd-0.rlib"
program "$tools/apt-cache" <<'END'
#!/bin/sh
if [ "$LC_ALL" = C ]; then word=Depends; else word='Hängt ab von'; fi
printf 'linux-image-cloud-amd64\n  %s: linux-image-9-cloud-amd64\n' "$word"
END
program "$tools/apt-get" <<<$'#!/bin/sh\n[ "$1" != download ] || touch "$2.deb"'
program "$tools/dpkg" <<'END'
#!/bin/sh
if [ "$1" = --print-architecture ]; then echo amd64 && exit; fi
mkdir -p "$3/boot" "$3/lib/modules/9" && touch "$3/boot/vmlinuz-9" "$3/lib/modules/9/modules.dep"
END

# `by_sudo COMMAND...` runs COMMAND as if the user `nobody`, who owns the clone, had called it with sudo. COMMAND must
# reach the stand-in for cargo, which fails, and must leave no root-owned files.
by_sudo() {
    local said
    rm -rf "$clone/target"
    chown -R nobody "$clone"
    said=$(cd "$clone" && PATH=$tools:$PATH SUDO_USER=nobody LC_ALL=de_DE.UTF-8 "$@" 2>&1)
    grep 'unable to build: cargo failed' <<<"$said" || because "it says: $(tail -n 1 <<<"$said")" || return
    [ -e "$clone/target/release" ] || because "cargo made nothing" || return
    [ -z "$(find "$clone" ! -user nobody)" ] || because "this is root's: $(find "$clone" ! -user nobody | tr '\n' ' ')"
}

case $(uname -m) in x86_64) other=arm64 ;; *) other=amd64 ;; esac
check open-to-others open_to_others
check node-by-sudo by_sudo images/build node
check cross-built-by-sudo by_sudo images/build --arch "$other" command
check appliance-by-sudo by_sudo images/appliance/build --initramfs
summary
