{{- if and (eq .Values.mode "cluster") .Release.IsInstall }}
# This is no hook: with --wait, a hook would run only after the pods are ready, which needs the cluster.
apiVersion: batch/v1
kind: Job
metadata: {name: {{ .Release.Name }}-create}
spec:
  backoffLimit: 20
  template:
    spec:
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      containers:
        - {{ include "ochre.container" . | indent 10 | trim }}
          args:
            - ochre-cli
            - --cluster
            - create
            {{- range until (int (include "ochre.servers" .)) }}
            - {{ $.Release.Name }}-{{ . }}.{{ include "ochre.domain" (list $ $.Release.Name) }}:6379
            {{- end }}
            - --cluster-replicas
            - {{ include "ochre.replicasEach" . | quote }}
            - --cluster-yes
{{- end }}
