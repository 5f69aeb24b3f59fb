{{- $name := .Release.Name }}
{{- $primary := printf "%s-0.%s" $name (include "ochre.domain" (list . $name)) }}
apiVersion: v1
kind: ConfigMap
metadata: {name: {{ $name }}}
data:
  ochre.conf: |
    {{- if eq .Values.mode "cluster" }}
    cluster-enabled yes
    cluster-preferred-endpoint-type hostname
    # A primary hands its slots to a replica before it stops.
    shutdown-on-sigterm failover
    {{- end }}
    {{- if ne .Values.mode "single" }}
    min-sync-replicas {{ .Values.minSyncReplicas }}
    {{- else if .Values.minSyncReplicas }}
    {{- fail "minSyncReplicas needs the mode sentinel or cluster" }}
    {{- end }}
    {{- if .Values.minSyncReplicas }}
    # A server that crashes then stays a member of its group.
    appendonly yes
    appendfsync always
    {{- end }}
    {{- .Values.config | nindent 4 }}
  {{- if eq .Values.mode "sentinel" }}
  # Each pod copies its file at its first start. From then on, its volume has its role.
  {{- range until (int (include "ochre.servers" .)) }}
  {{ $name }}-{{ . }}.conf: {{ if . }}replicaof {{ $primary }} 6379{{ else }}"# The first primary."{{ end }}
  {{- end }}
  {{- range until 3 }}
  {{ $name }}-sentinel-{{ . }}.conf: |
    sentinel resolve-hostnames yes
    sentinel announce-hostnames yes
    sentinel announce-ip {{ $name }}-sentinel-{{ . }}.{{ include "ochre.domain" (list $ (print $name "-sentinel")) }}
    sentinel monitor {{ $.Values.sentinel.primaryName }} {{ $primary }} 6379 2
    sentinel down-after-milliseconds {{ $.Values.sentinel.primaryName }} 5000
    sentinel failover-timeout {{ $.Values.sentinel.primaryName }} 30000
  {{- end }}
  {{- end }}
