{{- if eq .Values.mode "sentinel" }}
{{- $args := list "ochre-sentinel" "/data/sentinel.conf" "--sentinel" "auth-pass" .Values.sentinel.primaryName "$(OCHRECLI_AUTH)" }}
{{ include "ochre.set" (dict "root" . "name" (print .Release.Name "-sentinel") "count" 3 "port" 26379 "size" "100Mi" "args" $args) }}
{{- end }}
