# shellcheck shell=bash disable=SC2154,SC2034
# Builds our programs, and fetches Debian's packages, for an architecture that need not be the host's. The host's dpkg
# gets no foreign architecture. The caller has sourced host.sh, and defines $repo, `fail` and `say`.

cross=$repo/target/cross
host_arch=$(uname -m)
case $host_arch in x86_64) host_arch=amd64 ;; aarch64) host_arch=arm64 ;; esac

# `machine_of ARCH` prints the kernel's name for Debian's architecture ARCH.
machine_of() {
    case $1 in
    amd64) echo x86_64 ;;
    arm64) echo aarch64 ;;
    *) fail "unable to build for $1: only amd64 and arm64 are known; name one of them" ;;
    esac
}

# `has_target TRIPLE` succeeds if the host's Rust has the standard library for that target.
has_target() { compgen -G "$(rustc --print target-libdir --target "$1")/libstd-*" >/dev/null; }

# `how_to_add_targets TRIPLE...` prints the advice for a Rust that lacks these targets. It ends with a command for this
# host. A distribution's Rust has no rustup, and host.sh prefers a Rust that rustup has installed beside it.
how_to_add_targets() {
    if command -v rustup >/dev/null; then
        echo "run: rustup target add $*"
        return
    fi

    local IFS=, sudo='' get_curl=''
    [[ $(id -u) == 0 && -z ${SUDO_USER:-} ]] || sudo='sudo '
    command -v curl >/dev/null || get_curl="${sudo}apt-get install -y curl ca-certificates && "
    echo "to get rustup's Rust, run: ${get_curl}curl --fail https://sh.rustup.rs | sh -s -- -y --target $*"
}

# `require_targets TRIPLE...` exits with an error unless Rust can build for each. One command adds all that it lacks.
require_targets() {
    local triple lacking=()
    for triple; do has_target "$triple" || lacking+=("$triple"); done
    [ "${#lacking[@]}" = 0 ] || fail "unable to build: Rust lacks ${lacking[*]}; $(how_to_add_targets "${lacking[@]}")"
}

# `check_programs ARCH DIR` exits with an error unless the programs in DIR are for ARCH, by the field e_machine of ELF.
check_programs() {
    local -A numbers=([amd64]=62 [arm64]=183)
    [ "$(od -An -tu1 -j18 -N1 "$2/clusteros-init" | tr -d ' ')" = "${numbers[$1]}" ] ||
        fail "unable to use the programs in $2: they are not for $1; name others in LAB_BIN, or unset it"
}

# The options of the apt commands that fetch packages. Those that install on the host have none.
apt_options=()

# `private_apt_config ARCH DIR` prints an apt.conf for a machine of ARCH without packages, whose state is in DIR.
private_apt_config() {
    # The hooks of the host's configuration would work on the host's cache.
    printf '%s\n' "APT::Architecture \"$1\";" '#clear APT::Architectures;' "APT::Architectures { \"$1\"; };" \
        "Dir::State \"$2\";" 'Dir::State::status "/dev/null";' "Dir::Cache \"$2/cache\";" \
        'Dir::Cache::pkgcache "pkgcache.bin";' 'Acquire::Languages "none";' '#clear APT::Update;'
}

# `apt_for ARCH` sets $apt_options, so that apt sees the packages of ARCH, as on a machine that has none installed. The
# lists come from the host's sources, and are kept for a day.
apt_for() {
    local state=$cross/apt-$1
    mkdir -p "$state"/{lists,cache/archives}/partial
    apt_options=(--config-file "$state/apt.conf")
    (
        flock 7
        private_apt_config "$1" "$state" >"$state/new"
        mv "$state/new" "$state/apt.conf"
        [ -z "$(find "$state" -maxdepth 1 -name updated -mtime 0)" ] || exit 0
        apt-get "${apt_options[@]}" update >"$state/log" 2>&1 && apt-cache "${apt_options[@]}" show libc6 &>/dev/null &&
            touch "$state/updated"
    ) 7>"$state/lock" ||
        fail "unable to read Debian's package lists for $1: apt-get update failed; see $state/log: $(tail -n 1 "$state/log")"
}

# `download DIR PACKAGE...` downloads Debian packages into DIR. apt verifies them by the signed lists.
download() {
    local fetch=$1
    shift
    # As root, apt warns that it cannot drop privileges for this directory. The warning is harmless, so it goes to a
    # log.
    (cd "$fetch" && apt-get download "$@" "${apt_options[@]}" >/dev/null 2>log) ||
        fail "unable to fetch $*: $(tail -n 1 "$fetch/log"); is there a network?"
}

# `unpack DIR PACKAGE...` downloads Debian packages and unpacks them into DIR, without installing them.
unpack() {
    local directory=$1 archive fetch=$1.fetch
    shift
    say "fetching $*"
    rm -rf "$directory.new" "$fetch"
    mkdir -p "$fetch"
    download "$fetch" "$@"
    for archive in "$fetch"/*.deb; do dpkg -x "$archive" "$directory.new"; done
    rm -rf "$fetch" "$directory"
    mv "$directory.new" "$directory"
}

# `missing_libraries PACKAGE...` prints the library packages that these packages need, and that the host lacks. After
# `apt_for` it prints all that they need.
missing_libraries() {
    LC_ALL=C apt-get "${apt_options[@]}" install --simulate --no-install-recommends "$@" |
        sed -n 's/^Inst \(\(lib\|zlib\)[^ ]*\) [^[].*/\1/p'
}

# `link_system DIR` gives the packages that are unpacked in DIR the links of an installed system.
link_system() {
    local directory=$1 link
    # An absolute link would lead to the host's file.
    find "$directory" -lname '/*' | while read -r link; do ln -sfnr "$directory$(readlink "$link")" "$link"; done
    # Debian 13 has all of these below /usr.
    for link in bin sbin lib lib64; do [ -e "$directory/$link" ] || ln -s "usr/$link" "$directory/$link"; done
    # The package's scripts would create these links.
    [ ! -e "$directory/usr/sbin/xtables-nft-multi" ] ||
        for link in ip{,6}tables{,-save,-restore}; do ln -s xtables-nft-multi "$directory/usr/sbin/$link"; done
}

# `unpack_system DIR PACKAGE...` unpacks these packages and their libraries into DIR, unless it has them already.
# images/root.sh takes the programs of another architecture from there.
unpack_system() {
    local directory=$1 libraries
    shift
    [ "$(cat "$directory/packages" 2>/dev/null)" != "$*" ] || return 0
    mapfile -t libraries < <({ printf '%s\n' "$@" && missing_libraries "$@"; } | sort -u)
    unpack "$directory" "${libraries[@]}"
    link_system "$directory"
    echo "$*" >"$directory/packages"
}

# `cross_cargo ARCH COMMAND ARGUMENT...` runs a command of cargo for ARCH. The results are in $cross/TRIPLE.
cross_cargo() (
    machine=$(machine_of "$1") || exit
    triple=$machine-unknown-linux-gnu linker=$machine-linux-gnu-gcc
    require_targets "$triple"
    mkdir -p "$cross"
    alone "$cross"
    install_packages "${linker_packages[@]}" "$linker:gcc-${machine/_/-}-linux-gnu" \
        "/usr/$machine-linux-gnu/lib/libc.a:libc6-dev-$1-cross"
    cd "$repo" || exit
    env "CARGO_TARGET_$(tr a-z- A-Z_ <<<"$triple")_LINKER=$linker" CARGO_TARGET_DIR="$cross" \
        cargo "$2" --target "$triple" "${@:3}" 8>&- || fail "unable to build: cargo failed; its messages are above"
)
