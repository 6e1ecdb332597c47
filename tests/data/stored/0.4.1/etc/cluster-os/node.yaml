# The configuration of this node, written by 'node-agent init' from the environment.
# A variable that is set in the environment wins over the key here, and is written here at the next start.
# Holds the cluster key: keep it readable by root alone.
identity:
  path: /var/lib/cluster-os/identity.json
discovery:
  bind_addr: "0.0.0.0"
  bind_port: 7946
  advertise: "198.51.100.6"
  bootstrap_peers: []
  node_name: node1
networking:
  interface: wg0
  listen_port: 51820
  subnet: 10.42.0.0/16
roles:
  enabled: []
  capabilities:
    alerts:
      after: 10s
      url: http://198.51.100.100:32909/alert
cluster:
  auth_key: AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=
