# A three-node cluster: docker compose -f deploy/compose.yaml up -d
#
# It has no password and no cluster secret, so its ports are published on loopback only. See
# docs/guide/deployment.md before you change that.
x-settings: &settings
  # This alias resolves to every running node.
  RINGHOLD_JOIN: ringhold:7381
  # The number of nodes, all of which must be up to create the cluster.
  RINGHOLD_BOOTSTRAP_EXPECT: "3"
  # A stop saves the entries here, and the next start loads them.
  RINGHOLD_DATA_DIR: /var/lib/ringhold
  RINGHOLD_INSECURE: "true"
  RINGHOLD_SERVER_NAME: ringhold,cache-1,cache-2,cache-3,cache-4

x-node: &node
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  networks:
    default:
      aliases: [ringhold]
  # A node uses half of this for entries.
  mem_limit: ${NODE_MEMORY:-1g}
  # A stop waits up to 30 s for the hand-over, and as long again for requests in flight.
  # Then it writes the snapshot.
  stop_grace_period: 5m
  restart: unless-stopped

# A node is named after its host, and its data directory belongs to that name. It announces its
# published ports, to which Redis Cluster and Sentinel clients on the host are redirected. For such
# clients in containers, add compose.network.yaml.
services:
  cache-1:
    <<: *node
    hostname: cache-1
    environment:
      <<: *settings
      RINGHOLD_ANNOUNCE_RESP: 127.0.0.1:7379
      RINGHOLD_ANNOUNCE_HTTP: 127.0.0.1:7380
      RINGHOLD_ANNOUNCE_RESP_CLUSTER: 127.0.0.1:7389
    ports: ["127.0.0.1:7379:7379", "127.0.0.1:7380:7380", "127.0.0.1:7389:7389"]
    volumes: ["cache-1:/var/lib/ringhold"]
  cache-2:
    <<: *node
    hostname: cache-2
    environment:
      <<: *settings
      RINGHOLD_ANNOUNCE_RESP: 127.0.0.1:7479
      RINGHOLD_ANNOUNCE_HTTP: 127.0.0.1:7480
      RINGHOLD_ANNOUNCE_RESP_CLUSTER: 127.0.0.1:7489
    ports: ["127.0.0.1:7479:7379", "127.0.0.1:7480:7380", "127.0.0.1:7489:7389"]
    volumes: ["cache-2:/var/lib/ringhold"]
  cache-3:
    <<: *node
    hostname: cache-3
    environment:
      <<: *settings
      RINGHOLD_ANNOUNCE_RESP: 127.0.0.1:7579
      RINGHOLD_ANNOUNCE_HTTP: 127.0.0.1:7580
      RINGHOLD_ANNOUNCE_RESP_CLUSTER: 127.0.0.1:7589
    ports: ["127.0.0.1:7579:7379", "127.0.0.1:7580:7380", "127.0.0.1:7589:7389"]
    volumes: ["cache-3:/var/lib/ringhold"]
  # An optional node, started by --profile cache-4. Copy it to add more.
  cache-4:
    <<: *node
    profiles: [cache-4]
    hostname: cache-4
    environment:
      <<: *settings
      RINGHOLD_ANNOUNCE_RESP: 127.0.0.1:7679
      RINGHOLD_ANNOUNCE_HTTP: 127.0.0.1:7680
      RINGHOLD_ANNOUNCE_RESP_CLUSTER: 127.0.0.1:7689
    ports: ["127.0.0.1:7679:7379", "127.0.0.1:7680:7380", "127.0.0.1:7689:7389"]
    volumes: ["cache-4:/var/lib/ringhold"]

volumes:
  cache-1:
  cache-2:
  cache-3:
  cache-4:
