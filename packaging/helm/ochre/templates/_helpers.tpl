{{/* The number of replicas of each primary in a cluster. */}}
{{- define "ochre.replicasEach" -}}
{{- max .Values.cluster.replicasEach (mul 2 .Values.minSyncReplicas) -}}
{{- end }}

{{/* The number of servers. */}}
{{- define "ochre.servers" -}}
{{- $cluster := mul .Values.cluster.primaries (add1 (include "ochre.replicasEach" .)) -}}
{{- $sentinel := max .Values.sentinel.servers (add1 (mul 2 .Values.minSyncReplicas)) -}}
{{- $counts := dict "single" 1 "sentinel" $sentinel "cluster" $cluster -}}
{{- get $counts .Values.mode | required "mode must be single, sentinel or cluster" -}}
{{- end }}

{{/* The end of the host name of each pod of a StatefulSet. Takes the context and the set's name. */}}
{{- define "ochre.domain" -}}
{{- $root := first . -}}
{{ last . }}.{{ $root.Release.Namespace }}.svc.{{ $root.Values.clusterDomain }}
{{- end }}

{{/* What all containers have in common. A container may continue the list `env`. */}}
{{- define "ochre.container" -}}
name: ochre
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
securityContext:
  runAsNonRoot: true
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
  seccompProfile: {type: RuntimeDefault}
env:
  - name: POD
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  - name: OCHRECLI_AUTH
    valueFrom:
      secretKeyRef:
        name: {{ required "Set passwordSecret to a Secret with the key password" .Values.passwordSecret }}
        key: password
  - {name: OCHRE_INITIAL_CONFIG, value: /etc/ochre/$(POD).conf}
{{- end }}

{{/* A StatefulSet and its Service. Takes root, name, count, port, args, and optionally preStop. */}}
{{- define "ochre.set" -}}
{{- $values := .root.Values -}}
apiVersion: v1
kind: Service
metadata: {name: {{ .name }}}
spec:
  clusterIP: None
  # A pod becomes ready only after it has reached the others by their names.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/instance: {{ .name }}}
  ports: [{name: redis, port: {{ .port }}}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: {{ .name }}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app.kubernetes.io/instance: {{ .name }}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: {{ .name }}}
spec:
  serviceName: {{ .name }}
  replicas: {{ .count }}
  podManagementPolicy: Parallel
  selector: {matchLabels: {app.kubernetes.io/instance: {{ .name }}}}
  template:
    metadata:
      labels: {app.kubernetes.io/instance: {{ .name }}, app.kubernetes.io/part-of: {{ .root.Release.Name }}}
      annotations: {checksum/config: {{ .config | default "" | sha256sum }}}
    spec:
      terminationGracePeriodSeconds: {{ $values.terminationGracePeriodSeconds }}
      automountServiceAccountToken: false
      securityContext: {fsGroup: 999, fsGroupChangePolicy: OnRootMismatch}
      {{- if and $values.minSyncReplicas $values.separateHosts }}
      # In a cluster, this also separates the shards: a failover needs a majority of the primaries.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app.kubernetes.io/instance: {{ .name }}}}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app.kubernetes.io/instance: {{ .name }}}}
      containers:
        - {{ include "ochre.container" .root | indent 10 | trim }}
          args: {{ concat .args (list "--requirepass" "$(OCHRECLI_AUTH)" "--metrics-port" "9121" "--metrics-bind" "* -::*") | toJson }}
          ports: [{name: redis, containerPort: {{ .port }}}, {name: metrics, containerPort: 9121}]
          livenessProbe: {httpGet: {path: /livez, port: metrics}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: metrics}, periodSeconds: 2, timeoutSeconds: 2}
          {{- with .preStop }}
          lifecycle: {preStop: {exec: {command: {{ toJson . }}}}}
          {{- end }}
          resources: {{ .resources | default dict | toJson }}
          volumeMounts: [{name: data, mountPath: /data}, {name: config, mountPath: /etc/ochre}]
      volumes: [{name: config, configMap: {name: {{ .root.Release.Name }}}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ .size }}}}
        {{- with $values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
{{- end }}
