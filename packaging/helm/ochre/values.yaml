# docs/kubernetes.md explains these values. Those marked "fixed" cannot be changed after the installation.

# group, single, sentinel or cluster. Fixed.
mode: group

image:
  # There is no public image yet. Push the one that you have built to your own registry.
  repository: ochre
  # Default: the chart's appVersion. Put a number in quotes.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The name of an existing Secret whose key `password` has the clients' passwords, one on each line. Required.
passwordSecret: ""
# The same for the password with which the nodes log in at each other. Required, except for `single`. Fixed.
nodeSecret: ""

# Further ACL users, each with its rules and a Secret like passwordSecret:
#   shop: {rules: "~shop:* +@read +@write +@connection -function -@dangerous", passwordSecret: shop-password}
users: {}

tls:
  # The name of a Secret with tls.crt, tls.key and ca.crt. All ports but the metrics' then need TLS.
  # Whether it is set is fixed.
  secret: ""
  # Clients need a certificate from that authority.
  authClients: false

# A share of the memory limit, a size such as 600mb, or 0 for none.
maxmemory: 75%
# A size such as 5gb for cold values on the data volume, or 0 for none: see docs/cold.md. Add it to storage.size.
maxdisk: 0
# Further directives for the servers.
config: ""

# The replicas that must have a write before its reply: see docs/group.md. `group` has at least 1.
# With 1, a failover loses no acknowledged write, and each primary needs two replicas. Fixed.
minSyncReplicas: 0

group:
  servers: 3
  # Keeps no AOF, evicts keys when full, and restarts by itself after it has lost its majority. Fixed.
  cache: false

sentinel:
  # The name that clients ask the three sentinels for. Fixed.
  primaryName: mymaster
  servers: 3
  resources:
    requests: {cpu: 10m, memory: 64Mi}
    limits: {cpu: 500m, memory: 128Mi}

cluster:
  primaries: 3
  replicasEach: 1
  # For the Jobs that create, grow and shrink the cluster.
  jobResources:
    requests: {cpu: 10m, memory: 64Mi}
    limits: {cpu: 500m, memory: 128Mi}

backup:
  # Such as s3://bucket/prefix. Give the credentials with `envFrom` or the service account.
  url: ""
  # hourly, daily, weekly, or a number of seconds.
  schedule: daily

restore:
  # A backup, or a prefix with backups, from which a new installation starts.
  url: ""
  # A new name for each restore, such as the date. Under one name, a restore happens only once.
  id: ""

storage:
  size: 8Gi
  className: ""

# For each server. It uses as many event loops as its CPU limit allows.
resources:
  requests: {cpu: 100m, memory: 1Gi}
  limits: {memory: 1Gi}

# The time in which a pod waits for a quorum without it or hands over, and saves.
terminationGracePeriodSeconds: 120

# The pause in an upgrade after each pod. In a cluster with TLS, clients reach the pods by name, so set it to the
# time for which they cache DNS.
minReadySeconds: 0

# The copies of the data never share a host, nor do the sentinels. In a cluster with minSyncReplicas no two
# servers do, which needs 9 hosts. With false, the loss of one host can stop the service.
separateHosts: true
nodeSelector: {}
tolerations: []
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""

service:
  type: ClusterIP
  annotations: {}

networkPolicy:
  # A cluster without TLS needs true or false here, because any pod that reaches its bus can join it.
  enabled: null
  # The peers that may connect as clients. Default: all pods of the namespace.
  clients:
    - podSelector: {}
  # The peers that may read the metrics. Default: all pods.
  monitoring:
    - namespaceSelector: {}

# These two need the Prometheus operator. They create a PodMonitor, and a PrometheusRule with Ochre's alerts.
podMonitor: false
alertRules: false

# The pods need no rights in Kubernetes, and get no token for it. An account can give them a cloud's role.
serviceAccount:
  create: false
  name: ""
  annotations: {}

commonLabels: {}
podLabels: {}
podAnnotations: {}
podSecurityContext: {fsGroup: 999, fsGroupChangePolicy: OnRootMismatch}

# For the servers' containers.
env: []
envFrom: []
volumes: []
volumeMounts: []

# Fixed.
clusterDomain: cluster.local
