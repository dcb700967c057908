{{- include "mortise.fillValues" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "mortise.fullname" . }}
  labels: {{- include "mortise.labels" . | nindent 4 }}
data:
  mortise.yaml: |
    {{- include "mortise.config" . | nindent 4 }}
  gateway.yaml: |
    {{- include "mortise.gatewayConfig" . | nindent 4 }}
