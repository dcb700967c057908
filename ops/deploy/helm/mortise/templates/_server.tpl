{{/* The pod template of a server. The keys are root (the chart's context) and component (node or gateway). */}}
{{- define "mortise.server" -}}
{{- $values := .root.Values }}
{{- $section := get (dict "node" $values "gateway" $values.gateways) .component }}
{{- $pod := include "mortise.defaultServer" (dict "root" .root "component" .component "resources" $section.resources) }}
{{- include "mortise.override" (dict "section" $section "pod" $pod) }}
{{- end -}}

{{/* Without minDomains only the remaining hosts count, so a drain could move a quorum to one of them for good. */}}
{{- define "mortise.spread" -}}
whenUnsatisfiable: {{ . }}
{{- if eq . "DoNotSchedule" }}
minDomains: 3
{{- end }}
{{- end -}}

{{- define "mortise.defaultServer" -}}
{{- $node := eq .component "node" }}
{{- $selector := include "mortise.componentSelector" . }}
{{- $labels := include "mortise.podLabels" . }}
{{- $resources := .resources }}
{{- with .root }}
{{- $name := include "mortise.fullname" . }}
{{- $config := include (ternary "mortise.config" "mortise.gatewayConfig" $node) . }}
{{- $host := printf "$(MORTISE_NAME).%s" (include "mortise.peers" .) }}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.tls.enabled -}}
metadata:
  labels: {{- $labels | nindent 4 }}
  # The configuration is part of the pod, so a pod keeps it until it is replaced. Old pods would share a ConfigMap.
  annotations: {{- merge (dict "mortise/config" $config) .Values.podAnnotations | toYaml | nindent 4 }}
spec:
  {{- include "mortise.pod" . | nindent 2 }}
  automountServiceAccountToken: false
  {{- with .Values.serviceAccountName }}
  serviceAccountName: {{ . }}
  {{- end }}
  # On SIGTERM a node keeps serving until the cluster can do without it, which holds rollouts and deletions for up to
  # this long. Every server then moves its clients away, so it needs no preStop hook.
  terminationGracePeriodSeconds: {{ ternary 600 30 $node }}
  {{- with .Values.affinity }}
  affinity: {{- toYaml . | nindent 4 }}
  {{- end }}
  topologySpreadConstraints:
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      {{- include "mortise.spread" .Values.zones.spread | nindent 6 }}
      labelSelector:
        matchLabels: {{- $selector | nindent 10 }}
    - topologyKey: kubernetes.io/hostname
      maxSkew: 1
      {{- include "mortise.spread" .Values.zones.hostSpread | nindent 6 }}
      nodeTaintsPolicy: Honor
      labelSelector:
        matchLabels: {{- $selector | nindent 10 }}
  containers:
    - name: mortise
      {{- include "mortise.container" . | nindent 6 }}
      args: [server, run, --config, /etc/mortise/config/mortise.yaml]
      env:
        - name: MORTISE_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        {{- if $node }}
        - name: POD_IP
          valueFrom: {fieldRef: {fieldPath: status.podIP}}
        - name: MORTISE_ADVERTISE
          value: {{ $host }}:7422
        # Gossip resolves a name only once, when DNS may still have the address of the previous pod.
        - name: MORTISE_GOSSIP_ADVERTISE
          value: "[$(POD_IP)]:7423"
        - name: MORTISE_GATEWAY_ADVERTISE
          value: {{ $host }}:7420
        - name: MORTISE_GATEWAY_HTTP_ADVERTISE
          value: {{ $host }}:7421
        {{- end }}
        {{- if and (($resources).limits).memory (not ($config | fromYaml).memory_limit_mib) }}
        # A sandboxed runtime may hide the container's cgroup.
        - name: MORTISE_MEMORY_LIMIT_MIB
          valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: 1Mi}}
        {{- end }}
        {{- if and $node .Values.zones.fromPodLabel }}
        - name: MORTISE_ZONE
          valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
        {{- end }}
        {{- if .Values.serviceAccountIssuer }}
        - name: MORTISE_AUTH_ISSUER_TOKEN_FILE
          value: /etc/mortise/issuer/token
        {{- end }}
        {{- with .Values.extraEnv }}{{ toYaml . | nindent 8 }}{{ end }}
      ports:
        - {name: grpc, containerPort: 7420}
        - {name: http, containerPort: 7421}
        {{- if $node }}
        - {name: peer, containerPort: 7422}
        - {name: gossip-tcp, containerPort: 7423}
        - {name: gossip-udp, containerPort: 7423, protocol: UDP}
        {{- end }}
        - {name: metrics, containerPort: 7424}
      # The listener opens after the replicas have loaded their snapshots.
      startupProbe:
        httpGet: {path: /livez, port: metrics, scheme: {{ $scheme }}}
        periodSeconds: 2
        timeoutSeconds: 2
        failureThreshold: 300
        terminationGracePeriodSeconds: 30
      # Liveness does not depend on a quorum, which a restart could not restore.
      livenessProbe:
        httpGet: {path: /livez, port: metrics, scheme: {{ $scheme }}}
        timeoutSeconds: 5
        failureThreshold: 6
        # A hung server ignores SIGTERM, so the pod's grace period would only delay its restart.
        terminationGracePeriodSeconds: 30
      readinessProbe:
        httpGet: {path: /readyz, port: metrics, scheme: {{ $scheme }}}
        periodSeconds: 2
        timeoutSeconds: 2
        failureThreshold: 5
      resources: {{- toYaml $resources | nindent 8 }}
      volumeMounts:
        {{- if $node }}
        - {name: data, mountPath: /var/lib/mortise}
        {{- end }}
        - {name: config, mountPath: /etc/mortise/config, readOnly: true}
        - {name: key, mountPath: /etc/mortise/key, readOnly: true}
        {{- if .Values.tls.enabled }}
        - {name: tls, mountPath: /etc/mortise/tls, readOnly: true}
        - {name: trust, mountPath: /etc/mortise/trust, readOnly: true}
        {{- end }}
        {{- if .Values.serviceAccountIssuer }}
        - {name: issuer, mountPath: /etc/mortise/issuer, readOnly: true}
        {{- end }}
        {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 8 }}{{ end }}
    {{- with .Values.extraContainers }}{{ toYaml . | nindent 4 }}{{ end }}
  volumes:
    - name: config
      downwardAPI:
        items: [{path: mortise.yaml, fieldRef: {fieldPath: "metadata.annotations['mortise/config']"}}]
    - name: key
      secret: {secretName: {{ default (printf "%s-key" $name) .Values.clusterKeySecret }}, defaultMode: 288} # 0440
    {{- if .Values.tls.enabled }}
    - name: tls
      secret: {secretName: {{ default (printf "%s-tls" $name) .Values.tls.secret }}, defaultMode: 288}
    - {{- include "mortise.trustVolume" . | nindent 6 }}
    {{- end }}
    {{- if .Values.serviceAccountIssuer }}
    - name: issuer
      projected: {sources: [{serviceAccountToken: {path: token}}], defaultMode: 288}
    {{- end }}
    {{- with .Values.extraVolumes }}{{ toYaml . | nindent 4 }}{{ end }}
{{- end }}
{{- end -}}
