{{/* Fails if an upgrade would remove a quorum of the nodes. `lookup` finds nothing under `helm template`. */}}
{{- define "mortise.checkUpgrade" -}}
{{- $selector := include "mortise.selector" . | fromYaml | toJson }}
{{- range $set := (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
  {{- if eq (toJson $set.spec.selector.matchLabels) $selector }}
    {{- if ne $set.metadata.name (include "mortise.fullname" $) }}
      {{- fail (printf "this upgrade would replace the nodes of %s with empty ones: region and fullnameOverride cannot change" $set.metadata.name) }}
    {{- end }}

    {{- $old := int $set.spec.replicas }}
    {{- $new := int $.Values.replicas }}
    {{- if lt $new (max (min $old 3) (sub $old 2)) }}
      {{- fail (printf "going from %d to %d nodes can stop a quorum: lower replicas by at most two, and to at least three" $old $new) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end -}}
