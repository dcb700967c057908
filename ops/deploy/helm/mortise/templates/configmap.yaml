apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "mortise.fullname" . }}
  labels: {{- include "mortise.labels" . | nindent 4 }}
data:
  mortise.yaml: |
    {{- include "mortise.config" . | nindent 4 }}
