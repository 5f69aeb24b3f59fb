# single, sentinel or cluster. It cannot be changed after the installation.
mode: single

image:
  # There is no public image yet. Push the one that you have built to your own registry.
  repository: ochre
  # Default: the chart's appVersion.
  tag: ""

# The name of an existing Secret with the key `password`. Required.
passwordSecret: ""

# Further directives for the servers. A line that you remove later stays in force in sentinel mode,
# because the servers keep their settings in their volumes. Set it to its default instead.
config: |
  appendonly yes

# With 1, a failover loses no acknowledged write: see docs/sync.md. Each primary then gets at least twice
# as many replicas. The servers use `appendonly yes` and `appendfsync always`, unless `config` overrides them.
# On a running installation, switch by CONFIG SET first, and then change this value.
minSyncReplicas: 0

# With minSyncReplicas, no two servers share a host, and no two sentinels. By default that needs 3 hosts in
# sentinel mode, and 9 in cluster mode. With false, pods may share a host, whose loss can then stop a group.
separateHosts: true

sentinel:
  # The name that clients ask the three sentinels for.
  primaryName: mymaster
  servers: 3

cluster:
  # These two numbers count at the installation. To grow later, see docs/cluster.md.
  primaries: 3
  replicasEach: 1

storage:
  size: 8Gi
  className: ""

# Each server uses as many event loops as its CPU limit allows. See docs/memory.md for the memory limit.
resources: {}

# The time for a hand-over and the last save.
terminationGracePeriodSeconds: 300

# Creates a PodMonitor, which needs the Prometheus operator.
podMonitor: false

clusterDomain: cluster.local
