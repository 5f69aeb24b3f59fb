{{- $v := .Values }}
{{- $name := .Release.Name }}
{{- $sync := include "ochre.syncReplicas" . | int }}
{{- $copies := include "ochre.copies" . | int }}

{{- /* Volumes outlive their release, and a claim has the labels of its StatefulSet's selector. The names of a cluster's claims also have the shard. */}}
{{- range list (print "data-" $name "-0") (print "data-" $name "-0-0") }}
  {{- $labels := dig "metadata" "labels" dict (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace .) }}
  {{- if eq (get $labels "app.kubernetes.io/instance") $name }}
    {{- $mode := get $labels "ochre/mode" }}
    {{- if not $mode }}
      {{- fail (printf "The volume %s is from an earlier chart, which this one cannot upgrade. Install a release with another name, and move the data: see \"From the earlier chart\" in docs/kubernetes.md." .) }}
    {{- else if ne (eq $mode "cluster") (eq $v.mode "cluster") }}
      {{- fail (printf "The volume %s is from the mode %s, so the mode %s would start empty beside it. Keep the mode, choose another name for the release, or delete the old volumes." . $mode $v.mode) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- /* Values that cannot work. */}}
{{- $_ := required "Set passwordSecret to a Secret with the key password." $v.passwordSecret }}
{{- if eq $v.mode "single" }}
  {{- if $sync }}{{ fail "minSyncReplicas needs replicas. Choose the mode group." }}{{ end }}
{{- else }}
  {{- $_ = required "Set nodeSecret to a second Secret with the key password. The nodes log in at each other with it." $v.nodeSecret }}
  {{- if eq $v.nodeSecret $v.passwordSecret }}{{ fail "nodeSecret and passwordSecret must be two Secrets." }}{{ end }}
{{- end }}
{{- if lt $copies (add1 (mul 2 $sync)) }}
  {{- fail (printf "Too few pods for a quorum: minSyncReplicas %d needs %d copies of the data, not %d." $sync (add1 (mul 2 $sync)) $copies) }}
{{- end }}
{{- if and (eq $v.mode "cluster") (not $v.tls.secret) (not (kindIs "bool" $v.networkPolicy.enabled)) }}
  {{- fail "The bus of a cluster has no password, so any pod could join it. Set tls.secret, or networkPolicy.enabled: true. If your network is protected otherwise, set networkPolicy.enabled: false." }}
{{- end }}
{{- if and $v.group.cache (ne $v.mode "group") }}{{ fail "group.cache needs the mode group." }}{{ end }}
{{- if and (hasSuffix "%" (toString $v.maxmemory)) (not (dig "limits" "memory" "" ($v.resources | default dict))) }}
  {{- fail "maxmemory is a share of resources.limits.memory. Set that limit, or give maxmemory as a size." }}
{{- end }}
{{- if and (ne (toString $v.maxdisk) "0") (eq (toString $v.maxmemory) "0") }}
  {{- fail "maxdisk needs a maxmemory above 0, which says how much stays in memory." }}
{{- end }}
{{- if $v.restore.url }}
  {{- if not $v.restore.id }}{{ fail "Set restore.id to a new name, such as the date. Under one name, a restore happens only once." }}{{ end }}
  {{- if or (eq $v.mode "cluster") (and (eq $v.mode "sentinel") $sync) }}
    {{- fail "restore.url works neither in a cluster, nor under Sentinel with minSyncReplicas. See docs/backups.md." }}
  {{- end }}
{{- end }}

{{- /* Changes that would stop the service or lose writes. Only Helm can look the present objects up. */}}
{{- $fixed := dict "mode" $v.mode "minSyncReplicas" (toString $sync) "group.cache" (toString $v.group.cache) }}
{{- if ne $v.mode "single" }}
  {{- $_ = set $fixed "nodeSecret" $v.nodeSecret }}
  {{- $_ = set $fixed "clusterDomain" $v.clusterDomain }}
  {{- $_ = set $fixed "tls" (empty $v.tls.secret | ternary "off" "on") }}
{{- end }}
{{- if eq $v.mode "sentinel" }}{{ $_ = set $fixed "sentinel.primaryName" $v.sentinel.primaryName }}{{ end }}
{{- $before := (lookup "v1" "ConfigMap" .Release.Namespace (print $name "-fixed")).data | default dict }}
{{- range prepend (keys $before) "mode" }}
  {{- if and (hasKey $before .) (ne (get $before .) (get $fixed .)) }}
    {{- fail (printf "%s cannot be changed from %s to %s. Install a second release, and move the data." . (get $before .) (get $fixed .)) }}
  {{- end }}
{{- end }}

{{- with (lookup "apps/v1" "StatefulSet" .Release.Namespace (include "ochre.sets" . | splitList " " | first)).spec }}
  {{- $size := (first .volumeClaimTemplates).spec.resources.requests.storage }}
  {{- if ne $size $v.storage.size }}
    {{- fail (printf "Kubernetes cannot change storage.size from %s. docs/kubernetes.md has the steps to enlarge a volume." $size) }}
  {{- end }}
  {{- /* Growth is limited too, because a rollback is not checked. */}}
  {{- if and (eq $v.mode "sentinel") $sync (gt (max (sub .replicas $copies) (sub $copies .replicas)) 1) }}
    {{- fail "With minSyncReplicas, change sentinel.servers by one at a time. The loss of two members would stop the group." }}
  {{- end }}
{{- end }}
# The values that cannot be changed. Argo CD applies this object first, and stops if Kubernetes refuses its change.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-fixed
  labels: {{ include "ochre.labels" . }}
  annotations: {argocd.argoproj.io/sync-wave: "-1"}
immutable: true
data: {{ toJson $fixed }}
