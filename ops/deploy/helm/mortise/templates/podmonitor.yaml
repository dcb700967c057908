{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "mortise.fullname" . }}
  labels: {{- merge (include "mortise.labels" . | fromYaml) .Values.podMonitor.labels | toYaml | nindent 4 }}
spec:
  # A job name with "mortise" lets the alert rules recognize a pod that has never been scraped.
  jobLabel: app.kubernetes.io/name
  selector: {{- include "mortise.servers" . | nindent 4 }}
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
