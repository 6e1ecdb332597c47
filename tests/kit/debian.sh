# Makes a root file system of Debian 12 for the tests that source this file. It needs root, debootstrap and $repo.
# shellcheck shell=bash disable=SC2154

# `in_debian DIR COMMAND...` runs COMMAND with DIR as its root, and ends the processes that it leaves.
in_debian() {
    unshare --pid --fork --kill-child --root="$1" --mount --wd=/ env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin \
        DEBIAN_FRONTEND=noninteractive sh -c 'mount -t proc proc /proc && "$@"' sh "${@:2}"
}

# `debian_root DIR [PACKAGE...]` makes the root in DIR, with these packages and apt's lists.
debian_root() {
    local root=$1 kept=$repo/target/images/debian
    # If images/build has left a root, it is copied, which takes a tenth of debootstrap's time. That root lacks apt's
    # lists and logs.
    if [ -e "$kept.packages" ]; then cp -a "$kept/." "$root"; else debootstrap --variant=minbase bookworm "$root"; fi || return
    mkdir -p "$root"/var/{cache/apt/archives,lib/apt/lists}/partial "$root/var/log/apt" || return
    cp -L /etc/resolv.conf "$root/etc/" || return
    echo force-unsafe-io >"$root/etc/dpkg/dpkg.cfg.d/tests" || return
    echo 'Acquire { Languages "none"; Retries "3"; };' >"$root/etc/apt/apt.conf.d/tests" || return
    in_debian "$root" apt-get update || return
    in_debian "$root" apt-get install -y --no-install-recommends "${@:2}"
}
