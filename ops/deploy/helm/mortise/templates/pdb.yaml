{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "mortise.metadata" (dict "root" .) | nindent 2 }}
spec:
  # A shard with three replicas tolerates one missing node, whatever the size of the cluster.
  maxUnavailable: 1
  # Evicting a single broken pod can be its repair. A second unready pod must stay, because during a stalled upgrade it
  # could return with the broken template.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels: {{- include "mortise.selector" . | nindent 6 }}
{{- end }}
