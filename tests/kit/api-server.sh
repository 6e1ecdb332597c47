# Provides tests/kit/api-server, and the fake k3s that runs it.
# shellcheck shell=bash

kit_sources=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)

# Prints the path of the program api-server. It builds the program, unless API_SERVER names one.
api_server() (
    if [ -n "${API_SERVER:-}" ]; then
        exec echo "$API_SERVER"
    fi
    cd "$kit_sources/../.." &&
        cargo build --quiet --locked --example api-server &&
        echo "$PWD/target/$(rustc -vV | sed -n 's/^host: //p')/debug/examples/api-server"
)

# `k3s_script [SETTING...]` prints k3s.sh with these lines of shell inserted. That script can answer requests, but lacks
# the program api-server.
k3s_script() { printf '%s\n' "$@" | sed '/^# The settings of the test go here/r /dev/stdin' "$kit_sources/k3s.sh"; }

# `fake_k3s FILE [SETTING...]` writes that script with api-server appended, so that one file is all that a node needs.
fake_k3s() {
    local program unpack
    program=$(mktemp) || return
    strip -o "$program" "$(api_server)" || return
    # In the script, `api_server` cuts the program off the end of the script's own file, and executes it.
    unpack="api_server() {
    mkdir -p /var/lib/rancher && copy=\$(mktemp /var/lib/rancher/api-server.XXXXXX) || exit
    tail -c $(stat -c %s "$program") \"\$program\" >\$copy && chmod 755 \$copy || exit
    mv \$copy /var/lib/rancher/api-server && exec /var/lib/rancher/api-server \"\$@\"
}"

    { k3s_script "$unpack" "${@:2}" && cat "$program"; } >"$1" || return
    chmod +x "$1" || return
    rm "$program"
}
