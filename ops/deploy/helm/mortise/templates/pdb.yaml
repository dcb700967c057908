{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "mortise.metadata" (dict "root" .) | nindent 2 }}
spec:
  # A shard with three replicas tolerates one missing node, whatever the size of the cluster.
  maxUnavailable: 1
  selector: {{- include "mortise.nodesAndGuard" . | nindent 4 }}
{{- end }}
