# Services as they are written for Redis, after the change that docs/guide/redis-server.md describes.
services:
  app:
    image: ${IMAGE}
    command: sh -c 'redis-cli -h plain incr runs && valkey-cli -h shell -a secret incr runs &&
      redis-cli -h variables -p 6380 -a secret incr runs'
    depends_on:
      plain: { condition: service_healthy }
      shell: { condition: service_healthy }
      variables: { condition: service_healthy }
  plain:
    image: ${IMAGE}
    environment: [ALLOW_EMPTY_PASSWORD=yes]
    volumes: ["plain:/data"]
    healthcheck: { test: [CMD, redis-cli, ping], interval: 1s, retries: 60 }
  shell:
    image: ${IMAGE}
    command: sh -c 'redis-server --requirepass $$PASS --save 60 1'
    environment: [PASS=secret]
    volumes: ["shell:/data"]
    healthcheck:
      test: redis-cli -h localhost -a $$PASS ping | grep PONG || exit 1
      interval: 1s
      retries: 60
  variables:
    image: ${IMAGE}
    command: redis-server --maxmemory 64mb
    environment: [REDIS_ARGS=--requirepass secret, REDIS_PORT_NUMBER=6380]
    volumes: ["variables:/bitnami"]

volumes:
  plain:
  shell:
  variables:
