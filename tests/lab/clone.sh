#!/usr/bin/env bash
# Tests the build scripts in an ordinary user's clone of the repository: cloned under umask 077, and built with sudo in
# a German locale. It needs root, busybox and wg. Stand-ins replace cargo, Docker and apt-get. It also links a program
# as a plain release build does, and gives both labs their command lines.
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
unset CARGO_TARGET_DIR LAB_BIN SUDO_USER CLUSTEROS_IMAGE
# No lab starts here, but one of the user may run on the default bridge.
export LAB_BRIDGE=closclone LAB_NET=198.18.89.0/24
clone=$scratch/clone programs=$scratch/programs tools=$scratch/tools
mkdir "$clone" "$programs" "$tools"
cp -R "$repo"/{images,rootfs,Cargo.toml,LICENSE} "$clone"

# `write_programs FILE...` writes the script on standard input to each FILE, and makes it executable.
write_programs() { tee "$@" >/dev/null && chmod 700 "$@"; }

# --- modes ---------------------------------------------------------------------------------------------------------

write_programs "$programs"/{clusteros-init,logd,initctl,gossipd,node-agent} <<<'#!/bin/sh'

# Checks that other users can read all files of the images and execute their programs. The exceptions are /root and the
# files in /etc/cluster-os.
open_to_others() {
    local closed
    echo 'cluster: {auth_key: secret}' >"$clone/rootfs/etc/cluster-os/node.yaml"
    chmod -R go= "$clone"
    (umask 077 && LAB_BIN=$programs "$clone/images/build" --context node k3s) || return
    # Finds what others cannot read, and what the owner can execute but others cannot.
    closed=$(find "$clone/target/images/context" ! -type l \( ! -perm -004 -o -perm /100 ! -perm -005 \) ! -path '*/root/root' ! \( -type f -path '*/etc/cluster-os/*' \))
    [ -z "$closed" ] || because "closed to others: ${closed//$'\n'/ }" || return
    [ -z "$(find "$clone/target" -name node.yaml -perm /077)" ] || because "the cluster's key is open to others"
}

# --- by sudo, in German --------------------------------------------------------------------------------------------

write_programs "$tools"/{cc,cpio,depmod,aarch64-linux-gnu-gcc,x86_64-linux-gnu-gcc} <<<'#!/bin/sh'
write_programs "$tools/cargo" <<<$'#!/bin/sh\nmkdir -p target/release && exit 101'
write_programs "$tools/rustc" <<'END'
#!/bin/sh
if [ "$1" = --version ]; then echo "rustc ${RUST:-1.100.0}"; else echo "${0%/*}"; fi
END
write_programs "$tools/docker" <<<$'#!/bin/sh\n[ -z "${ENGINE_IS_OFF:-}" ]'
touch "$tools/libstd-0.rlib"
write_programs "$tools/apt-cache" <<'END'
#!/bin/sh
if [ "$LC_ALL" = C ]; then word=Depends; else word='Hängt ab von'; fi
printf 'linux-image-cloud-amd64\n  %s: linux-image-9-cloud-amd64\n' "$word"
END
write_programs "$tools/apt-get" <<<$'#!/bin/sh\n[ "$1" != download ] || touch "$2.deb"'
write_programs "$tools/dpkg" <<'END'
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
    said=$(cd "$clone" && PATH=$tools:$PATH SUDO_USER=nobody LC_ALL=de_DE.UTF-8 "$@" 2>&1) || true
    grep 'unable to build: cargo failed' <<<"$said" || because "it says: $(tail -n 1 <<<"$said")" || return
    [ -e "$clone/target/release" ] || because "cargo made nothing" || return
    [ -z "$(find "$clone" ! -user nobody)" ] || because "this is root's: $(find "$clone" ! -user nobody | tr '\n' ' ')"
}

# --- before a build ------------------------------------------------------------------------------------------------

# `refuses_early TEXT COMMAND...` succeeds if COMMAND fails with TEXT, before it has called cargo.
refuses_early() {
    local said
    rm -rf "$clone/target"
    ! said=$(cd "$clone" && PATH=$tools:$PATH LAB_STATE=$scratch/lab "${@:2}" 2>&1) || because "it succeeds" || return
    [[ $said == *"$1"* ]] || because "it says: $said" || return
    [ ! -e "$clone/target/release" ] || because "cargo has run"
}

# `links_with LINKER` runs src/build.rs as cargo does for a release, and links a small program with its arguments.
links_with() {
    local triple arguments
    triple=$(rustc --print host-tuple)
    [ -e "$scratch/build-script" ] || rustc --edition 2024 "$repo/src/build.rs" -o "$scratch/build-script" || return
    env -C "$clone" PROFILE=release OUT_DIR="$scratch" HOST="$triple" TARGET="$triple" CARGO_ENCODED_RUSTFLAGS= \
        CARGO_CFG_TARGET_{OS=linux,ARCH="$(uname -m)",ENV=gnu} "$scratch/build-script" >"$scratch/printed" || return

    mapfile -t arguments < <(sed -nE 's/^cargo:rustc-link-arg(-bin=logd|-bins)?=/-Clink-arg=/p' "$scratch/printed")
    rustc -Cpanic=abort "-Clink-arg=-fuse-ld=$1" "${arguments[@]}" -o "$scratch/program" - <<<'fn main() {}' || return
    "$scratch/program"
}

# --- the labs' command line ----------------------------------------------------------------------------------------

# Each line gets as far as its k3s, which does not exist, in both labs.
options_stand_anywhere() {
    local docker line words
    for line in 'up --k3s absent' '--k3s absent up' 'up 3 --k3s absent --internet' '--internet --k3s absent up 3'; do
        read -ra words <<<"$line"
        for docker in '' --docker; do
            refuses_early "unable to find the k3s 'absent'" images/lab.sh $docker "${words[@]}" || return
        done
        refuses_early "unable to find the k3s 'absent'" images/lab.sh "${words[@]}" --docker || return
    done
}

mistakes_are_named() {
    local docker
    for docker in '' --docker; do
        refuses_early 'there is no option --k3' images/lab.sh $docker up --k3 stable || return
        refuses_early '--k3s needs a file' images/lab.sh $docker up --k3s || return
        refuses_early "down does not take 'purge'" images/lab.sh $docker down purge || return
        refuses_early 'unable to print a kubeconfig' images/lab.sh $docker kubeconfig || return
    done
}

case $(uname -m) in x86_64) other=arm64 ;; *) other=amd64 ;; esac
check open-to-others open_to_others
check node-by-sudo by_sudo images/build node
check cross-built-by-sudo by_sudo images/build --arch "$other" command
check appliance-by-sudo by_sudo images/appliance/build --initramfs
check old-rust refuses_early 'later is needed, and this is 1.63.0; ' env RUST=1.63.0 images/lab.sh up
check engine-is-off refuses_early 'docker does not answer' env ENGINE_IS_OFF=yes images/build node
check missing-program refuses_early 'unable to add absent' images/build --with absent node
check links-with-gnu-ld links_with bfd
check options-stand-anywhere options_stand_anywhere
check mistakes-are-named mistakes_are_named
summary
