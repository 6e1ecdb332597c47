# Gives a machine in QEMU the kubelet and containerd of tests/kubernetes/pack.sh as its k3s, and no API server. kubelet
# gets the `kubelet-arg` of config.yaml, and runs the pods in /opt/parts/pods. It needs machines.sh.
# shellcheck shell=bash disable=SC2154

# `lay_kubelet DIR PLACE` fills DIR with kubelet, containerd and their settings, for a machine that has them in PLACE.
lay_kubelet() {
    local parts files=$1
    mkdir -p "$files"/{bin,net,pods} || return
    parts=$("$repo/tests/kubernetes/pack.sh") || return
    cp -R "$parts"/{cni,lib,images} "$files" || return
    cp "$parts"/bin/{containerd*,ctr,kubelet,runc} "$files/bin" || return

    cat >"$files/containerd.toml" <<END
version = 3
root = "/var/lib/rancher/k3s/agent/containerd"
state = "/run/k3s/containerd"
grpc.address = "/run/k3s/containerd/containerd.sock"
plugins.'io.containerd.cri.v1.images'.pinned_images.sandbox = "bed.invalid/pause:1"
plugins.'io.containerd.cri.v1.runtime'.cni = { bin_dirs = ["$2/cni"], conf_dir = "$2/net" }
END

    cat >"$files/net/10-pods.conflist" <<'END'
{"name": "cbr0", "cniVersion": "1.0.0", "plugins": [
 {"type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "ipam": {"type": "host-local", "subnet": "10.44.0.0/24"}},
 {"type": "bandwidth", "capabilities": {"bandwidth": true}}]}
END

    cat >"$files/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/k3s/containerd/containerd.sock
staticPodPath: $2/pods
enableServer: false
authentication: {webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
resolvConf: ""
runtimeRequestTimeout: 10m
END
}

# `kubelet_images <POD` writes the disk with the parts of Kubernetes and this pod, and the image, whose k3s starts them.
kubelet_images() {
    local files=$run/files
    lay_kubelet "$files" /opt/parts || return
    cat >"$files/pods/first.yaml" || return

    # node-agent knows the shims of k3s by their directory. The image of the pod comes from the partition config.
    # shellcheck disable=SC2016 # the machine's shell expands it
    k3s_script version=v1.34.3+k3s1 'start() {
        bin=/var/lib/rancher/k3s/data/parts/bin
        [ -e $bin/kubelet ] || { mkdir -p $bin && mount --bind /opt/parts/bin $bin; }
        cp -n /opt/parts/lib/* /usr/lib/x86_64-linux-gnu/
        export PATH=$bin:$PATH GOGC=400
        env -u NOTIFY_SOCKET containerd --config /opt/parts/containerd.toml >>/var/log/containerd.log 2>&1 &
        for archive in /opt/parts/images/pause.tar /var/lib/rancher/k3s/agent/images/*.tar; do
            until ctr -a /run/k3s/containerd/containerd.sock -n k8s.io images import --local "$archive"; do sleep 5; done
        done
        flags=$(sed -n "/^kubelet-arg:/,/^[^ ]/s/^  - .\(.*\).$/--\1/p" /etc/rancher/k3s/config.yaml)
        exec kubelet --config /opt/parts/kubelet.yaml --housekeeping-interval=5m $flags >>/var/log/kubelet.log 2>&1
    }' >"$run/kubelet"

    first --k3s "$run/kubelet" || return
    new_disk || return
    truncate -s 4G "$run/disks/node1.img" || return
    mke2fs -q -t ext4 -L parts -d "$files" "$run/disks/node1.second" 1G || return
    mmd -i "$run/disks/node1.img@@513M" ::images || return
    mcopy -i "$run/disks/node1.img@@513M" "$files/images/busybox.tar" ::images || return
    printf '[unit.k3s-node]\nenabled = false\n' | mcopy -i "$run/disks/node1.img@@513M" - ::units.d/k3s.toml
}

power_on_with_kubelet() {
    APPLIANCE_CONFIG=$'  bootstrap: true\nroles: {k3s: true}\ndisks: {/opt/parts: {label: parts}}' APPLIANCE_MEMORY=2048 \
        APPLIANCE_QEMU='-cpu max' power_on
}
