# A primary, two replicas and three sentinels. Clients in this network ask sentinel-1:26379 for "mymaster".
# OCHRE_PASSWORD=replace-with-a-long-random-password docker compose -f sentinel.yaml up
# With OCHRE_SYNC=1, a failover loses no acknowledged write: see docs/group.md.
#
# The files under `configs` are used at the first start only. Later, each volume has the current roles.
x-fsync: &fsync {source: "fsync-${OCHRE_SYNC:-0}", target: /fsync.conf}
x-ochre: &ochre
  image: ochre
  environment: {OCHRE_INITIAL_CONFIG: /initial.conf, OCHRECLI_AUTH: "${OCHRE_PASSWORD:?Set OCHRE_PASSWORD}"}
  stop_grace_period: 5m
  restart: unless-stopped
services:
  server-1:
    <<: *ochre
    command: [/data/ochre.conf, --replica-announce-ip, server-1]
    configs: [{source: primary, target: /initial.conf}, *fsync]
    volumes: [server-1:/data]
  server-2:
    <<: *ochre
    command: [/data/ochre.conf, --replica-announce-ip, server-2]
    configs: [{source: replica, target: /initial.conf}, *fsync]
    volumes: [server-2:/data]
  server-3:
    <<: *ochre
    command: [/data/ochre.conf, --replica-announce-ip, server-3]
    configs: [{source: replica, target: /initial.conf}, *fsync]
    volumes: [server-3:/data]
  sentinel-1:
    <<: *ochre
    command: [ochre-sentinel, /data/sentinel.conf]
    configs: [{source: sentinel-1, target: /initial.conf}]
    volumes: [sentinel-1:/data]
  sentinel-2:
    <<: *ochre
    command: [ochre-sentinel, /data/sentinel.conf]
    configs: [{source: sentinel-2, target: /initial.conf}]
    volumes: [sentinel-2:/data]
  sentinel-3:
    <<: *ochre
    command: [ochre-sentinel, /data/sentinel.conf]
    configs: [{source: sentinel-3, target: /initial.conf}]
    volumes: [sentinel-3:/data]
configs:
  # OCHRE_SYNC selects one of these two. With `always`, a server that crashes stays a member of its group.
  fsync-0: {content: appendfsync everysec}
  fsync-1: {content: appendfsync always}
  primary:
    content: |
      appendonly yes
      include /fsync.conf
      min-sync-replicas ${OCHRE_SYNC:-0}
      requirepass "${OCHRE_PASSWORD}"
      masterauth "${OCHRE_PASSWORD}"
  replica:
    content: |
      appendonly yes
      include /fsync.conf
      min-sync-replicas ${OCHRE_SYNC:-0}
      requirepass "${OCHRE_PASSWORD}"
      masterauth "${OCHRE_PASSWORD}"
      replicaof server-1 6379
  sentinel-1:
    content: |
      requirepass "${OCHRE_PASSWORD}"
      sentinel resolve-hostnames yes
      sentinel announce-hostnames yes
      sentinel announce-ip sentinel-1
      sentinel monitor mymaster server-1 6379 2
      sentinel auth-pass mymaster "${OCHRE_PASSWORD}"
      sentinel down-after-milliseconds mymaster 5000
  sentinel-2:
    content: |
      requirepass "${OCHRE_PASSWORD}"
      sentinel resolve-hostnames yes
      sentinel announce-hostnames yes
      sentinel announce-ip sentinel-2
      sentinel monitor mymaster server-1 6379 2
      sentinel auth-pass mymaster "${OCHRE_PASSWORD}"
      sentinel down-after-milliseconds mymaster 5000
  sentinel-3:
    content: |
      requirepass "${OCHRE_PASSWORD}"
      sentinel resolve-hostnames yes
      sentinel announce-hostnames yes
      sentinel announce-ip sentinel-3
      sentinel monitor mymaster server-1 6379 2
      sentinel auth-pass mymaster "${OCHRE_PASSWORD}"
      sentinel down-after-milliseconds mymaster 5000
volumes: {server-1: {}, server-2: {}, server-3: {}, sentinel-1: {}, sentinel-2: {}, sentinel-3: {}}
