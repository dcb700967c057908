apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "mortise.fullname" . }}
  labels: {{- include "mortise.labels" . | nindent 4 }}
spec:
  # A shard with three replicas tolerates one missing node, whatever the size of the cluster.
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: mortise
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [node, guard]}
