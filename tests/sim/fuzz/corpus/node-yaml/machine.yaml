network:
  links:
    eth0: {address: 192.0.2.10/24, gateway: 192.0.2.1, dns: 192.0.2.1}
    52:54:00:12:34:56: {vlan: 20, mtu: 9000, address: 10.0.20.10/24, routes: [{to: 10.7.0.0/16, via: 10.0.20.1}]}
firewall: {allow: [22, 443/tcp, 30000-32767], trust: [virbr*]}
disks:
  /mnt/media: {label: media}
