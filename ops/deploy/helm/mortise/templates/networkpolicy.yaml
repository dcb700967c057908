{{- if .Values.networkPolicy.enabled }}
{{- if and .Values.join (not .Values.networkPolicy.peers) }}
{{- fail "join needs networkPolicy.peers: the network policy would block the servers of the other regions" }}
{{- end }}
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
        - podSelector: {{- include "mortise.servers" . | nindent 12 }}
        {{- with .Values.networkPolicy.peers }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
