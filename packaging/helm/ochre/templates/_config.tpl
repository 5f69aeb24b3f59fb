{{/* The directives of servers and sentinels. Takes the context, the rules that replace those of all users, and the port. */}}
{{- define "ochre.commonConfig" -}}
{{- $v := (first .).Values -}}
metrics-port 9121
metrics-bind * -::*
requirepass-file /etc/ochre/password
{{- $files := list }}
{{- if ne $v.mode "single" }}
  {{- $files = list "ochre-node=/etc/ochre/node-password" }}
user ochre-node on ~* &* +@all
masteruser ochre-node
masterauth-file /etc/ochre/node-password
{{- end }}
{{- range $name, $user := $v.users }}
  {{- $files = append $files (print $name "=/etc/ochre/users/" $name) }}
user {{ $name }} on {{ index $ 1 | default $user.rules }}
{{- end }}
{{- with $files }}
user-password-files {{ join " " . | quote }}
{{- end }}
{{- if $v.tls.secret }}
port 0
tls-port {{ last . }}
tls-cert-file /etc/ochre/tls.crt
tls-key-file /etc/ochre/tls.key
tls-ca-cert-file /etc/ochre/ca.crt
tls-auth-clients {{ ternary "yes" "no" $v.tls.authClients }}
tls-auto-reload-interval 5
tls-replication yes
{{- else }}
port {{ last . }}
{{- end }}
{{- end }}

{{/* The file of a server. Takes the context, and the name of its StatefulSet. */}}
{{- define "ochre.serverConfig" -}}
{{- $root := first . -}}
{{- $v := $root.Values -}}
{{ include "ochre.commonConfig" (list $root "" (eq $v.mode "group" | ternary 6380 6379)) }}
maxmemory {{ include "ochre.plain" $v.maxmemory }}
{{- if ne (toString $v.maxdisk) "0" }}
maxdisk {{ include "ochre.plain" $v.maxdisk }}
{{- end }}
appendonly {{ and (eq $v.mode "group") $v.group.cache | ternary "no" "yes" }}
{{- with include "ochre.syncReplicas" $root | int }}
min-sync-replicas {{ . }}
appendfsync always
{{- end }}

{{- if eq $v.mode "group" }}
group-peers {{ include "ochre.addresses" (list $root $root.Release.Name 6380 " ") }}
{{ if $v.tls.secret }}tls-{{ end }}primary-port 6379
shutdown-quorum-timeout {{ sub $v.terminationGracePeriodSeconds 30 }}
  {{- if $v.group.cache }}
group-restart automatic
maxmemory-policy allkeys-lru
  {{- end }}
{{- else if eq $v.mode "sentinel" }}
replica-chaining no
{{- else if eq $v.mode "cluster" }}
cluster-enabled yes
  {{- /* A client's DNS cache knows a restarted pod late. But only a name can be checked against a certificate. */}}
cluster-preferred-endpoint-type {{ if $v.tls.secret }}hostname{{ else }}ip{{ end }}
cluster-seeds {{ include "ochre.domain" $root }}:16379
cluster-allow-replica-migration no
cluster-rejoin yes
shutdown-on-sigterm failover
tls-cluster {{ if $v.tls.secret }}yes{{ else }}no{{ end }}
{{- end }}

{{- with $v.backup.url }}
backup-url {{ eq $v.mode "cluster" | ternary (print (trimSuffix "/" .) "/" (last $)) . | quote }}
backup-schedule {{ include "ochre.plain" $v.backup.schedule }}
{{- end }}
{{ $v.config }}
{{- end }}

{{/* The file of a sentinel. Its volume has the line `monitor`. The users may only find the servers. */}}
{{- define "ochre.sentinelConfig" -}}
{{- $rules := "&* +auth +hello +ping +quit +role +subscribe +psubscribe +unsubscribe +punsubscribe +client|setname +client|setinfo" -}}
{{- range splitList " " "get-master-addr-by-name master masters replicas slaves sentinels" }}{{ $rules = print $rules " +sentinel|" . }}{{ end -}}
{{ include "ochre.commonConfig" (list . $rules 26379) }}
sentinel resolve-hostnames yes
sentinel announce-hostnames yes
sentinel down-after-milliseconds {{ .Values.sentinel.primaryName }} 5000
sentinel failover-timeout {{ .Values.sentinel.primaryName }} 30000
{{ end }}

{{/* A text or a whole number. Helm would print a large number with an exponent. */}}
{{- define "ochre.plain" -}}
{{ if kindIs "string" . }}{{ . }}{{ else }}{{ int64 . }}{{ end }}
{{- end }}

{{/* The command line of ochre-cli as a node, as JSON. */}}
{{- define "ochre.cli" -}}
{{- $words := list "ochre-cli" "--user" "ochre-node" "--pass-file" "/etc/ochre/node-password" -}}
{{- if .Values.tls.secret -}}
  {{- $words = concat $words (splitList " " "--tls --cacert /etc/ochre/ca.crt --cert /etc/ochre/tls.crt --key /etc/ochre/tls.key") -}}
{{- end -}}
{{ toJson $words }}
{{- end }}
