# Gives the PCs of pcs.sh a real Kubernetes, from the parts of tests/kubernetes/pack.sh. Each PC runs kubelet and
# containerd. Three emulated control planes would need more than two processors, so the router runs the only one.
# No pod reaches another PC, and no PC has a member of etcd.
# shellcheck shell=bash disable=SC2154

# shellcheck source=tests/machine/kubelet.sh
. "$repo/tests/machine/kubelet.sh"

control_plane=$run/control-plane
# What the PCs unpack into /var/lib/rancher.
pc_files=$run/rancher

# A setting for `fake_k3s`. Like the real k3s, it unpacks its parts at the first start.
# shellcheck disable=SC2016,SC2034 # the PC's shell expands it
k3s_that_fetches_its_parts='parts=$data/data/parts
start() {
    until wget -qO- http://10.99.0.254:8001/parts.tar | tar -xC /var/lib/rancher; do sleep 5; done
    exec "$program" "$@"
}
[ ! -e $parts/pc-k3s.sh ] || . $parts/pc-k3s.sh'

kube() { in_lan "$kubernetes/bin/kubectl" --kubeconfig "$control_plane/kubeconfig" --cache-dir "$control_plane/cache" "$@"; }

# The server and all clients share one certificate, whose key also signs the tokens.
make_credentials() (
    mkdir "$control_plane" && cd "$control_plane" || exit
    new_certificate=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
    "${new_certificate[@]}" -subj /CN=ca -keyout ca.key -out ca.crt || exit
    "${new_certificate[@]}" -subj /O=system:masters/CN=admin -keyout key -out crt -CA ca.crt -CAkey ca.key -days 365 \
        -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:10.99.0.254 || exit
    cat >kubeconfig <<END
current-context: k3s
contexts: [{name: k3s, context: {cluster: k3s, user: k3s}}]
clusters: [{name: k3s, cluster: {server: 'https://10.99.0.254:6443', certificate-authority-data: $(base64 -w 0 ca.crt)}}]
users: [{name: k3s, user: {client-certificate-data: $(base64 -w 0 crt), client-key-data: $(base64 -w 0 key)}}]
END
)

start_control_plane() {
    local at=$control_plane
    local client=(--kubeconfig="$at/kubeconfig" --leader-elect=false --secure-port=0)
    kubernetes=$("$repo/tests/kubernetes/pack.sh") || return
    make_credentials || return
    in_lan ip link set lo up || return

    as_router "$kubernetes/bin/etcd" --data-dir "$at/etcd" --unsafe-no-fsync >"$at/etcd.log" 2>&1 &
    as_router "$kubernetes/bin/kube-apiserver" --etcd-servers=http://127.0.0.1:2379 --advertise-address=10.99.0.254 \
        --service-cluster-ip-range=10.43.0.0/16 --client-ca-file="$at/ca.crt" --tls-cert-file="$at/crt" \
        --tls-private-key-file="$at/key" --service-account-issuer=https://kubernetes.default.svc \
        --service-account-key-file="$at/crt" --service-account-signing-key-file="$at/key" >"$at/api.log" 2>&1 &
    within "$generous" slowly kube get --raw /readyz || because "$(tail "$at/api.log")" || return
    as_router "$kubernetes/bin/kube-controller-manager" "${client[@]}" >"$at/controllers.log" 2>&1 &
    as_router "$kubernetes/bin/kube-scheduler" "${client[@]}" >"$at/scheduler.log" 2>&1 &
}

# `offer_parts DIR` writes $pc_files and the parts to DIR/parts.tar. The script comes last, as the sign that all has come.
offer_parts() {
    local parts=k3s/data/parts
    lay_kubelet "$pc_files/$parts" "/var/lib/rancher/$parts" || return
    cp "$kubernetes"/bin/{kubectl,setpriv} "$pc_files/$parts/bin" || return
    cp "$control_plane/kubeconfig" "$pc_files/$parts" || return
    tar -cf "$1/parts.new" -C "$pc_files" . -C "$repo/tests/machine" --transform "s,^pc-k3s,$parts/&," pc-k3s.sh || return
    mv "$1/parts.new" "$1/parts.tar"
}
