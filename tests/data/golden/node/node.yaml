# The configuration of this node, written by 'node-agent init' from the environment.
# A variable that is set in the environment wins over the key here, and is written here at the next start.
# Holds the cluster key: keep it readable by root alone.
identity:
  path: /var/lib/cluster-os/identity.json
discovery:
  bind_addr: "0.0.0.0"
  bind_port: 7946
  bootstrap_peers:
  - "10.77.0.1"
  node_name: b
networking:
  interface: wg0
  listen_port: 51820
  subnet: 10.42.0.0/16
roles:
  enabled: []
logging: {}
cluster:
  auth_key: AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=
