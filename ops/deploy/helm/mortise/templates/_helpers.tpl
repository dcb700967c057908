{{/*
The prefix of all names. It is short because three of a node's addresses must fit in its gossip metadata. It depends
on no value, because a renamed StatefulSet would replace the nodes with empty ones.
*/}}
{{- define "mortise.fullname" -}}
{{- $name := ternary .Release.Name (printf "mortise-%s" .Release.Name) (contains "mortise" .Release.Name) -}}
{{- if gt (len $name) 40 }}{{ fail (printf "choose a shorter release name: %s exceeds 40 characters" $name) }}{{ end -}}
{{- $name -}}
{{- end -}}

{{/* The DNS name of the nodes' service. Each pod has a name below it. */}}
{{- define "mortise.peers" -}}
{{ include "mortise.fullname" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "mortise.initAccount" -}}
{{ default (printf "%s-init" (include "mortise.fullname" .)) .Values.serviceAccountName }}
{{- end -}}

{{- define "mortise.trustBundleName" -}}
{{ default (printf "%s-trust" (include "mortise.fullname" .)) .Values.tls.trustBundle.name }}
{{- end -}}

{{/* A volume with the trusted CAs in the file ca.crt. */}}
{{- define "mortise.trustVolume" -}}
name: trust
projected:
  sources:
    - {{ untitle .Values.tls.trustBundle.kind }}:
        name: {{ include "mortise.trustBundleName" . }}
        items: [{key: {{ .Values.tls.trustBundle.key | quote }}, path: ca.crt}]
{{- end -}}

{{/*
Argo CD applies the chart's objects after those of the default wave, 0. That wave has the configuration check, together
with any secrets that the check needs from the same sync.
*/}}
{{- define "mortise.syncWave" -}}
argocd.argoproj.io/sync-wave: "1"
{{- end -}}

{{- define "mortise.labels" -}}
app.kubernetes.io/name: mortise
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* The metadata of an object. The argument has the keys root, and optionally suffix, labels and annotations. */}}
{{- define "mortise.metadata" -}}
name: {{ include "mortise.fullname" .root }}{{ with .suffix }}-{{ . }}{{ end }}
namespace: {{ .root.Release.Namespace | quote }}
{{- $labels := include "mortise.labels" .root | fromYaml }}
labels: {{- mergeOverwrite (dict) .root.Values.commonLabels (default (dict) .labels) $labels | toYaml | nindent 2 }}
{{- $wave := include "mortise.syncWave" .root | fromYaml }}
annotations: {{- mergeOverwrite (dict) .root.Values.commonAnnotations $wave (default (dict) .annotations) | toYaml | nindent 2 }}
{{- end -}}

{{/* Selects the nodes. */}}
{{- define "mortise.selector" -}}
{{ include "mortise.componentSelector" (dict "root" . "component" "node") }}
{{- end -}}

{{- define "mortise.componentSelector" -}}
app.kubernetes.io/name: mortise
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
app.kubernetes.io/component: {{ .component }}
{{- end -}}

{{/* A label selector for the nodes and all standalone gateways. */}}
{{- define "mortise.servers" -}}
matchLabels:
  app.kubernetes.io/name: mortise
  app.kubernetes.io/instance: {{ .Release.Name | quote }}
matchExpressions:
  - {key: app.kubernetes.io/component, operator: In, values: [node, gateway]}
{{- end -}}

{{/* The labels of a pod. The argument has the keys root and component. */}}
{{- define "mortise.podLabels" -}}
{{- $selector := include "mortise.componentSelector" . | fromYaml -}}
{{- mergeOverwrite (dict) .root.Values.commonLabels .root.Values.podLabels $selector | toYaml -}}
{{- end -}}

{{/* The fields that all pods share. */}}
{{- define "mortise.pod" -}}
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}
{{ dict $key . | toYaml }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "mortise.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag }}{{ with .Values.image.digest }}@{{ . }}{{ end }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext: {{- toYaml .Values.containerSecurityContext | nindent 2 }}
{{- end -}}

{{/* Applies the values podTemplate and container of a section to a pod template. The keys are section and pod. */}}
{{- define "mortise.override" -}}
{{- $pod := fromYaml .pod -}}
{{- $_ := mergeOverwrite (first $pod.spec.containers) (deepCopy .section.container) -}}
{{- mergeOverwrite $pod (deepCopy .section.podTemplate) | toYaml -}}
{{- end -}}

{{/* The chart's server settings. They do not depend on the number of pods, so scaling restarts none. */}}
{{- define "mortise.defaultConfig" -}}
data_dir: /var/lib/mortise/data
# No file of a pod outlives its volume. The marker records an earlier cluster instead.
lease_file: none
cluster_key_file: /etc/mortise/key/cluster.key
{{- with .Values.region }}
region: {{ . | quote }}
{{- end }}
listen: 0.0.0.0:7422
gossip:
  listen: 0.0.0.0:7423
  join: {{ prepend .Values.join (printf "%s:7423" (include "mortise.peers" .)) | uniq | toJson }}
gateway:
  grpc: 0.0.0.0:7420
  http: 0.0.0.0:7421
metrics_listen: 0.0.0.0:7424
http_hosts:
  - {{ include "mortise.fullname" . }}.{{ .Release.Namespace }}.svc
  - {{ include "mortise.fullname" . }}-headless.{{ .Release.Namespace }}.svc
{{- if .Values.tls.enabled }}
tls:
  cert_file: /etc/mortise/tls/tls.crt
  key_file: /etc/mortise/tls/tls.key
  ca_file: /etc/mortise/trust/ca.crt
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

{{/* The settings of the nodes, without those that a standalone gateway rejects. */}}
{{- define "mortise.gatewayConfig" -}}
{{- $config := omit (include "mortise.config" . | fromYaml) "data_dir" "listen" "advertise" "gossip" "zone" "lease_file" "memory_limit_mib" -}}
{{- $_ := set $config "gateway" (omit $config.gateway "enabled" "advertise" "http_advertise") -}}
{{- $own := dict "mode" "gateway" "gateway" (dict "seeds" (list (printf "%s:7422" (include "mortise.peers" .)))) -}}
{{- mergeOverwrite $config $own (deepCopy .Values.gateways.config) | toYaml -}}
{{- end -}}
