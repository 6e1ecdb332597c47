cluster:
  auth_key: AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=
discovery:
  node_name: one
  advertise: 192.0.2.1
  bootstrap_peers: [192.0.2.2, "two.example:7946"]
networking: {subnet: 10.42.0.0/16, mtu: 1400}
roles:
  k3s: true
  capabilities: {ephemeral: false, rack: "a: b"}
virtual_ip: 192.0.2.50
