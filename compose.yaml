# Three nodes, each with its own volume; every one serves the whole cluster on its client port.
#
#   export REDRAFT_CLUSTER_SECRET=$(openssl rand -hex 32)   # keep it: the nodes need the same one next time
#   export REDRAFT_REQUIREPASS=$(openssl rand -hex 32)      # the clients' password
#   docker compose up
#   REDISCLI_AUTH=$REDRAFT_REQUIREPASS redis-cli -p 6379
#
# The client ports are published to this machine only, so the password may be left out. Before you remove
# 127.0.0.1 from `ports`, set one and remove REDRAFT_PROTECTED_MODE (docs/operating/containers.md).

x-node: &node
  build: .
  image: redraft
  restart: unless-stopped
  stop_grace_period: 30s

x-environment: &environment
  REDRAFT_CLUSTER: node1:6379,node2:6379,node3:6379
  REDRAFT_CLUSTER_SECRET: ${REDRAFT_CLUSTER_SECRET:?set it to the output of openssl rand -hex 32}
  REDRAFT_LISTEN: 0.0.0.0:6379
  REDRAFT_REQUIREPASS: ${REDRAFT_REQUIREPASS} # no empty default: podman-compose 1.0 takes that literally
  REDRAFT_PROTECTED_MODE: "no" # so that the host and the other services can connect without a password
  REDRAFT_ANNOUNCE_TO: host # cluster clients on the host get the published ports, the others node1, ...

services:
  node1:
    <<: *node
    environment:
      <<: *environment
      REDRAFT_ADVERTISE: node1:6379
      REDRAFT_ANNOUNCE: 127.0.0.1:6379
    ports: ["127.0.0.1:6379:6379", "127.0.0.1:7379:7379", "127.0.0.1:8379:8379"]
    volumes: ["node1:/data"]
  node2:
    <<: *node
    environment:
      <<: *environment
      REDRAFT_ADVERTISE: node2:6379
      REDRAFT_ANNOUNCE: 127.0.0.1:6380
    ports: ["127.0.0.1:6380:6379", "127.0.0.1:7380:7379", "127.0.0.1:8380:8379"]
    volumes: ["node2:/data"]
  node3:
    <<: *node
    environment:
      <<: *environment
      REDRAFT_ADVERTISE: node3:6379
      REDRAFT_ANNOUNCE: 127.0.0.1:6381
    ports: ["127.0.0.1:6381:6379", "127.0.0.1:7381:7379", "127.0.0.1:8381:8379"]
    volumes: ["node3:/data"]

volumes:
  node1:
  node2:
  node3:
