# Three nodes: docker compose -f deploy/compose/three-nodes.yaml up --wait
# The host connects to localhost:9092, 9093 and 9094, and containers to lsfs-1:8400, lsfs-2:8400 and lsfs-3:8400.
# Whoever reaches them may do everything.
name: lsfs-cluster
x-node: &node
  image: ${LSFS_IMAGE:-lsfs}
  # The first address begins the cluster, but only while all three are new.
  command:
    - up
    - --data-dir=/data
    - --bind-addr=0.0.0.0:8401
    - --start-join-addrs=lsfs-1:8401,lsfs-2:8401,lsfs-3:8401
    - --insecure
  read_only: true
  cap_drop: [ALL]
  restart: unless-stopped
  stop_grace_period: 60s
  healthcheck:
    test: [CMD, /lsfs, status, --ready]
    interval: 5s
    start_period: 60s
services:
  lsfs-1:
    <<: *node
    hostname: lsfs-1
    environment:
      LSFS_NODE_NAME: lsfs-1
      LSFS_ADVERTISE_ADDR: lsfs-1:8400
      LSFS_LISTENER: name=host,bind=0.0.0.0:9092,advertise=localhost:9092
    ports: ["127.0.0.1:9092:9092"]
    volumes: ["data-1:/data"]
  lsfs-2:
    <<: *node
    hostname: lsfs-2
    environment:
      LSFS_NODE_NAME: lsfs-2
      LSFS_ADVERTISE_ADDR: lsfs-2:8400
      LSFS_LISTENER: name=host,bind=0.0.0.0:9092,advertise=localhost:9093
    ports: ["127.0.0.1:9093:9092"]
    volumes: ["data-2:/data"]
  lsfs-3:
    <<: *node
    hostname: lsfs-3
    environment:
      LSFS_NODE_NAME: lsfs-3
      LSFS_ADVERTISE_ADDR: lsfs-3:8400
      LSFS_LISTENER: name=host,bind=0.0.0.0:9092,advertise=localhost:9094
    ports: ["127.0.0.1:9094:9092"]
    volumes: ["data-3:/data"]
volumes:
  data-1:
  data-2:
  data-3:
