{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{- include "mortise.metadata" (dict "root" . "labels" .Values.podMonitor.labels) | nindent 2 }}
spec:
  jobLabel: app.kubernetes.io/name
  selector: {{- include "mortise.servers" . | nindent 4 }}
  podMetricsEndpoints:
    - port: metrics
      {{- with .Values.podMonitor.endpoint }}{{ toYaml . | nindent 6 }}{{ end }}
      {{- if .Values.tls.enabled }}
      scheme: https
      tlsConfig:
        serverName: {{ include "mortise.fullname" . }}.{{ .Release.Namespace }}.svc
        ca:
          {{ untitle .Values.tls.trustBundle.kind }}:
            name: {{ include "mortise.trustBundleName" . }}
            key: {{ .Values.tls.trustBundle.key | quote }}
      {{- end }}
{{- end }}
