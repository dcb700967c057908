apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "mortise.fullname" . }}
  labels: {{- include "mortise.labels" . | nindent 4 }}
spec:
  # A shard with three replicas tolerates one missing node, whatever the size of the cluster.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "mortise.selector" . | nindent 6 }}
