{{/* The prefix of all names. It is short because three of a node's addresses must fit in its gossip metadata. */}}
{{- define "mortise.fullname" -}}
{{- $name := ternary .Release.Name (printf "%s-mortise" .Release.Name) (contains "mortise" .Release.Name) -}}
{{- default $name .Values.fullnameOverride | trunc 40 | trimSuffix "-" -}}
{{- end -}}

{{/* The DNS name of the headless service. Each pod has a name below it. */}}
{{- define "mortise.peers" -}}
{{ include "mortise.fullname" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "mortise.tlsSecret" -}}
{{ default (printf "%s-tls" (include "mortise.fullname" .)) .Values.tls.secret }}
{{- end -}}

{{- define "mortise.labels" -}}
app.kubernetes.io/name: mortise
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* Selects the nodes, but not the pod of the init job. */}}
{{- define "mortise.selector" -}}
app.kubernetes.io/name: mortise
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: node
{{- end -}}

{{/* The fields that the pods of the nodes and of the init job share. */}}
{{- define "mortise.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}
{{ dict $key . | toYaml }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "mortise.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{/* The chart's server settings. They do not depend on the number of pods, so scaling restarts none. */}}
{{- define "mortise.defaultConfig" -}}
data_dir: /var/lib/mortise/data
cluster_key_file: /etc/mortise/key/cluster.key
listen: 0.0.0.0:7422
gossip:
  listen: 0.0.0.0:7423
  join: ["{{ include "mortise.peers" . }}:7423"]
gateway:
  grpc: 0.0.0.0:7420
  http: 0.0.0.0:7421
metrics_listen: 0.0.0.0:7424
http_hosts: ["{{ include "mortise.fullname" . }}.{{ .Release.Namespace }}.svc"]
{{- if .Values.tls.enabled }}
tls:
  cert_file: /etc/mortise/tls/tls.crt
  key_file: /etc/mortise/tls/tls.key
  ca_file: /etc/mortise/tls/ca.crt
{{- else }}
insecure: true
{{- end }}
{{- end -}}

{{- define "mortise.config" -}}
{{- $config := mergeOverwrite (include "mortise.defaultConfig" . | fromYaml) (deepCopy .Values.config) -}}
{{- /* Without TLS the init job has no credential. */ -}}
{{- if not .Values.tls.enabled }}{{ $config = omit $config "auth" }}{{ end -}}
{{- toYaml $config -}}
{{- end -}}
