{{- include "mortise.fillValues" . -}}
{{- if .Values.gateways.replicas }}
{{- $name := printf "%s-gateway" (include "mortise.fullname" .) }}
{{- $gateway := dict "root" . "component" "gateway" "resources" .Values.gateways.resources }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{- include "mortise.labels" . | nindent 4 }}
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
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "mortise.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "mortise.componentSelector" $gateway | nindent 6 }}
{{- end }}
