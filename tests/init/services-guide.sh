#!/usr/bin/env bash
# Follows the guide for services, with the commands of its page, in a private Docker engine. It needs root, docker.io and
# debootstrap. tests/init/services-image.sh runs the units to copy.
#
#   LAB_BIN=DIR tests/init/services-guide.sh    DIR holds the built programs
set -uo pipefail
umask 022

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
bin=$(readlink -f "${LAB_BIN:?it must name the directory of the programs}")
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/debian.sh
. "$repo/tests/kit/debian.sh"
# shellcheck source=tests/kit/engine.sh
. "$repo/tests/kit/engine.sh"
# shellcheck source=tests/kit/page.sh
. "$repo/tests/kit/page.sh"

scratch=$(mktemp -d /var/tmp/clusteros-guides-XXXXXX)
trap 'engine_stop; rm -rf --one-file-system "$scratch"' EXIT
trap 'exit 130' INT TERM HUP

# The engine has no route out. So the test makes the image debian:12, with a mirror of the guide's packages inside it.
base_image() {
    local root=$scratch/root packages
    read -ra packages < <(sed -n 's/^RUN .*apt-get install -y //p' "$repo/src/docs/guide/services.md")
    debian_root "$root" --download-only "${packages[@]}" || return
    # As in Docker's own image, policy-rc.d keeps a package from starting its service.
    # shellcheck disable=SC2016 # the inner shell expands the variables
    in_debian "$root" sh -ec '
        printf "#!/bin/sh\nexit 101\n" >/usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d
        mkdir /srv/mirror; cd /srv/mirror
        for file in /var/cache/apt/archives/*.deb; do
            sum=$(sha256sum <"$file" | cut -c -64); mv "$file" "$sum.deb"; dpkg-deb --field "$sum.deb"
            printf "Filename: ./%s.deb\nSize: %s\nSHA256: %s\n\n" "$sum" "$(stat -c %s "$sum.deb")" "$sum"
        done >Packages
        echo "deb [trusted=yes] file:/srv/mirror ./" >/etc/apt/sources.list; rm -rf /var/lib/apt/lists/* /var/cache/apt/*' || return
    tar -C "$root" -c . | docker import - debian:12
}

# Runs a command in the reader's directory, with the programs in /usr/local/bin.
as_reader() {
    # shellcheck disable=SC2016 # the inner shell expands the variables
    env -C "$scratch/empty" PATH="/usr/local/bin:$PATH" unshare --mount sh -c 'mount --bind "$0" /usr/local/bin && exec "$@"' "$bin" "$@"
}

has_logs() { [[ $(docker logs services 2>&1) == *redis*'Ready to accept connections'* ]]; }

services() {
    read_guide services
    mkdir "$scratch/empty" || return
    follow 'initctl check' as_reader || return
    follow 'docker build' as_reader || return
    follow 'docker run -d' as_reader || return
    within "$generous" has_logs || because "the container has no line of Redis: $(docker logs services 2>&1)" || return
    follow 'docker logs' as_reader || return
    follow 'docker exec' as_reader || return
    follow 'initctl logs' docker exec services || return
    follow 'initctl status' docker exec services || return
    follow 'docker stop' as_reader || return
    nothing_remains
}

if [ "$(id -u)" = 0 ] && hash docker dockerd debootstrap 2>/dev/null && engine_start "$scratch/engine"; then
    check debian base_image
    check services services
else
    skip services "it needs root, debootstrap, and a Docker engine that starts"
fi
summary
