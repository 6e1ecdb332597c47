# Builds the root of an image for s6-overlay in /run/image, and writes services into it. The test and the benchmark source
# this file, in a mount namespace of their own.
#
# s6 and execline are Debian's, unless S6_OVERLAY names a directory into which s6-overlay's tarballs are unpacked.
# shellcheck shell=bash disable=SC2016,SC2034

image=/run/image
sources=/etc/s6-overlay/s6-rc.d
image_path=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin

# `make_image PROGRAMS` builds the root around the host's /usr, which is read-only in it. PROGRAMS is the directory of ours.
make_image() {
    local name
    mount -t tmpfs none /run
    mkdir "$image"
    mount -t tmpfs -o mode=755 none "$image"
    mkdir -p "$image"/{usr,etc,run,proc,dev/shm,var/log,command} "$image$sources"/user{,2}/contents.d
    mkdir -m 1777 "$image/tmp"
    ln -s /run "$image/var/run"

    mount --bind -o ro /usr "$image/usr"
    cp -a /bin /sbin /lib* "$image/"
    cp -a /etc/{alternatives,passwd,group} "$image/etc/"
    write /etc/nsswitch.conf $'passwd: files\ngroup: files'
    for name in null zero urandom; do
        touch "$image/dev/$name"
        mount --bind "/dev/$name" "$image/dev/$name"
    done
    ln -s /proc/self/fd "$image/dev/fd"

    mkdir /run/programs
    cp "$1"/{clusteros-init,logd,initctl} /run/programs/
    mount --bind /run/programs "$image/usr/local/bin"

    for name in user user2; do echo bundle >"$image$sources/$name/type"; done
    if [ -n "${S6_OVERLAY:-}" ]; then
        cp -a "$S6_OVERLAY"/{init,command,package} "$image/"
    else
        link_debians_tools
    fi
}

link_debians_tools() {
    ln -s /usr/bin/s6-* /usr/lib/execline/bin/* "$image/command/"
    ln -s /package/admin/s6-overlay/command/with-contenv "$image/command/"
    program /package/admin/s6-overlay/command/with-contenv '#!/command/execlineb -S0
        ifelse { importas -D 0 keep S6_KEEP_ENV test $keep = 0 }
        { emptyenv -p s6-envdir -Lf /run/s6/container_environment exec $@ }
        $@'
}

# `write PATH TEXT` writes a file of the image.
write() {
    mkdir -p "$image${1%/*}"
    printf '%s\n' "$2" >"$image$1"
}

program() {
    write "$@"
    chmod 755 "$image$1"
}

# `script PATH TEXT` writes a shell script that gets the container's environment.
script() { program "$1" $'#!/command/with-contenv sh\n'"$2"; }

# `define NAME TYPE [DEPENDENCY...]` adds a service to s6-rc.d, and to no bundle.
define() {
    local dependency
    write "$sources/$1/type" "$2"
    for dependency in base "${@:3}"; do write "$sources/$1/dependencies.d/$dependency" ''; done
}

# `add_to BUNDLE NAME`
add_to() { write "$sources/$1/contents.d/$2" ''; }

# `longrun NAME SCRIPT [DEPENDENCY...]` adds a service to the bundle `user`.
longrun() {
    define "$1" longrun "${@:3}"
    script "$sources/$1/run" "$2"
    add_to user "$1"
}

# `oneshot NAME EXECLINE [DEPENDENCY...]` adds a oneshot to the bundle `user`.
oneshot() {
    define "$1" oneshot "${@:3}"
    write "$sources/$1/up" "$2"
    add_to user "$1"
}
