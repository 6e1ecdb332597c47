#!/usr/bin/env bash
# Checks that the scripts that build a release or a disk ask for all that they need before they compile, that their advice
# can be typed, and that the workflow's job `publish` has what they ask for. It runs them in a copy of the checkout. Scripts
# stand for Rust, apt, Debian's archive and GitHub, so nothing is compiled, installed or fetched.
#
#   tests/machine/prerequisites.sh
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"

scratch=$(mktemp -d)
trap 'rm -rf "$scratch" "$checks"' EXIT
clone=$scratch/clone host=$scratch/host key=$scratch/key.pem
other=arm64
[ "$(uname -m)" = x86_64 ] || other=amd64

# `write_bash_script FILE...` writes a script with the lines on standard input to each FILE.
write_bash_script() {
    { echo '#!/bin/bash' && cat; } | tee "$@" >/dev/null &&
        chmod +x "$@"
}

copy_the_checkout() {
    mkdir "$clone" || return
    cp -R "$repo"/{.github,images,Cargo.toml} "$clone/" || return

    # The host lacks every package until a script has asked for it.
    cat >>"$clone/images/lib/host.sh" <<'END'
install_packages() { printf '%s\n' "${@##*:}" >>"$HOME/installed"; }
END
    cat >>"$clone/images/appliance/debian.sh" <<'END'
read_debian_lists() { echo "Debian's lists for $arch" >>"$HOME/installed"; }
fetch_current() { mkdir -p "$1" && echo "$3" | tee "$1/.complete" >>"$HOME/installed"; }
missing_libraries() { echo libc6; }
END
    cat >>"$clone/images/lib/toolchain.sh" <<'END'
wrap_toolchain() { install -D /dev/null "$1/bin/cc"; }
END
    cat >>"$clone/images/appliance/disk/raspberry-pi.sh" <<'END'
fetch_kernel() { fetch_current "$1" true "$2"; }
record_packages() { :; }
END
    git init --quiet "$clone" || return
    git -C "$clone" add --all || return
    git -C "$clone" -c user.name=Test -c user.email=test@example.org commit --quiet --message Copy
}

