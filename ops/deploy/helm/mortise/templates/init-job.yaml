{{- define "mortise.initPod" -}}
metadata:
  labels: {{- include "mortise.podLabels" (dict "root" . "component" "init") | nindent 4 }}
  annotations: {{- toYaml .Values.podAnnotations | nindent 4 }}
spec:
  {{- include "mortise.pod" . | nindent 2 }}
  restartPolicy: Never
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
        {{- $grace := dig "spec" "terminationGracePeriodSeconds" 30 .Values.podTemplate }}
        - --stopped-at={{ $history.uninstalled }}
        - --longest-ttl={{ add .Values.init.longestTTLSeconds $grace }}s
        {{- else if or $history.installed .Values.init.reinstall }}
        - --longest-ttl={{ int .Values.init.longestTTLSeconds }}s
        {{- end }}
        {{- range .Values.init.args }}
        - {{ . | quote }}
        {{- end }}
      resources: {{- toYaml .Values.jobs.resources | nindent 8 }}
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
{{- $pod := include "mortise.override" (dict "section" .Values.jobs "pod" (include "mortise.initPod" .)) }}
{{- /* A job is immutable and runs once, so each one needs its own name. */}}
{{- $suffix := printf "init-%s" (print .Release.Revision $pod | sha256sum | trunc 8) }}
# This is not a post-install hook: `helm install --wait` would wait for ready pods before it ran the hook.
apiVersion: batch/v1
kind: Job
metadata: {{- include "mortise.metadata" (dict "root" . "suffix" $suffix) | nindent 2 }}
spec:
  backoffLimit: 6
  template: {{- $pod | nindent 4 }}
{{- end }}
