# Alert rules for Prometheus. The server evaluates the findings itself, so these alerts, the console and
# `ochre-cli --doctor` agree. A level of 1 is worth a look, and a level of 2 needs action.
groups:
  - name: ochre
    rules:
      - alert: OchreDown
        expr: up == 0 and on (job, instance) max_over_time(redis_up[1d])
        for: 1m
        labels: {severity: critical}
        annotations: {summary: '{{ $labels.instance }} does not answer'}
      - alert: OchreRestarted
        expr: resets(redis_uptime_in_seconds[10m]) > 0
        labels: {severity: warning}
        annotations: {summary: '{{ $labels.instance }} has restarted'}
      - alert: OchreMassDeletion
        expr: ochre_finding_level{rule="mass-deletion"} > 0
        for: 0m
        labels: {severity: &severity '{{ if ge $value 2.0 }}critical{{ else }}warning{{ end }}'}
        annotations:
          summary: '{{ $labels.instance }} has lost many keys to one deletion'
          description: &next 'ochre-cli --doctor gives the details.'
      - alert: OchreRefused
        expr: ochre_finding_level{rule="refused"} > 0
        for: 0m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} refuses commands'
          description: *next
      - alert: OchreDelayed
        expr: ochre_finding_level{rule="delayed"} > 0
        for: 0m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} holds commands back'
          description: *next
      - alert: OchreFailedNode
        expr: ochre_finding_level{rule="failed-node"} > 0
        for: 0m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} is in a cluster with a failed node'
          description: *next
      - alert: OchreSharedHost
        expr: ochre_finding_level{rule="shared-host"} > 0
        for: 10m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} is in a cluster with a whole shard on one host'
          description: *next
      - alert: OchrePersistence
        expr: ochre_finding_level{rule="persistence"} > 0
        for: 0m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} cannot write its data to disk'
          description: *next
      - alert: OchreIgnoredSnapshot
        expr: ochre_finding_level{rule="ignored-snapshot"} > 0
        for: 0m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} has loaded its AOF instead of a restored snapshot'
          description: *next
      - alert: OchreBackup
        expr: ochre_finding_level{rule="backup"} > 0
        for: 5m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} has a backup that failed or is late'
          description: *next
      - alert: OchreCluster
        expr: ochre_finding_level{rule="cluster"} > 0
        for: 0m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} is in a cluster that is down or cannot fail over'
          description: *next
      - alert: OchreGroup
        expr: ochre_finding_level{rule="group"} > 0
        for: 10s
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} is in no working group, misses a node of it, or has a leftover sentinel'
          description: *next
      - alert: OchreGroupDrift
        expr: ochre_finding_level{rule="group-drift"} > 0
        for: 5m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} has other users or directives than a node of its group'
          description: *next
      - alert: OchreGroupRestarted
        expr: ochre_finding_level{rule="group-restarted"} > 0
        for: 0m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} is in a group that was founded again, and may have lost writes'
          description: *next
      - alert: OchreGroupFiles
        expr: ochre_finding_level{rule="group-files"} > 0
        for: 15m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} overrides appendonly or appendfsync in a group'
          description: *next
      - alert: OchreGroupAutomatic
        expr: ochre_finding_level{rule="group-automatic"} > 0
        for: 15m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} has group-restart automatic, which may lose writes'
          description: *next
      - alert: OchreMajority
        expr: ochre_finding_level{rule="majority"} > 0
        for: 0m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} has a synchronous group that is stopped or at risk'
          description: *next
      - alert: OchreVolatile
        expr: ochre_finding_level{rule="volatile"} > 0
        for: 0m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} has a synchronous group that crashes would stop for good'
          description: *next
      - alert: OchrePrimaryPort
        expr: ochre_finding_level{rule="primary-port"} > 0
        for: 0m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} has a primary-port that leads to no primary, or that a sentinel monitors'
          description: *next
      - alert: OchreReplication
        expr: ochre_finding_level{rule="replication"} > 0
        for: 0m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} has a replication link that is down, behind or diverged'
          description: *next
      - alert: OchreResync
        expr: ochre_finding_level{rule="resync"} > 0
        for: 0m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} has replicas that synchronize again and again'
          description: *next
      - alert: OchreSetAside
        expr: ochre_finding_level{rule="set-aside"} > 0
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} may have lost writes in a restart or a failover'
          description: *next
      - alert: OchreNoReplica
        expr: ochre_finding_level{rule="no-replica"} > 0
        for: 5m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} has no replica'
          description: *next
      - alert: OchreMemory
        expr: ochre_finding_level{rule="memory"} > 0
        for: 5m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} is running out of memory'
          description: *next
      - alert: OchreNoMaxmemory
        expr: ochre_finding_level{rule="no-maxmemory"} > 0
        for: 15m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} has a container limit, but no maxmemory'
          description: *next
      - alert: OchreOverhead
        expr: ochre_finding_level{rule="overhead"} > 0
        for: 1m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} holds much memory that eviction cannot free'
          description: *next
      - alert: OchreColdFile
        expr: ochre_finding_level{rule="cold-file"} > 0
        for: 1m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} has a file of cold values that fails or is almost full, or no room to save them'
          description: *next
      - alert: OchreColdLoad
        expr: ochre_finding_level{rule="cold-load"} > 0
        for: 15m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} reads its cold values slowly or under locks, wears its disk, or has save points on a large store'
          description: *next
      - alert: OchreFragmentation
        expr: ochre_finding_level{rule="fragmentation"} > 0
        for: 15m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} holds far more memory than it uses'
          description: *next
      - alert: OchreEvictions
        expr: ochre_finding_level{rule="evictions"} > 0
        for: 5m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} has begun to evict keys'
          description: *next
      - alert: OchreLatency
        expr: ochre_finding_level{rule="latency"} > 0
        for: 0m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} had ten times its usual latency'
          description: *next
      - alert: OchreSlowCommand
        expr: ochre_finding_level{rule="slow-command"} > 0
        for: 0m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} ran a slow command'
          description: *next
      - alert: OchreHitRatio
        expr: ochre_finding_level{rule="hit-ratio"} > 0
        for: 5m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} has a hit ratio that has fallen'
          description: *next
      - alert: OchreClients
        expr: ochre_finding_level{rule="clients"} > 0
        for: 1m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} is close to maxclients'
          description: *next
      - alert: OchreOutputBuffer
        expr: ochre_finding_level{rule="output-buffer"} > 0
        for: 1m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} has a client that does not read its replies'
          description: *next
      - alert: OchreCutOff
        expr: ochre_finding_level{rule="cut-off"} > 0
        for: 0m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} has disconnected a client at a limit'
          description: *next
      - alert: OchreCertificate
        expr: ochre_finding_level{rule="certificate"} > 0
        for: 1h
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} has a certificate that expires soon'
          description: *next
      - alert: OchrePasswordFile
        expr: ochre_finding_level{rule="password-file"} > 0
        for: 1m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} cannot read a password file'
          description: *next
      - alert: OchreSentinelLogin
        expr: ochre_finding_level{rule="sentinel-login"} > 0
        for: 1m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} is a sentinel that cannot log in'
          description: *next
      - alert: OchreOverload
        expr: ochre_finding_level{rule="overload"} > 0
        for: 5m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} has no idle time'
          description: *next
      - alert: OchreUnevenLoops
        expr: ochre_finding_level{rule="uneven-loops"} > 0
        for: 15m
        labels: {severity: *severity}
        annotations:
          summary: '{{ $labels.instance }} has one event loop that does most of the work'
          description: *next
