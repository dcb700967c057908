{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "mortise.fullname" . }}
  labels: {{- include "mortise.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "mortise.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7420}, {port: 7421}, {port: 7424}]
    - ports: [{port: 7422}, {port: 7423}, {port: 7423, protocol: UDP}]
      from:
        - podSelector:
            matchLabels: {{- include "mortise.selector" . | nindent 14 }}
{{- end }}
