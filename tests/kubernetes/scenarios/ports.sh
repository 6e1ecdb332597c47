# No Service, hostPort or pod takes the ports of WireGuard and gossip. The mesh must keep them beside Services with and
# without pods, hostPorts, and a pod that binds them. It needs `conntrack` and `nft`.
# shellcheck shell=bash disable=SC2154

lan=${LAB_NET%.*}

# `all_have_rule PATTERN` succeeds if each node has such a rule of iptables.
all_have_rule() {
    local k
    for k in 1 2 3; do
        grep -E -e "$1" <<<"$(on "$k" iptables-save)" || return
    done
}

# `reaches_both_ports K L` succeeds if node K reaches node L by WireGuard, and at gossip's TCP port.
reaches_both_ports() {
    on "$1" ping -c 1 -W 2 "$(mesh_address "$2")" &&
        in_network_of "$1" timeout 2 bash -c ": </dev/tcp/$lan.1$2/7946"
}

# Flushes conntrack before it tests the mesh, because kube-proxy's rules apply only to new connections.
mesh_connects_anew() {
    local k
    for k in 1 2 3; do
        in_network_of "$k" conntrack -F || return
    done
    for k in 1 2 3; do
        eventually "$generous" reaches_both_ports "$k" $((k % 3 + 1)) ||
            because "node$k says: $(on "$k" node-agent peers)" || return
    done
}

# The test writes the Service's status as ServiceLB would.
service_without_pod() {
    kube apply -f - <<'END' || return
apiVersion: v1
kind: Service
metadata: {name: vpn}
spec:
  type: LoadBalancer
  selector: {app: vpn}
  ports: [{name: a, port: 51820, protocol: UDP}, {name: b, port: 7946, protocol: UDP}, {name: c, port: 7946}]
END
    kube patch service vpn --subresource=status --type=merge \
        -p "status: {loadBalancer: {ingress: [{ip: $lan.11}, {ip: $lan.12}, {ip: $lan.13}]}}" || return
    eventually "$generous" all_have_rule 'KUBE-EXTERNAL-SERVICES.* 7946 .*REJECT' || return
    mesh_connects_anew || return
    eventually "$generous" agent_prints 2 status 'UDP port 51820 .*Service default/vpn'
}

node_joins() {
    bed_kill 3 || return
    lab start 3 || return
    mesh_connects_anew || return
    within "$generous" unit_is 3 k3s-node 'done'
}

has_no_bypass() { ! grep clusteros-unblock <<<"$(in_network_of 1 nft list tables)"; }

service_with_host_ports() {
    kube apply -f - <<'END' || return
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: vpn}
spec:
  selector: {matchLabels: {app: vpn}}
  template:
    metadata: {labels: {app: vpn}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: vpn, image: 'bed.invalid/busybox:1', ports: [{containerPort: 51820, hostPort: 51820, protocol: UDP}]}]
END
    eventually "$generous" all_have_rule 'CNI-DN.* 51820 .*DNAT' || return
    eventually "$generous" has_no_bypass || return
    mesh_connects_anew
}

service_with_source_ranges() {
    kube patch service vpn -p 'spec: {loadBalancerSourceRanges: [192.0.2.0/24]}' || return
    eventually "$generous" all_have_rule 'KUBE-PROXY-FIREWALL.* 51820 .*DROP' || return
    mesh_connects_anew || return
    kube delete service,daemonset vpn
}

# `speaker PORT` starts a pod that declares MetalLB's ports, and binds the node's address as its speaker does.
speaker() {
    kube apply -f - <<END
apiVersion: v1
kind: Pod
metadata: {name: speaker-$1, labels: {app: speaker}}
spec:
  hostNetwork: true
  nodeName: node2
  terminationGracePeriodSeconds: 1
  containers:
  - name: speaker
    image: bed.invalid/busybox:1
    env: [{name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]
    ports: [{containerPort: $1}, {containerPort: $1, protocol: UDP}]
    command: [sh, -c, 'hostname >/tmp/index.html; until httpd -f -h /tmp -p \$IP:$1; do sleep 1; done']
END
}

speaker_is_refused() { grep 'already in use' <<<"$(kube logs speaker-7946)"; }

metallb_needs_another_port() {
    local said
    speaker 7946 || return
    speaker 7947 || return
    eventually "$generous" speaker_is_refused || return
    eventually "$generous" web_answer 3 "$(mesh_address 2):7947" || return
    said=$(eventually "$generous" agent_prints 1 status 'port 7946 .*pod default/speaker-7946') || return
    [[ $said != *7947* ]]
}

port_is_taken_back() {
    on 2 initctl stop --wait gossip || return
    eventually "$generous" web_answer 2 "$(mesh_address 2):7946" || return
    on 2 initctl start gossip || return
    eventually "$generous" grep 'killed the container of' "$LAB_STATE/node2/console.log" || return
    mesh_connects_anew || return
    kube delete pods -l app=speaker --wait=false
}

check ports-a-service-without-a-pod service_without_pod
check ports-a-node-joins-meanwhile node_joins
check ports-a-service-with-host-ports service_with_host_ports
check ports-a-service-with-source-ranges service_with_source_ranges
check ports-metallb-needs-another-port metallb_needs_another_port
check ports-a-port-is-taken-back port_is_taken_back
