# A cluster of three primaries and six replicas. Clients in this network begin at node-1:6379.
# OCHRE_PASSWORD=replace-with-a-long-random-password docker compose -f cluster.yaml up
# With OCHRE_SYNC=1, a failover loses no acknowledged write: see docs/group.md.
#
# Once, after the first start: docker compose -f cluster.yaml run --rm create
x-fsync: &fsync {source: "fsync-${OCHRE_SYNC:-0}", target: /fsync.conf}
x-ochre: &ochre
  image: ochre
  environment: {OCHRECLI_AUTH: "${OCHRE_PASSWORD:?Set OCHRE_PASSWORD}"}
  configs: [{source: node, target: /ochre.conf}, *fsync]
  stop_grace_period: 5m
  restart: unless-stopped
services:
  node-1:
    <<: *ochre
    command: [/ochre.conf, --cluster-announce-hostname, node-1]
    volumes: [node-1:/data]
  node-2:
    <<: *ochre
    command: [/ochre.conf, --cluster-announce-hostname, node-2]
    volumes: [node-2:/data]
  node-3:
    <<: *ochre
    command: [/ochre.conf, --cluster-announce-hostname, node-3]
    volumes: [node-3:/data]
  node-4:
    <<: *ochre
    command: [/ochre.conf, --cluster-announce-hostname, node-4]
    volumes: [node-4:/data]
  node-5:
    <<: *ochre
    command: [/ochre.conf, --cluster-announce-hostname, node-5]
    volumes: [node-5:/data]
  node-6:
    <<: *ochre
    command: [/ochre.conf, --cluster-announce-hostname, node-6]
    volumes: [node-6:/data]
  node-7:
    <<: *ochre
    command: [/ochre.conf, --cluster-announce-hostname, node-7]
    volumes: [node-7:/data]
  node-8:
    <<: *ochre
    command: [/ochre.conf, --cluster-announce-hostname, node-8]
    volumes: [node-8:/data]
  node-9:
    <<: *ochre
    command: [/ochre.conf, --cluster-announce-hostname, node-9]
    volumes: [node-9:/data]
  create:
    <<: *ochre
    profiles: [once]
    restart: "no"
    command: >-
      ochre-cli --cluster create node-1:6379 node-2:6379 node-3:6379 node-4:6379 node-5:6379 node-6:6379
      node-7:6379 node-8:6379 node-9:6379 --cluster-replicas 2 --cluster-yes
configs:
  # OCHRE_SYNC selects one of these two. With `always`, a server that crashes stays a member of its group.
  fsync-0: {content: appendfsync everysec}
  fsync-1: {content: appendfsync always}
  node:
    content: |
      appendonly yes
      include /fsync.conf
      min-sync-replicas ${OCHRE_SYNC:-0}
      requirepass "${OCHRE_PASSWORD}"
      masterauth "${OCHRE_PASSWORD}"
      cluster-enabled yes
      cluster-preferred-endpoint-type hostname
volumes: {node-1: {}, node-2: {}, node-3: {}, node-4: {}, node-5: {}, node-6: {}, node-7: {}, node-8: {}, node-9: {}}
