#!/usr/bin/env bash
# Runs images/publish in a copy of the checkout, with a local server for k3s's releases. It must publish after each kind
# of change, do nothing otherwise, and leave the channel alone when it fails. A Dockerfile takes the init from the channel.
# Three machines take the first two releases, and the k3s of each, which a script stands for. Nothing is typed for that.
#
#   LAB_BIN=DIR tests/machine/publish.sh      DIR has the programs
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

: "${LAB_BIN:?name the directory of the programs}"
# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
# shellcheck source=tests/kit/k3s-server.sh
. "$repo/tests/kit/k3s-server.sh"
# shellcheck source=tests/machine/time.sh
. "$repo/tests/machine/time.sh"
# shellcheck source=tests/kit/engine.sh
. "$repo/tests/kit/engine.sh"
trap 'engine_stop; clean' EXIT
sources=$run/sources channel=$run/channel
export APPLIANCE_FIRMWARE=${APPLIANCE_FIRMWARE:-bios} APPLIANCE_CHANNEL=http://10.99.0.254:8001/channel/

commit() {
    git -C "$sources" add --all &&
        git -C "$sources" -c user.name=Test -c user.email=test@example.org commit --quiet --message "$@"
}

run_publish() { "$sources/images/publish" "$channel" >"$run/said" 2>&1; }
publish_has_said() { has "$(<"$run/said")" "$@"; }
channel_state() { find "$channel" -mindepth 1 -printf '%P %s %T@\n' | sort; }
is_as_before() { channel_state | diff "$run/state" -; }
checkout_is_clean() {
    local changes
    changes=$(git -C "$sources" status --porcelain) || return
    [ -z "$changes" ] || because "the checkout has changed: $changes"
}
# `publishes NUMBER REASON` checks that the channel lists that release, whole, with a higher version than before.
# It sets $version and $file to those of the release, and saves the channel's state for `is_as_before`.
publishes() {
    local before=${version:-0}
    run_publish || true
    publish_has_said "making release $1: $2"$'\n' "release $1 is in" || return
    checkout_is_clean || return
    (cd "$channel" && sha256sum --quiet --check "r$1-SHA256SUMS") || return
    read -r _ version file < <(grep ^amd64 "$channel/channel.txt")
    [[ $file == "r$1-"* ]] &&
        dpkg --compare-versions "$version" gt "$before" ||
        because "it lists $file, $version, after $before" || return
    channel_state >"$run/state"
}

prepare() {
    mkdir -p "$sources/target" "$repo"/target/{appliance,tools} || return
    ln -s "$repo"/target/{appliance,tools} "$sources/target/" || return
    tar -C "$repo" --exclude=./target --exclude=./.git -c . | tar -C "$sources" -x || return
    git init --quiet "$sources" || return
    GIT_COMMITTER_DATE=$(date -R -d '2 hours ago') commit First || return
    openssl genpkey -algorithm ed25519 -out "$APPLIANCE_KEY" || return
    serve_k3s "$run/k3s-web" || return
    list_k3s_at 10.99.0.254:8001
}

# The server is node3, so that a rollout in the order of the names would not take it first.
machines_begin() {
    stable_is v1.36.1+k3s1 || return
    ln -s "$channel" "$k3s_web/channel" || return
    # The image is dated two days ago, so that each release is newer. `build` counts the days from 1 January 2027.
    local today=$(((EPOCHSECONDS - 1798761600) / 86400))
    APPLIANCE_CHANNEL='' build image "$((today - 2))" '' --k3s-tools || return
    APPLIANCE_QEMU='' APPLIANCE_CONFIG="roles: {k3s: true}
upgrade: {channel: '$APPLIANCE_CHANNEL', window: '* * * * *', wait: 0s, soak: 1m}
alerts: {url: 'http://10.99.0.254:8080/alerts'}
network: {ntp: [10.99.0.254]}" appliance 3 || return
    set_server_ahead 0 || return
    serve_time >"$run/time.log" 2>&1 &
    receive_alerts >"$run/receiver.log" 2>&1 &
    as_router python3 -m http.server --directory "$k3s_web" 8001 >"$run/web.log" 2>&1 &
    appliance exec 3 sh -c 'sed "/^ *lan:/{p;s/lan:.*/bootstrap: true/}" /etc/cluster-os/node.yaml | node-agent config apply -' || return
    all_run_k3s v1.36.1+k3s1
}
# `started_at K VERSION` prints when machine K has first started that k3s.
started_at() {
    appliance exec "$1" cat /var/lib/rancher/k3s/starts | awk -v version="$2" '$1 == version { print $2; exit }' |
        grep .
}

