{{- include "mortise.checkSecrets" . }}
{{- if eq (int .Values.replicas) 2 }}
{{- fail "replicas must be 1, or at least 3: two nodes lose quorum if either fails" }}
{{- end }}
{{- if and .Values.join (not .Values.region) }}
{{- fail "join needs region: each release of a cluster is one region" }}
{{- end }}
{{- $name := include "mortise.fullname" . }}
{{- if and .Values.region (not (hasSuffix (printf "-%s" .Values.region) $name)) }}
{{- fail (printf "the release's name must end in -%s, so that node names differ between regions; the region of a release cannot change" .Values.region) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "mortise.metadata" (dict "root" .) | nindent 2 }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.replicas }}
  # No pod is ready without a quorum, so they must start together. rollout-policy.yaml restrains the updates.
  podManagementPolicy: Parallel
  # A restarted node is ready once it knows its leaders. This gives its replicas time to catch up.
  minReadySeconds: 10
  updateStrategy: {{- toYaml .Values.updateStrategy | nindent 4 }}
  {{- with .Values.persistence.retentionPolicy }}
  persistentVolumeClaimRetentionPolicy: {{- toYaml . | nindent 4 }}
  {{- end }}
  selector:
    matchLabels: {{- include "mortise.selector" . | nindent 6 }}
  template:
    {{- include "mortise.server" (dict "root" . "component" "node") | nindent 4 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        {{- with .Values.persistence.labels }}
        labels: {{- toYaml . | nindent 10 }}
        {{- end }}
        # Claim templates are immutable, so Kubernetes itself rejects two changes that would stop the quorum: another
        # region, and scaling down to one node.
        annotations:
          mortise/region: {{ .Values.region | quote }}
          mortise/single-node: {{ eq (int .Values.replicas) 1 | quote }}
          {{- with .Values.persistence.annotations }}{{ toYaml . | nindent 10 }}{{ end }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.persistence.size }}}
