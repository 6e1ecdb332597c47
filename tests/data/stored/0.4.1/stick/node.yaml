# One file for all PCs.
install: if-empty # the old disk
cluster: {auth_key: 'AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8='}
discovery: {node_name: node1}
login:
  ssh_authorized_keys:
  - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGX07UlRcJgnryD6Rb6eFOCFMvYYhSPPUUvz8iPgbkho a
