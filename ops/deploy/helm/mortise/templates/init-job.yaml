{{- include "mortise.fillValues" . -}}
{{- define "mortise.initJob" -}}
backoffLimit: 6
template:
  metadata:
    labels:
      {{- include "mortise.labels" . | nindent 6 }}
      app.kubernetes.io/component: init
  spec:
    {{- include "mortise.pod" . | nindent 4 }}
    restartPolicy: Never
    containers:
      - name: init
        {{- include "mortise.container" . | nindent 8 }}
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
          - --ca-file=/etc/mortise/admin/ca.crt
          - --cert-file=/etc/mortise/admin/tls.crt
          - --key-file=/etc/mortise/admin/tls.key
          {{- end }}
          {{- $history := dict }}
          {{- range $name := list "installed" "uninstalled" }}
          {{- $found := lookup "v1" "ConfigMap" $.Release.Namespace (printf "%s-%s" (include "mortise.fullname" $) $name) }}
          {{- $_ := set $history $name (dig "metadata" "creationTimestamp" "" $found | toString) }}
          {{- end }}
          {{- if gt $history.uninstalled $history.installed }}
          # The old pods ran for up to their grace period after the uninstallation.
          - --stopped-at={{ $history.uninstalled }}
          - --longest-ttl={{ add .Values.init.longestTTLSeconds 30 }}s
          {{- else if or $history.installed .Values.init.reinstall }}
          - --longest-ttl={{ int .Values.init.longestTTLSeconds }}s
          {{- end }}
          {{- range .Values.init.args }}
          - {{ . | quote }}
          {{- end }}
        resources:
          requests: {cpu: 50m, memory: 64Mi}
          limits: {memory: 256Mi}
    {{- if .Values.tls.enabled }}
        volumeMounts:
          - {name: admin, mountPath: /etc/mortise/admin, readOnly: true}
    volumes:
      - name: admin
        secret:
          secretName: {{ default (printf "%s-admin" (include "mortise.fullname" .)) .Values.tls.adminSecret }}
          defaultMode: 288 # 0440
    {{- end }}
{{- end -}}

{{- if or (eq .Values.init.when "always") (and (eq .Values.init.when "install") .Release.IsInstall) }}
{{- if and .Values.join (le (int .Values.init.nodes) (int .Values.replicas)) }}
{{- fail "with join, set init.nodes to the number of nodes in all regions, or init.when=never: this region could otherwise form a cluster of its own" }}
{{- end }}
{{- $spec := include "mortise.initJob" . }}
# This is not a post-install hook: `helm install --wait` would wait for ready pods before it ran the hook.
apiVersion: batch/v1
kind: Job
metadata:
  # A job is immutable and runs once, so each one needs its own name.
  name: {{ include "mortise.fullname" . }}-init-{{ print .Release.Revision $spec | sha256sum | trunc 8 }}
  labels: {{- include "mortise.labels" . | nindent 4 }}
spec: {{- $spec | nindent 2 }}
{{- end }}
