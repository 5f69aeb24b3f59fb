{{- if .Values.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {name: {{ .Release.Name }}}
spec:
  selector: {matchLabels: {app.kubernetes.io/part-of: {{ .Release.Name }}}}
  podMetricsEndpoints: [{port: metrics}]
{{- end }}
