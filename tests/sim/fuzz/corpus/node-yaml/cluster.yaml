login:
  ssh_authorized_keys:
  - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIMmKwynLgS9yhSQCxDzUQT+dbU4zsKE1os36Isvw04bP owner
alerts: {url: "https://alerts.example/a", after: 5m}
upgrade: {channel: "https://releases.example/c", window: "0 3 * * *", wait: 1h}
k3s:
  server: {disable: [traefik], v: 1}
