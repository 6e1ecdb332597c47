# Pods outlive k3s, however it ends. They end with the unit k3s-pods, which leaves nothing of theirs.
# shellcheck shell=bash disable=SC2154

# `pods_survive K COMMAND...` runs COMMAND on node K, and checks that k3s is up again afterwards, with the same pods.
pods_survive() {
    local k3s pods containerd
    k3s=$(unit "$1" k3s pid) || return
    pods=$(web_pids "$1") || return
    containerd=$(on "$1" pidof containerd) || return
    on "$@" || return
    within "$generous" k3s_is_new "$1" "$k3s" || because "k3s is not back: $(unit "$1" k3s state)" || return
    on "$1" test ! -d "/proc/$containerd" || because "the old containerd still runs" || return
    eventually "$generous" all_answer "$1" web || because "node$1 does not reach every pod" || return
    [ "$(web_pids "$1")" = "$pods" ] || because "the pods' processes were $pods, and are $(web_pids "$1")"
}

stop_keeps_pods() {
    local pods status
    pods=$(web_pids 2) || return
    on 2 initctl stop k3s --wait=120 || return
    status=$(on 2 node-agent status)
    grep -x 'kubernetes off: k3s was stopped' <<<"$status" || because "the status is: $status" || return
    eventually "$generous" all_answer 3 web &&
        [ "$(web_pids 2)" = "$pods" ] ||
        because "the pod on node2 has ended" || return
    on 2 initctl start k3s || return
    within "$generous" unit_is 2 k3s up
}

# Prints what pods have on node K, one thing per line.
traces_of_pods() {
    # shellcheck disable=SC2016 # the node's shell expands it
    on "$1" sh -c 'ps -o comm | grep -E "^(containerd|httpd|sleep|kube)"
        ls -d /sys/class/net/cni0 /sys/class/net/flannel.1 /sys/class/net/veth* /run/netns/cni-* \
            /var/lib/cni/networks/cbr0 /sys/fs/cgroup/kubepods /sys/fs/cgroup/*/kubepods 2>/dev/null
        cut -d " " -f 5 /proc/1/mountinfo | grep -E "^/(run/k3s|run/netns/|var/lib/kubelet/pods)"
        iptables-save | grep -E "^:(KUBE|FLANNEL|CNI)-"'
}

is_available() {
    kube wait deployment/web --for='jsonpath={.status.availableReplicas}=3' --timeout=10s &&
        all_answer 1 web
}

stop_of_pods_leaves_nothing() {
    local kind before
    before=$(traces_of_pods 3)
    for kind in containerd-shim httpd cni0 flannel.1 netns cbr0 kubepods /run/k3s /kubelet/pods :KUBE- :FLANNEL-; do
        grep -qF "$kind" <<<"$before" || because "there is no $kind to remove: $before" || return
    done

    on 3 iptables -t nat -N MINE || return
    on 3 initctl stop k3s-pods || return
    within "$generous" unit_is 3 k3s-pods off || return
    [ -z "$(traces_of_pods 3)" ] || because "left: $(traces_of_pods 3)" || return
    on 3 iptables -t nat -X MINE &&
        unit_is 3 wg0 up ||
        because "it took away what is not the pods'" || return

    on 3 initctl start k3s-pods || return
    eventually "$generous" is_available || because "the pods are not back: $(kube get pods -o wide)"
}

# The node's disk keeps the address leases of the pods, and kubelet's record of them.
power_cut() {
    bed_kill 3 || return
    lab start 3 || return
    eventually "$generous" is_available || because "the pods are not back: $(kube get pods -o wide)" || return
    [ "$(on 3 ls /var/lib/cni/networks/cbr0 | grep -c '^10\.')" = "$(pods_of web | grep -c ' node3 ')" ] ||
        because "leases of dead pods are left: $(on 3 ls /var/lib/cni/networks/cbr0)"
}

# The Service has the nodes' addresses, as with ServiceLB. The pod stands for MetalLB's speaker, and binds gossip's port
# as soon as that is free.
ports_stay_the_nodes() {
    local lan=${LAB_NET%.*}
    # Gossip stops first, because its `finish` would kill a pod that is quick enough to take the port during the stop.
    on 3 initctl stop gossip --wait=60 || return
    kube apply -f - <<END || return
apiVersion: v1
kind: Service
metadata: {name: rival}
spec:
  selector: {app: web}
  externalIPs: [$lan.11, $lan.12, $lan.13]
  ports: [{name: a, port: 51820, protocol: UDP}, {name: b, port: 7946, protocol: UDP}, {name: c, port: 7946}]
---
apiVersion: v1
kind: Pod
metadata: {name: rival}
spec:
  nodeName: node3
  hostNetwork: true
  restartPolicy: Never
  containers: [{name: rival, image: 'bed.invalid/busybox:1', command: [sh, -c, 'until httpd -f -p 7946; do sleep 0.2; done']}]
END
    kube wait pod/rival --for=condition=Ready --timeout=120s || return
    within "$generous" on 3 sh -c 'netstat -ltn | grep ":7946 "' || because "the pod does not take the port" || return
    on 3 initctl start gossip &&
        within "$generous" unit_is 3 gossip up ||
        because "gossip does not get its port back" || return
    on 3 node-agent join "$lan.11" || return
    kube delete pod rival
}

CHECKS='*' check pods-to-keep web_up web 3
# The Service stays for the checks below, in which the tunnels are made anew.
check ports-stay-the-nodes ports_stay_the_nodes
check restart-keeps-pods pods_survive 2 initctl restart k3s
check kill-keeps-pods pods_survive 3 kill -KILL "$(unit 3 k3s pid)"
check failed-component-keeps-pods pods_survive 2 killall -KILL containerd
check restart-of-wg0-keeps-pods pods_survive 3 initctl restart wg0
check stop-keeps-pods stop_keeps_pods
check stop-of-pods-leaves-nothing stop_of_pods_leaves_nothing
check pods-return-after-a-power-cut power_cut
kube delete service rival --ignore-not-found >/dev/null
