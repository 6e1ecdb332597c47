# Provides tests/kit/api-server, with which the stand-ins for k3s speak HTTPS.
# shellcheck shell=bash

# Prints the path of the program. It builds that, unless API_SERVER names it.
api_server() (
    [ -z "${API_SERVER:-}" ] || exec echo "$API_SERVER"
    cd "$(dirname "${BASH_SOURCE[0]}")/../.." && cargo build --quiet --locked --example api-server &&
        echo "$PWD/target/$(rustc -vV | sed -n 's/^host: //p')/debug/examples/api-server"
)

# `with_api_server` copies a script from stdin, and appends the program to it, so that one file can stand as k3s. The
# script gets the function `api_server ARGUMENT...`, which executes the program.
with_api_server() {
    local first program
    program=$(mktemp) && strip -o "$program" "$(api_server)" && read -r first || return
    cat <<END
$first
api_server() {
    mkdir -p /var/lib/rancher
    tail -c $(stat -c %s "$program") "\$0" >/var/lib/rancher/api-server.\$\$ && chmod +x /var/lib/rancher/api-server.\$\$ || exit
    mv /var/lib/rancher/api-server.\$\$ /var/lib/rancher/api-server && exec /var/lib/rancher/api-server "\$@"
}
END
    cat - <(echo exit) "$program" && rm "$program"
}
