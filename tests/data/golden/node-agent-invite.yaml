# /etc/cluster-os/node.yaml for a new node of the cluster, written by 'node-agent invite'.
# It holds the cluster's secret: keep it readable by root alone.
cluster:
  auth_key: AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=
discovery:
  bootstrap_peers:
  - 192.0.2.1:7000
  - "[2001:db8::2]:7946"
  lan: true
  bind_addr: "::"
  bind_port: 7000
networking:
  subnet: 10.99.0.0/16
  listen_port: 51000
roles:
  k3s: true
  enabled:
  - agent
  capabilities:
    inherited:
      firewall.allow: invited e0c25534
      k3s.server.cluster-domain: invited 04a06452
      k3s.server.disable: invited 4d9ae517
      machine_ports: invited 550f8763
k3s:
  server:
    cluster-domain: "no"
    disable:
    - traefik
firewall:
  allow:
  - 22
  - 30000-32767
  - 53/udp
