# Five nodes as containers. node1 begins the cluster, the others join it. None depends on another: a node retries its
# join, and a server of k3s becomes healthy only together with the others.
#
#   export CLUSTER_AUTH_KEY=$(head -c 32 /dev/urandom | base64)     # keep it: it is the cluster
#   images/build && docker compose -f images/compose.yaml up -d
#
# docker-compose 1.29, which Debian 12 has, does not know `cgroup`: images/lab.sh --docker leaves that line out for it.
# It is what Docker does by itself where there is only version 2 of cgroups.
#
# From the environment: CLUSTEROS_IMAGE (cluster-os-node:latest), CLUSTEROS_PRIVILEGED (false; k3s needs true),
# CLUSTEROS_START_PERIOD (120s: so long a node may take before it counts as one that failed; k3s needs 300s), and the host's
# ports for node1: CLUSTEROS_API_PORT (6443), CLUSTEROS_GOSSIP_PORT (7946), CLUSTEROS_WIREGUARD_PORT (51820).
name: cluster-os

x-node: &node
  image: ${CLUSTEROS_IMAGE:-cluster-os-node:latest}
  # images/lab.sh --docker sets this to yes, and leaves other containers alone.
  labels: { clusteros.lab: "${CLUSTEROS_LAB:-no}" }
  # What runs here has a tree of cgroups of its own. The host's is never mounted into it.
  cgroup: private
  privileged: ${CLUSTEROS_PRIVILEGED:-false}
  cap_add: [NET_ADMIN]
  devices: ["/dev/net/tun:/dev/net/tun"]
  # k3s runs programs from below /run.
  tmpfs: ["/run:exec", "/tmp:exec"]
  pids_limit: -1
  # A node returns after its own `initctl reboot`, and after a restart of Docker. With `unless-stopped` it would stay
  # off after any `docker kill`, even one with the signal that prints the status.
  restart: always
  # A node drains itself, and gives its pods their grace periods. With --budget, k3s and the mesh stop only after that.
  stop_grace_period: 3605s
  command: ["--budget", "1h"]
  healthcheck:
    test: ["CMD-SHELL", "initctl status && node-agent status --check"]
    interval: 5s
    timeout: 30s
    retries: 3
    start_period: ${CLUSTEROS_START_PERIOD:-120s}

x-environment: &environment
  CLUSTER_AUTH_KEY: ${CLUSTER_AUTH_KEY:?not set; make one with "head -c 32 /dev/urandom | base64"}
  NODE_K3S_ENABLED: "${NODE_K3S_ENABLED:-true}"
  NODE_K3S_IGNORE: "${NODE_K3S_IGNORE:-}"
  # The network of these nodes is a bridge of this computer.
  NODE_OPEN_API: "${NODE_OPEN_API:-true}"
  NODE_ALERT_URL: "${NODE_ALERT_URL:-}"
  NODE_ALERT_HEARTBEAT: "${NODE_ALERT_HEARTBEAT:-}"
  NODE_ALERT_AFTER: "${NODE_ALERT_AFTER:-}"
  SERF_BIND_PORT: "7946"
  WIREGUARD_PORT: "51820"

x-joining: &joining
  <<: *environment
  NODE_JOIN: 10.90.0.10:7946

services:
  node1:
    <<: *node
    container_name: cluster-os-node1
    hostname: node1
    environment: { <<: *environment, NODE_NAME: node1, NODE_BOOTSTRAP: "true" }
    networks: { cluster_net: { ipv4_address: 10.90.0.10 } }
    ports:
      - "127.0.0.1:${CLUSTEROS_API_PORT:-6443}:6443/tcp"
      - "${CLUSTEROS_GOSSIP_PORT:-7946}:7946/tcp"
      - "${CLUSTEROS_GOSSIP_PORT:-7946}:7946/udp"
      - "${CLUSTEROS_WIREGUARD_PORT:-51820}:51820/udp"
    volumes: ["node1-var:/var", "/lib/modules:/lib/modules:ro"]
  node2:
    <<: *node
    container_name: cluster-os-node2
    hostname: node2
    environment: { <<: *joining, NODE_NAME: node2 }
    networks: { cluster_net: { ipv4_address: 10.90.0.11 } }
    volumes: ["node2-var:/var", "/lib/modules:/lib/modules:ro"]
  node3:
    <<: *node
    container_name: cluster-os-node3
    hostname: node3
    environment: { <<: *joining, NODE_NAME: node3 }
    networks: { cluster_net: { ipv4_address: 10.90.0.12 } }
    volumes: ["node3-var:/var", "/lib/modules:/lib/modules:ro"]
  node4:
    <<: *node
    container_name: cluster-os-node4
    hostname: node4
    environment: { <<: *joining, NODE_NAME: node4 }
    networks: { cluster_net: { ipv4_address: 10.90.0.13 } }
    volumes: ["node4-var:/var", "/lib/modules:/lib/modules:ro"]
  node5:
    <<: *node
    container_name: cluster-os-node5
    hostname: node5
    environment: { <<: *joining, NODE_NAME: node5 }
    networks: { cluster_net: { ipv4_address: 10.90.0.14 } }
    volumes: ["node5-var:/var", "/lib/modules:/lib/modules:ro"]

networks:
  cluster_net:
    ipam:
      config: [{ subnet: 10.90.0.0/24 }]

volumes: { node1-var: , node2-var: , node3-var: , node4-var: , node5-var: }
