{{- if .Values.networkPolicy.enabled }}
{{- if and .Values.join (not .Values.networkPolicy.peers) }}
{{- fail "join needs networkPolicy.peers: the network policy would block the servers of the other regions" }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "mortise.metadata" (dict "root" .) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "mortise.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7424}]
    - ports: [{port: 7420}, {port: 7421}]
      {{- with .Values.networkPolicy.clients }}
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: mortise, app.kubernetes.io/instance: {{ $.Release.Name | quote }}}
        {{- concat . $.Values.networkPolicy.peers | toYaml | nindent 8 }}
      {{- end }}
    - ports: [{port: 7422}, {port: 7423}, {port: 7423, protocol: UDP}]
      from:
        - podSelector: {{- include "mortise.servers" . | nindent 12 }}
        {{- with .Values.networkPolicy.peers }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
