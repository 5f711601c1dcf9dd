# A three-node cluster: docker compose -f deploy/compose.yaml up -d
#
# It has no password and no cluster secret, so its ports are published on loopback only. See
# docs/guide/deployment.md before you change that.
x-node: &node
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  environment:
    # This alias resolves to every running node.
    RINGHOLD_JOIN: ringhold:7381
    RINGHOLD_BOOTSTRAP_EXPECT: "3"
    RINGHOLD_DATA_DIR: /var/lib/ringhold
    # A stop saves the entries here, and the next start loads them.
    RINGHOLD_SNAPSHOT_DIR: /var/lib/ringhold
    RINGHOLD_INSECURE: "true"
    RINGHOLD_SERVER_NAME: ringhold,cache-1,cache-2,cache-3
  networks:
    default:
      aliases: [ringhold]
  # A node uses half of this for entries.
  mem_limit: ${NODE_MEMORY:-1g}
  # A stop waits up to 30 s for the hand-over, and as long again for requests in flight.
  # Then it writes the snapshot.
  stop_grace_period: 5m
  restart: unless-stopped

services:
  # A node is named after its host, and its data directory belongs to that name.
  cache-1:
    <<: *node
    hostname: cache-1
    ports: ["127.0.0.1:7379:7379", "127.0.0.1:7380:7380"]
    volumes: ["cache-1:/var/lib/ringhold"]
  cache-2:
    <<: *node
    hostname: cache-2
    ports: ["127.0.0.1:7479:7379", "127.0.0.1:7480:7380"]
    volumes: ["cache-2:/var/lib/ringhold"]
  cache-3:
    <<: *node
    hostname: cache-3
    ports: ["127.0.0.1:7579:7379", "127.0.0.1:7580:7380"]
    volumes: ["cache-3:/var/lib/ringhold"]

volumes:
  cache-1:
  cache-2:
  cache-3:
