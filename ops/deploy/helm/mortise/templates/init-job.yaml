{{- define "mortise.initPod" -}}
metadata:
  labels: {{- include "mortise.podLabels" (dict "root" . "component" "init") | nindent 4 }}
  annotations: {{- toYaml .Values.podAnnotations | nindent 4 }}
spec:
  {{- include "mortise.pod" . | nindent 2 }}
  serviceAccountName: {{ include "mortise.initAccount" . }}
  automountServiceAccountToken: true
  restartPolicy: OnFailure
  containers:
    - name: init
      {{- include "mortise.container" . | nindent 6 }}
      args:
        - server
        - init
        - --yes
        - --wait=10m
        - --name={{ trimSuffix (printf "-%s" .Values.region) .Release.Name }}
        # Always the same node, which stores the progress of an interrupted init.
        - --endpoints={{ include "mortise.fullname" . }}-0.{{ include "mortise.peers" . }}:7420
        # All nodes, so that some empty ones cannot form a second cluster.
        - --nodes={{ default .Values.replicas .Values.init.nodes }}
        {{- if .Values.tls.enabled }}
        - --ca-file=/etc/mortise/trust/ca.crt
        - --cert-file=/etc/mortise/admin/tls.crt
        - --key-file=/etc/mortise/admin/tls.key
        {{- end }}
        - --kubernetes-marker={{ include "mortise.fullname" . }}-initialized
        - --longest-ttl={{ int .Values.init.longestTTLSeconds }}s
        {{- range .Values.init.args }}
        - {{ . | quote }}
        {{- end }}
      resources: {{- toYaml .Values.jobs.resources | nindent 8 }}
  {{- if .Values.tls.enabled }}
      volumeMounts:
        - {name: admin, mountPath: /etc/mortise/admin, readOnly: true}
        - {name: trust, mountPath: /etc/mortise/trust, readOnly: true}
  volumes:
    - {{- include "mortise.trustVolume" . | nindent 6 }}
    - name: admin
      secret:
        secretName: {{ default (printf "%s-admin" (include "mortise.fullname" .)) .Values.tls.adminSecret }}
        defaultMode: 288 # 0440
        # Only the creation of a cluster needs the secret.
        optional: true
  {{- end }}
{{- end -}}

{{- if .Values.init.enabled }}
{{- if and .Values.join (le (int .Values.init.nodes) (int .Values.replicas)) }}
{{- fail "with join, set init.nodes to the number of nodes in all regions, or init.enabled=false: this region could otherwise form a cluster of its own" }}
{{- end }}
{{- $pod := include "mortise.override" (dict "section" .Values.jobs "pod" (include "mortise.initPod" .)) }}
{{- /* A job's pod template is immutable, so each template needs its own name. */}}
{{- $suffix := printf "init-%s" (sha256sum $pod | trunc 8) }}
# This is not a post-install hook: `helm install --wait` would wait for ready pods before it ran the hook.
apiVersion: batch/v1
kind: Job
metadata: {{- include "mortise.metadata" (dict "root" . "suffix" $suffix) | nindent 2 }}
spec:
  # Applying the same manifest does not restart a failed job, so this one never gives up. It has no TTL either, because
  # a GitOps tool would create it again each time.
  backoffLimit: 2147483647
  template: {{- $pod | nindent 4 }}
{{- end }}