write_the_stand_ins() {
    mkdir "$scratch"/{bin,rust} || return
    ln -s /usr/bin/* "$scratch/bin/" || return
    rm -f "$scratch"/bin/{cargo*,rust*,micromamba,curl,gh}
    write_bash_script "$scratch/bin/gh" </dev/null

    # The first build ends the script.
    write_bash_script "$scratch/rust/cargo" <<'END'
echo "$CARGO_ENCODED_RUSTFLAGS" >"$HOME/compiled"
exit 101
END
    write_bash_script "$scratch/rust/rustc" <<'END'
case $* in
--version) echo "rustc ${RUST_VERSION:-1.999.0}" ;;
*link-args*) echo "cc ${LINKS_WITH:-}" ;;
*) echo "$HOME/targets/${*: -1}" ;;
esac
END
    write_bash_script "$scratch/rust/rustup" <<'END'
[ "$1 $2" = 'target add' ] || exit 1
for name in "${@:3}"; do install -D /dev/null "$HOME/targets/$name/libstd-0.rlib"; done
END
    write_bash_script "$scratch/installer" <<END
[ "\$1 \$2" = '-y --target' ] || exit 1
install -D -t "\$HOME/.cargo/bin" "$scratch"/rust/*
"\$HOME/.cargo/bin/rustup" target add \$(echo "\$3" | tr , ' ')
END
    write_bash_script "$scratch/bin/curl" <<END
[ "\${*: -1}" = https://sh.rustup.rs ] && cat "$scratch/installer"
END
}

prepare() {
    copy_the_checkout || return
    write_the_stand_ins || return
    openssl genpkey -algorithm ed25519 -out "$key" || return
    jq --null-input '{source: "https://k3s.example/k3s", sha256: ("0" * 64)} as $binary |
        {default: "v1.36.2+k3s1", releases: [{version: "v1.36.2+k3s1", binaries: {amd64: $binary, arm64: $binary}}]}' >"$scratch/k3s.json"
}

# `in_copy [VARIABLE=VALUE...] COMMAND...` runs COMMAND in the copy, and sets $said.
in_copy() {
    said=$(env -i -C "$clone" HOME="$host" PATH="$host/bin:$scratch/bin" BUILD_K3S_LIST="$scratch/k3s.json" "$@" 2>&1) || true
    echo "$said"
}

# `new_host [PROGRAM...]` makes a host with these programs of Rust, and only its own target.
new_host() {
    local name
    rm -rf "$host" "$clone/target" || return
    mkdir -p "$host/bin" || return
    for name; do cp "$scratch/rust/$name" "$host/bin/"; done
    in_copy "$scratch/rust/rustup" target add "$(uname -m)-unknown-linux-gnu"
}
# This host has every target.
new_complete_host() {
    new_host cargo rustc rustup &&
        in_copy rustup target add {x86_64,aarch64}-unknown-linux-{gnu,musl}
}

# `compiles COMMAND...` checks that COMMAND gets as far as its first build.
compiles() {
    in_copy "$@"
    [ -e "$host/compiled" ] || because "it stops before it compiles: $said"
}

# `stops_before_compiling TEXT COMMAND...` checks that COMMAND stops with TEXT, and has not compiled.
stops_before_compiling() {
    in_copy "${@:2}"
    [ ! -e "$host/compiled" ] || because "${*:2} compiles first" || return
    [[ $said == *"error: "*"$1"* ]] || because "${*:2} does not say \"$1\", but: $said"
}

has_installed() {
    local name
    for name; do
        grep -qxF "$name" "$host/installed" || because "it compiles before it has $name" || return
    done
}

# Runs the job's own steps on a host like Rust's image, which has rustup and only its own target.
the_job_can_publish() {
    local steps
    # Takes the lines of the job's block `run: |`, without their indentation.
    steps=$(sed -n '/^  publish:/,$ { /- run: |/,/- run: \./ s/^ \{10\}//p }' "$repo/.github/workflows/weekly.yml")
    new_host cargo rustc rustup || return
    in_copy bash -ec "$steps" || return
    compiles SIGNING_KEY="$(<"$key")" GITHUB_{REPOSITORY=owner/fork,SERVER_URL=https://github.example} .github/publish || return

    has_installed debhelper mtools qemu-{utils,user,system-x86,system-arm,efi-aarch64} ovmf "Debian's lists for $other"
}

# `advice_helps PROGRAM...` types the command with which the refusal ends, on a host with these programs of Rust.
advice_helps() {
    new_host "$@" || return
    stops_before_compiling 'Rust lacks' images/release || return
    in_copy bash -e -o pipefail -c "${said##*run: }" &&
        [ -z "$said" ] ||
        because "the advice fails: $said" || return
    compiles images/release
}

rust_is_checked() {
    local command
    for command in 'images/release --draft' 'images/release-disks target/disks' images/appliance/{,disk/}build; do
        new_host || return
        # shellcheck disable=SC2086 # the command is split into its words
        stops_before_compiling 'no cargo' $command || return
        new_complete_host || return
        # shellcheck disable=SC2086 # the command is split into its words
        stops_before_compiling 'this is 1.99.0' RUST_VERSION=1.99.0 $command || return
    done
}

settings_are_checked() {
    local publish=(images/publish "$host/channel")
    new_complete_host || return
    echo 'neither a key nor a list' >"$host/text" || return
    stops_before_compiling 'no private Ed25519 key' APPLIANCE_KEY="$host/text" images/release || return
    stops_before_compiling 'APPLIANCE_WORDS' APPLIANCE_WORDS=quiet images/release || return
    stops_before_compiling "list of k3s's releases" BUILD_K3S_LIST= images/release || return
    stops_before_compiling 'no list of k3s' BUILD_K3S_LIST="$host/text" images/release-disks target/disks || return
    stops_before_compiling 'unable to write' APPLIANCE_IMAGE="$host/none/disk.img" images/appliance/disk/build || return
    stops_before_compiling 'APPLIANCE_NEXT_KEY' APPLIANCE_KEY="$key" APPLIANCE_NEXT_KEY="$host/none.pem" "${publish[@]}" || return
    stops_before_compiling 'APPLIANCE_CHANNEL' APPLIANCE_KEY="$key" APPLIANCE_CHANNEL=files.example "${publish[@]}" || return
    stops_before_compiling 'no such firmware' APPLIANCE_KEY="$key" APPLIANCE_FIRMWARE=efi "${publish[@]}" || return

    write_bash_script "$host/bin/unshare" <<<'exit 1'
    stops_before_compiling 'no network namespace' APPLIANCE_KEY="$key" "${publish[@]}"
}

# To publish with another key, the owner deletes the channel's r1-upgrade.pub, as the upgrade notes and the refusal say.
another_key_needs_a_deletion() {
    local channel=$host/channel
    new_complete_host || return
    mkdir "$channel"
    echo 'amd64 0.4.0 r1-clusteros.upgrade' >"$channel/channel.txt"
    echo 'digest 0' >"$channel/r1-sources"
    openssl genpkey -algorithm ed25519 | openssl pkey -pubout >"$channel/r1-upgrade.pub"
    stops_before_compiling "machines trust $channel/r1-upgrade.pub" APPLIANCE_KEY="$key" images/publish "$channel" || return

    rm "$channel/r1-upgrade.pub"
    compiles APPLIANCE_KEY="$key" images/publish "$channel" || return
    has "$said" 'making release 2' 'the keys have changed'
}

a_disk_fetches_first() {
    new_complete_host || return
    compiles images/release-disks target/disks || return
    has_installed qemu-utils linux-image-amd64 busybox systemd-boot-efi
}

# src/build.rs passes arguments that only LLD knows if the flags name it.
lld_is_named_if_it_links() {
    new_complete_host || return
    compiles images/appliance/disk/build || return
    ! grep -F fuse-ld "$host/compiled" || because "it names LLD for a Rust that has none" || return
    compiles LINKS_WITH=-fuse-ld=lld images/appliance/disk/build || return
    grep -F -- -Clink-arg=-fuse-ld=lld "$host/compiled" || because "it does not name LLD"
}

check the-copy prepare
if [ "$failed" = 0 ]; then
    check the-job-can-publish the_job_can_publish
    check advice-with-rustup advice_helps cargo rustc rustup
    check advice-without-rustup advice_helps cargo rustc
    check rust-is-checked-first rust_is_checked
    check settings-are-checked-first settings_are_checked
    check another-key-needs-a-deletion another_key_needs_a_deletion
    check a-disk-fetches-first a_disk_fetches_first
    check lld-is-named-if-it-links lld_is_named_if_it_links
fi
summary
