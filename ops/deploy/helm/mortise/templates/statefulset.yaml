{{- include "mortise.fillValues" . -}}
{{- if eq (int .Values.replicas) 2 }}
{{- fail "replicas must be 1, or at least 3: two nodes lose quorum if either fails" }}
{{- end }}
{{- if and .Values.join (not .Values.region) }}
{{- fail "join needs region: each release of a cluster is one region" }}
{{- end }}
{{- $name := include "mortise.fullname" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "mortise.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.replicas }}
  # No pod is ready without a quorum, so they must start together. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # A restarted node is ready once it knows its leaders. This gives its replicas time to catch up.
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "mortise.selector" . | nindent 6 }}
  template:
    {{- include "mortise.server" (dict "root" . "component" "node" "resources" .Values.resources) | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.persistence.size }}}
