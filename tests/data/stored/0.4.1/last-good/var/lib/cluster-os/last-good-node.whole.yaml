cluster: {auth_key: 'AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8='}
discovery: {node_name: node1, bootstrap_peers: []}

login:
  ssh_authorized_keys:
  - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIMnIKTUugQIfdd+c+0KWSsDF8yI9fssUFwiqetOV+aHr a

# The PC in the cellar.
network:
  ntp: 198.51.100.100 # the router
  proxy: http://198.51.100.100:3128
  no_proxy: example.org
gpu: false
install: if-empty
