{{- $name := .Release.Name }}
{{- $host := printf "$(POD).%s" (include "ochre.domain" (list . $name)) }}
{{- $set := dict "root" . "name" $name "count" (include "ochre.servers" .) "port" 6379 }}
{{- $config := print .Values.config (.Values.minSyncReplicas | default "") }}
{{- $set = merge $set (dict "size" .Values.storage.size "resources" .Values.resources "config" $config) }}
{{- $args := list "/etc/ochre/ochre.conf" }}
{{- if eq .Values.mode "sentinel" }}
{{- $args = list "/data/ochre.conf" "--include" "/etc/ochre/ochre.conf" "--replica-announce-ip" $host }}
{{- /* Without -t, the hook can wait minutes for a sentinel whose pod has just gone. */}}
{{- $_ := set $set "preStop" (list "ochre-cli" "-t" "2" "--hand-over" (printf "%s-sentinel:26379" $name)) }}
{{- else if eq .Values.mode "cluster" }}
{{- $args = concat $args (list "--cluster-announce-hostname" $host) }}
{{- end }}
{{ include "ochre.set" (set $set "args" (concat $args (list "--masterauth" "$(OCHRECLI_AUTH)"))) }}
