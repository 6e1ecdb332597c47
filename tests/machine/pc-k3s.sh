# Settings for tests/kit/k3s.sh on a PC of pc-kubernetes.sh: it also runs containerd and kubelet, and has kubectl. All
# kubeconfigs name the router.
# shellcheck shell=sh disable=SC2154

if [ "${1:-}" = kubectl ]; then
    shift
    exec "$parts/bin/kubectl" --kubeconfig "$parts/kubeconfig" --cache-dir /run/kubectl "$@"
fi

# `part PROGRAM ARGUMENT...` starts a program that ends with k3s.
part() {
    env -u NOTIFY_SOCKET PATH="$parts/bin:$PATH" GOGC=400 "$parts/bin/setpriv" --pdeathsig KILL "$@" >>"$data/$1.log" 2>&1 &
}

# `flags KEY PREFIX` prints each item of that list of config.yaml behind PREFIX.
flags() { sed -n "/^$1:/,/^[^ ]/s/^  - .\(.*\).$/$2\1/p" /etc/rancher/k3s/config.yaml; }

start() {
    write_data "$1"
    cp "$parts/kubeconfig" "$data/agent/kubelet.kubeconfig"
    cp "$parts/kubeconfig" /etc/rancher/k3s/k3s.yaml
    cp -n "$parts"/lib/* /usr/lib/x86_64-linux-gnu/

    part containerd --config "$parts/containerd.toml"
    for archive in "$parts"/images/*.tar; do
        until "$parts/bin/ctr" -a /run/k3s/containerd/containerd.sock -n k8s.io images import --local "$archive"; do sleep 5; done
    done
    # shellcheck disable=SC2046 # each flag is one word
    part kubelet --config "$parts/kubelet.yaml" --kubeconfig "$parts/kubeconfig" --housekeeping-interval=5m \
        --hostname-override="$(configured node-name)" --node-ip="$(configured node-ip)" \
        $(flags node-label --node-labels=) $(flags kubelet-arg --)
    serve "$1"
}