runs_k3s() { [[ $(appliance exec "$1" wget -q -O - http://127.0.0.1:6443/version) == *"$2"* ]]; }
all_run_k3s() {
    local k
    # The wait ends before a turn that hangs is given up, after 20 minutes.
    for k in 3 1 2; do
        within 1200 slowly runs_k3s "$k" "$1" || because "node$k: $(appliance exec "$k" node-agent status)" || return
    done
}
# `machines_take K3S` waits until all machines run the last release, and its k3s.
machines_take() {
    local k
    pass_an_hour &&
        within "$very_generous" slowly was_told "the upgrade to $version is done: 3 of 3" ||
        because "$(cat "$run/alerts"; inside sh -c 'node-agent status; initctl logs -n 30 node-agent')" || return
    all_run_k3s "$1" || return
    for k in 1 2 3; do
        within "$generous" appliance exec "$k" grep -qx "VERSION_ID=$version" /etc/os-release || return
    done
    for k in 1 2; do
        (($(started_at 3 "$1") < $(started_at "$k" "$1"))) || because "node$k has taken k3s before the server" || return
    done
}

first_release() {
    stable_is v1.36.2+k3s1 || return
    publishes 1 'this is the first release' || return
    # The later builds are offline, because Debian may publish a fix during this test.
    export APPLIANCE_OFFLINE=yes
    # An upgrade file has five lines of manifest, one with their signature, and then the image.
    head -n 5 "$channel/$file" >"$run/manifest" || return
    sed -n '6{s/^signature //p;q}' "$channel/$file" | base64 -d >"$run/signature" || return
    openssl pkeyutl -verify -rawin -pubin -inkey "$channel/r1-upgrade.pub" -in "$run/manifest" -sigfile "$run/signature" || return
    xz -dc "$channel"/r1-*.img.xz | dd of="$run/image" bs=1M iflag=fullblock conv=sparse status=none || return
    mtype -i "$run/image@@513M" ::node.yaml |
        sed "s|auth_key: *\$|auth_key: $(openssl rand -base64 32)|" >"$run/node.yaml" || return
    has "$(<"$run/node.yaml")" "channel: \"$APPLIANCE_CHANNEL\"" || return
    "$LAB_BIN/node-agent" config "$run/node.yaml"
}
newer_k3s() {
    stable_is v1.36.3+k3s1 || return
    publishes 2 'k3s has new releases' || return
    jq -e '.default == "v1.36.3+k3s1"' "$channel/r2-k3s-releases.json"
}

does_nothing() {
    run_publish || return
    publish_has_said 'nothing has changed since release 2' || return
    is_as_before
}

no_change() {
    does_nothing || return
    echo >>"$sources/README.md" || return
    GIT_COMMITTER_DATE=$(date -R -d '1 hour ago') commit Manual || return
    does_nothing || return
    stable_is v1.26.3+k3s1 || return
    does_nothing || return
    rm "$k3s_web/channels" || return
    does_nothing || return
    publish_has_said 'warning: k3s stays'
}
copies_the_init() {
    local image
    engine_start "$run/engine" || return
    image=$(docker load --input "$channel"/r2-*.oci.tar | sed -n 's/^Loaded image: \(.*-amd64\)$/\1/p') || return
    mkdir "$run/context" || return
    cp "$(command -v busybox)" "$run/context/" || return
    printf '%s\n' 'FROM scratch' "COPY --from=$image /clusteros-init /init" 'COPY busybox /' 'ENTRYPOINT ["/init", "--"]' >"$run/context/Dockerfile"
    docker build --tag app "$run/context" || return
    # shellcheck disable=SC2016 # the container's shell expands it
    [ "$(docker run --rm --network none app /busybox sh -c 'echo $PPID; exit 7'; echo $?)" = $'1\n7' ] &&
        engine_stop
}
another_key() {
    stable_is v1.36.4+k3s1 || return
    openssl genpkey -algorithm ed25519 -out "$run/other.pem" || return
    ! APPLIANCE_KEY=$run/other.pem run_publish || return
    publish_has_said 'APPLIANCE_KEY is another key' || return
    is_as_before
}

does_not_boot() {
    ! APPLIANCE_MEMORY=64 APPLIANCE_WAIT=20 run_publish || return
    publish_has_said 'does not boot into a working node' || return
    is_as_before
}

interrupted() {
    local job
    : >"$run/said"
    setsid "$sources/images/publish" "$channel" >"$run/said" 2>&1 &
    job=$!
    within "$very_generous" grep -q 'publish: booting' "$run/said" || return
    kill -TERM -- "-$job" || return
    ! wait "$job" || return
    is_as_before
}

after_a_power_cut() {
    mkdir "$channel/.staging" || return
    touch "$channel/r3-half" || return
    publishes 3 'k3s has new releases' || return
    [ ! -e "$channel/r3-half" ]
}

newer_sources() {
    echo >>"$sources/rootfs/etc/hosts" || return
    commit Change || return
    publishes 4 'the sources have changed'
}

# Debian's lists are those of the last release, so the version does not rise as it would after a real fix.
newer_debian() {
    sed -i -E 's/^(libc6\t)[^\t]*/\12.41-1/' "$channel"/r4-*.packages || return
    channel_state >"$run/state" || return
    ! run_publish || return
    publish_has_said 'making release 5: Debian has newer packages' 'machines would refuse it' || return
    is_as_before
}
keeps_four() {
    local kept
    sed -i '/^libc6\t/d' "$channel"/r4-*.packages || return
    touch "$channel/index.html" || return
    stable_is v1.36.5+k3s1 || return
    publishes 5 'k3s has new releases' || return
    kept=$(find "$channel" -mindepth 1 -printf '%P\n' | cut -d - -f 1 | sort -u | xargs)
    [ "$kept" = 'channel.txt index.html r2 r3 r4 r5' ] || because "the channel has $kept"
}

# `image_trusts NUMBER KEY...` checks that the image of that release has exactly these keys, and that the first has signed it.
image_trusts() {
    local key unpacked=$run/r$1
    mkdir "$unpacked" || return
    tail -n +7 "$channel/$file" >"$unpacked/uki" || return
    objcopy -O binary -j .initrd "$unpacked"/{uki,initrd} || return
    unpack_initramfs "$unpacked"/{initrd,root} || return
    for key in "${@:2}"; do openssl pkey -in "$key" -pubout; done | diff - "$unpacked/root/etc/cluster-os/upgrade.pub" || return

    head -n 5 "$channel/$file" >"$run/manifest" || return
    sed -n '6{s/^signature //p;q}' "$channel/$file" | base64 -d >"$run/signature" || return
    openssl pkeyutl -verify -rawin -inkey "$2" -in "$run/manifest" -sigfile "$run/signature"
}
# The empty commits raise the version. In tests/machine/signing-keys.sh, a machine installs such images.
changes_the_key() {
    local old=$APPLIANCE_KEY new=$run/next.pem number
    openssl genpkey -algorithm ed25519 -out "$new" || return
    number=$(sed -n 's/.* r\([0-9]*\)-.*/\1/p' "$channel/channel.txt") || return

    commit Both --allow-empty || return
    APPLIANCE_NEXT_KEY=$new publishes $((++number)) 'the keys have changed' || return
    image_trusts "$number" "$old" "$new" || return
    # A weekly job goes on with both keys until every machine has them.
    APPLIANCE_NEXT_KEY=$new run_publish || return
    publish_has_said 'nothing has changed' || return
    is_as_before || return

    commit New --allow-empty || return
    APPLIANCE_KEY=$new publishes $((++number)) 'the keys have changed' || return
    image_trusts "$number" "$new" || return
    ! run_publish || return
    publish_has_said 'APPLIANCE_KEY is another key' || return
    is_as_before
}

step sources prepare
step machines-begin machines_begin
step the-first-release first_release
step machines-take-the-first machines_take v1.36.2+k3s1
step a-newer-k3s-is-a-release newer_k3s
step machines-take-the-second machines_take v1.36.3+k3s1
appliance stop >/dev/null
step no-change-is-no-release no_change
step a-dockerfile-copies-the-init copies_the_init
step another-key-is-refused another_key
step a-disk-that-does-not-boot-is-refused does_not_boot
step an-interruption-changes-nothing interrupted
step leftovers-go after_a_power_cut
step newer-sources-are-a-release newer_sources
step debian-counts-and-the-version-must-rise newer_debian
step the-fifth-release-prunes keeps_four
step the-key-changes-in-two-releases changes_the_key
summary
