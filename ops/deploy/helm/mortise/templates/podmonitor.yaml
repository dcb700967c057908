{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "mortise.fullname" . }}
  labels: {{- merge (include "mortise.labels" . | fromYaml) .Values.podMonitor.labels | toYaml | nindent 4 }}
spec:
  # The alert rules select jobs whose name contains "mortise".
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "mortise.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      {{- if .Values.tls.enabled }}
      scheme: https
      tlsConfig:
        serverName: {{ include "mortise.fullname" . }}.{{ .Release.Namespace }}.svc
        ca:
          secret: {name: {{ include "mortise.tlsSecret" . }}, key: ca.crt}
      {{- end }}
{{- end }}
