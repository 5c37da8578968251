# One node: docker compose -f deploy/compose/one-node.yaml up --wait
# The host connects to localhost:9092, and containers to lsfs:8400. Whoever reaches them may do everything.
name: lsfs
services:
  lsfs:
    image: ${LSFS_IMAGE:-lsfs}
    hostname: lsfs
    command: [up, --data-dir=/data, "--bind-addr=0.0.0.0:8401", --insecure]
    environment:
      LSFS_ADVERTISE_ADDR: lsfs:8400
      LSFS_LISTENER: name=host,bind=0.0.0.0:9092,advertise=localhost:9092
    ports: ["127.0.0.1:9092:9092"]
    volumes: ["data:/data"]
    read_only: true
    cap_drop: [ALL]
    restart: unless-stopped
    stop_grace_period: 60s
    healthcheck:
      test: [CMD, /lsfs, status, --ready]
      interval: 5s
      start_period: 60s
volumes:
  data:
