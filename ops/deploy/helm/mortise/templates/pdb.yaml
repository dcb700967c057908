{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "mortise.metadata" (dict "root" .) | nindent 2 }}
spec:
  # A shard with three replicas tolerates one missing node, whatever the size of the cluster.
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: mortise
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [node, guard]}
{{- end }}
