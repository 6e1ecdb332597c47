# A web server on the loopback interface with release files in k3s's formats, for the tests that source this file. A
# script stands for each binary. The caller has set $repo, has sourced check.sh, and ends its jobs on exit.
# shellcheck shell=bash disable=SC2154

# shellcheck source=tests/kit/api-server.sh
. "$repo/tests/kit/api-server.sh"

# `serve_k3s DIR` serves DIR, and points the builds at it. DIR/log has the requests.
serve_k3s() {
    k3s_web=$1
    mkdir -p "$k3s_web"
    python3 -u -m http.server --bind 127.0.0.1 --directory "$k3s_web" 0 >>"$k3s_web/log" 2>&1 &
    within "$generous" grep -qs ' port [0-9]* ' "$k3s_web/log" || return
    k3s_url=http://127.0.0.1:$(sed -n '1s/.* port \([0-9]*\) .*/\1/p' "$k3s_web/log")
    export BUILD_K3S_LIST='' BUILD_K3S_CHANNELS=$k3s_url/channels BUILD_K3S_DOWNLOADS=$k3s_url/download no_proxy=127.0.0.1${no_proxy:+,$no_proxy}
}

# `list_k3s_at HOST:PORT` makes the lists of releases name that server, which must serve the same directory to the
# nodes. The builds still download from the loopback interface.
list_k3s_at() {
    echo "connect-to = $1:${k3s_url#http://}" >"$k3s_web/.curlrc"
    export CURL_HOME=$k3s_web BUILD_K3S_DOWNLOADS=http://$1/download no_proxy=${1%:*},$no_proxy
}

# `release_k3s VERSION [SETTING...]` writes the files of that release. The settings are those of `fake_k3s`.
release_k3s() (
    mkdir -p "$k3s_web/download/$1" &&
        cd "$k3s_web/download/$1" || exit
    fake_k3s k3s "version=$1" "${@:2}" || exit
    for name in k3s-arm64 k3s-airgap-images-{amd64,arm64}.tar; do k3s_script "version=$1 # $name" >"$name"; done
    sha256sum k3s-airgap-images-amd64.tar k3s >sha256sum-amd64.txt &&
        sha256sum k3s-airgap-images-arm64.tar k3s-arm64 >sha256sum-arm64.txt
)

# `k3s_channels NAME=VERSION...` writes the answer of the channel server, and the releases that it names. VERSION
# is empty for a channel without a release.
k3s_channels() {
    local pair release
    for pair; do
        release=${pair#*=}
        if [[ -n $release && ! -e $k3s_web/download/$release ]]; then
            release_k3s "$release" || return
        fi
    done
    jq --null-input '{type: "collection", resourceType: "channels", data: [$ARGS.positional[] | split("=") |
        {id: .[0], type: "channel", name: .[0], latest: .[1]} | del(.latest | select(. == ""))]}' --args "$@" >"$k3s_web/channels"
}

# `stable_is VERSION` writes channels in which VERSION, a release of 1.36, is stable, beside 1.34 and 1.35.
stable_is() { k3s_channels "stable=$1" v1.34=v1.34.9+k3s1 v1.35=v1.35.6+k3s1; }
