# The paths, settings and certificates of a node of the test bed. The scripts of this directory source it, after setting
# $parts.
# shellcheck shell=sh disable=SC2034,SC2154

data=/var/lib/rancher/k3s
agent=$data/agent
tls=$data/server/tls
admin_kubeconfig=/etc/rancher/k3s/k3s.yaml
containerd_socket=/run/k3s/containerd/containerd.sock
# As in k3s, kube-apiserver has a port of its own behind 6443.
api_port=6445
supervisor_port=9345
balancer_port=6444
export PATH="$parts/bin:$PATH" OPENSSL_CONF=/dev/null

# `value KEY` prints a string of config.yaml, and `list KEY` the items of a list. They parse only what node-agent writes.
value() { sed -n "s/^$1: \"\(.*\)\"\$/\1/p" /etc/rancher/k3s/config.yaml; }
list() { sed -n "/^$1:\$/,/^[a-z]/s/^  - \"\(.*\)\"\$/\1/p" /etc/rancher/k3s/config.yaml; }

# `service_ip N` prints the Nth address of the Services' range. Only a server knows that range.
service_ip() { value service-cidr | sed "s,0/.*,$1,"; }

# bed.sh makes these files from BED_SERVERS and BED_ADDONS.
has_several_servers() { [ -e "$parts/several-servers" ]; }
has_addons() { [ -e "$parts/addons" ]; }

# `check_token TOKEN` ends a CGI program unless TOKEN is the cluster's.
check_token() {
    [ "$1" != "$(cat "$(value token-file)")" ] || return 0
    printf 'Status: 401 Unauthorized\r\n\r\n'
    exit
}

# `etcd_member VERB JSON` calls the membership API of this server's etcd.
etcd_member() { wget -q -O - --post-data "$2" "http://127.0.0.1:2379/v3/cluster/member/$1"; }

# Prints a line for each member of etcd: its address, its id, and `learner` or `voter`.
etcd_members() {
    etcd_member list '{}' | tr '{' '\n' |
        awk -F '"' 'match($0, /[0-9.]+:2380/) { print substr($0, RSTART, RLENGTH - 5), $4, (/isLearner/ ? "learner" : "voter") }'
}

new_key() { openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes "$@" 2>/dev/null; }

# `authority NAME` creates that CA, for ten years, unless it exists.
authority() {
    [ -e "$tls/$1.crt" ] || new_key -x509 -days 3650 -subj "/CN=k3s-$1" -keyout "$tls/$1.key" -out "$tls/$1.crt" \
        -addext basicConstraints=critical,CA:TRUE
}

# `issue STEM CA SUBJECT [NAMES]` writes STEM.key and STEM.crt, which ends with the CA's certificate. As in k3s, it is
# valid from an hour ago, for a year. The server's file /etc/rancher/k3s/certificate-age moves both dates back, in days.
# The year lacks a second, so that the number of whole days left does not change just after the issue.
# Only `openssl ca` takes dates, and it needs a database.
issue() (
    now=$(($(date +%s) - $(cat /etc/rancher/k3s/certificate-age 2>/dev/null || echo 0) * 86400))
    database=$(mktemp -d)
    trap 'rm -r "$database"' EXIT
    : >"$database/index"
    printf '%s\n' '[bed]' "database=$database/index" "serial=$database/serial" "new_certs_dir=$database" \
        default_md=sha256 policy=policy copy_extensions=copy '[policy]' O=optional CN=supplied >"$database/config"
    new_key -subj "$3" -keyout "$1.key" -out "$database/request" -addext basicConstraints=CA:FALSE \
        ${4:+-addext "subjectAltName=$4"}
    openssl ca -batch -notext -config "$database/config" -name bed -rand_serial -cert "$tls/$2.crt" -keyfile "$tls/$2.key" \
        -startdate "$(date -u -d @$((now - 3600)) +%Y%m%d%H%M%SZ)" \
        -enddate "$(date -u -d @$((now + 365 * 86400 - 1)) +%Y%m%d%H%M%SZ)" -in "$database/request" -out "$1.new" 2>/dev/null
    cat "$tls/$2.crt" >>"$1.new"
    mv "$1.new" "$1.crt"
)

# As `issue`, but keeps a certificate that lasts more than 120 days.
renew() { openssl x509 -in "$1.crt" -noout -checkend $((120 * 86400)) >/dev/null 2>&1 || issue "$@"; }

# `kubeconfig FILE CA STEM` writes a kubeconfig for the server $api. As in k3s, only the admin's embeds its files.
# shellcheck disable=SC2094 # kubeconfig_entry does not read FILE
kubeconfig() {
    (
        umask 077
        cat >"$1" <<END
apiVersion: v1
clusters:
- cluster:
    $(kubeconfig_entry "$1" certificate-authority "$2")
    server: $api
  name: default
contexts:
- context:
    cluster: default
    user: default
  name: default
current-context: default
kind: Config
users:
- name: default
  user:
    $(kubeconfig_entry "$1" client-certificate "$3.crt")
    $(kubeconfig_entry "$1" client-key "$3.key")
END
    )
}
kubeconfig_entry() {
    if [ "$1" = $admin_kubeconfig ]; then echo "$2-data: $(openssl base64 -A -in "$3")"; else echo "$2: $3"; fi
}
