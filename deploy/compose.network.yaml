# Makes the nodes announce their container names, for Redis Cluster, Sentinel and Rust clients in the
# same Compose network. Such clients on the host then cannot follow redirections.
#
#     docker compose -f deploy/compose.yaml -f deploy/compose.network.yaml up -d
services:
  cache-1:
    environment:
      RINGHOLD_ANNOUNCE_RESP: cache-1:7379
      RINGHOLD_ANNOUNCE_HTTP: cache-1:7380
      RINGHOLD_ANNOUNCE_RESP_CLUSTER: cache-1:7389
  cache-2:
    environment:
      RINGHOLD_ANNOUNCE_RESP: cache-2:7379
      RINGHOLD_ANNOUNCE_HTTP: cache-2:7380
      RINGHOLD_ANNOUNCE_RESP_CLUSTER: cache-2:7389
  cache-3:
    environment:
      RINGHOLD_ANNOUNCE_RESP: cache-3:7379
      RINGHOLD_ANNOUNCE_HTTP: cache-3:7380
      RINGHOLD_ANNOUNCE_RESP_CLUSTER: cache-3:7389
  cache-4:
    environment:
      RINGHOLD_ANNOUNCE_RESP: cache-4:7379
      RINGHOLD_ANNOUNCE_HTTP: cache-4:7380
      RINGHOLD_ANNOUNCE_RESP_CLUSTER: cache-4:7389
