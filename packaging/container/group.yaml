# Three servers that elect their primary by themselves, and lose no write in a failover: see docs/group.md.
# OCHRE_PASSWORD=replace-with-a-long-random-password docker compose -f group.yaml up
#
# Clients in this network connect to ochre:6379. All three have that name, and each leads to the primary.
# The file under `configs` is used at the first start only. Later, change it with `ochre-cli --group call`.
x-ochre: &ochre
  image: ochre
  command: [/data/ochre.conf]
  environment: {OCHRE_INITIAL_CONFIG: /initial.conf, OCHRECLI_AUTH: "${OCHRE_PASSWORD:?Set OCHRE_PASSWORD}"}
  configs: [{source: group, target: /initial.conf}]
  networks: {default: {aliases: [ochre]}}
  healthcheck: {test: [CMD, ochre-cli, ping], interval: 5s}
  stop_grace_period: 5m
  restart: unless-stopped
services:
  server-1:
    <<: *ochre
    volumes: [server-1:/data]
  server-2:
    <<: *ochre
    volumes: [server-2:/data]
  server-3:
    <<: *ochre
    volumes: [server-3:/data]
configs:
  group:
    content: |
      group-peers server-1:6380 server-2:6380 server-3:6380
      port 6380
      primary-port 6379
      requirepass "${OCHRE_PASSWORD}"
volumes: {server-1: {}, server-2: {}, server-3: {}}
