{{/*
Fails if an upgrade would stop more nodes than the cluster can lose. A StatefulSet ignores disruption budgets, and one
that starts its pods in parallel replaces the last pod whatever the state of the others.

The argument has the keys root and rollout, a checksum of everything whose change restarts the nodes. `lookup` finds
nothing under `helm template`.
*/}}
{{- define "mortise.checkUpgrade" -}}
{{- $root := .root }}
{{- $name := include "mortise.fullname" $root }}
{{- $namespace := $root.Release.Namespace }}
{{- $selector := include "mortise.selector" $root | fromYaml | toJson }}
{{- range $set := (lookup "apps/v1" "StatefulSet" $namespace "").items }}
  {{- if eq (toJson $set.spec.selector.matchLabels) $selector }}
    {{- if ne $set.metadata.name $name }}
      {{- fail (printf "this upgrade would replace the nodes of %s with empty ones: region and fullnameOverride cannot change" $set.metadata.name) }}
    {{- end }}

    {{- $old := int $set.spec.replicas }}
    {{- $new := int $root.Values.replicas }}
    {{- if lt $new (max (min $old 3) (sub $old 2)) }}
      {{- fail (printf "going from %d to %d nodes can stop a quorum: lower replicas by at most two, and to at least three" $old $new) }}
    {{- end }}

    {{- $changed := ne (dig "metadata" "annotations" "checksum/rollout" "" $set) $.rollout }}
    {{- $restarts := and $changed (ne $root.Values.updateStrategy.type "OnDelete") }}
    {{- if and (gt $old 1) (or $restarts (lt $new $old)) }}
      {{- $unready := list }}
      {{- range $i := until (min $old $new | int) }}
        {{- $pod := printf "%s-%d" $name $i }}
        {{- if not (lookup "v1" "Pod" $namespace $pod | include "mortise.podReady") }}
          {{- $unready = append $unready $pod }}
        {{- end }}
      {{- end }}
      {{- with lookup "apps/v1" "Deployment" $namespace (printf "%s-guard" $name) }}
        {{- if not (dig "status" "readyReplicas" 0 .) }}
          {{- $unready = append $unready .metadata.name }}
        {{- end }}
      {{- end }}
      {{- with $unready }}
        {{- $remedy := "See `mortise cluster diagnose`. If this upgrade is the repair, add --set updateStrategy.type=OnDelete, and delete the broken pods first" }}
        {{- fail (printf "this upgrade stops nodes, but the cluster cannot lose one (not ready: %s). %s" (join ", " .) $remedy) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end -}}

{{/* Is empty unless the argument is a ready pod that is not being deleted. */}}
{{- define "mortise.podReady" -}}
{{- if not (dig "metadata" "deletionTimestamp" "" .) }}
  {{- range dig "status" "conditions" (list) . }}
    {{- if and (eq .type "Ready") (eq .status "True") }}ready{{ end }}
  {{- end }}
{{- end }}
{{- end -}}
