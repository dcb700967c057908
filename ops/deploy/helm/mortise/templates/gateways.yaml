{{- if eq (int .Values.gateways.replicas) 1 }}
{{- fail "gateways.replicas must be 0, or at least 2: all clients lose their locks if the only gateway fails" }}
{{- end }}
{{- if .Values.gateways.replicas }}
{{- $gateway := dict "root" . "component" "gateway" }}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "mortise.metadata" (dict "root" . "suffix" "gateway") | nindent 2 }}
spec:
  replicas: {{ .Values.gateways.replicas }}
  # The clients of a stopping gateway need a ready one to renew their leases.
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "mortise.componentSelector" $gateway | nindent 6 }}
  template:
    {{- include "mortise.server" $gateway | nindent 4 }}
{{- if .Values.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "mortise.metadata" (dict "root" . "suffix" "gateway") | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "mortise.componentSelector" $gateway | nindent 6 }}
{{- end }}
{{- end }}
