{{- if gt (int .Values.replicas) 1 }}
{{- $guard := dict "root" . "component" "guard" }}
# The disruption budget and the rollout policy count this pod with the nodes. It serves no clients, and is ready only
# while every shard can lose a voter. Kubernetes cannot know that, for example after the StatefulSet was scaled down.
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "mortise.metadata" (dict "root" . "suffix" "guard") | nindent 2 }}
spec:
  replicas: 1
  selector:
    matchLabels: {{- include "mortise.componentSelector" $guard | nindent 6 }}
  template:
    {{- include "mortise.server" $guard | nindent 4 }}
{{- end }}
