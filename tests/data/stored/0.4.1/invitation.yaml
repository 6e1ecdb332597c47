# /etc/cluster-os/node.yaml for a new node of the cluster, written by 'node-agent invite'.
# It holds the cluster's secret: keep it readable by root alone.
cluster:
  auth_key: clusteros1.IL_soFBo0ij9NV_D3iqh8FddPb3wZyK7ft29MbGzNzsvNGY2YWY2NjJlYjRjYjYzNmMwYWI2ZDUyODNkYzc4ODBjMmI2NTc1YjQ1ZTcyNTY3Y2NlMDU1MDI5OGI1NjFmOdCnvKYAjA
discovery:
  bootstrap_peers:
  - 198.51.100.6:7946
  - 198.51.100.10:7946
  bind_port: 7946
networking:
  subnet: 10.42.0.0/16
  listen_port: 51820
