cluster: {auth_key: AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=}
discovery:
  advertise: "10.0.0.1"
  bootstrap_peers: []
  node_name: n1

roles:
  capabilities:
    backup:
      password: "a password: #1"
      to: /srv/backups
