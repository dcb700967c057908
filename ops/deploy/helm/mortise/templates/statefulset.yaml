{{- if eq (int .Values.replicas) 2 }}
{{- fail "replicas must be 1, or at least 3: two nodes lose quorum if either fails" }}
{{- end }}
{{- $name := include "mortise.fullname" . }}
{{- $host := printf "$(MORTISE_NAME).%s" (include "mortise.peers" .) }}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.tls.enabled }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "mortise.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.replicas }}
  # No pod is ready without a quorum, so they must start together. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # A restarted node is ready once it knows its leaders. This gives its replicas time to catch up.
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "mortise.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "mortise.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        checksum/config: {{ include "mortise.config" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "mortise.pod" . | nindent 6 }}
      # On SIGTERM a node moves its clients and leaders away, so it needs no preStop hook.
      terminationGracePeriodSeconds: 30
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.zones.spread }}
          labelSelector:
            matchLabels: {{- include "mortise.selector" . | nindent 14 }}
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.zones.hostSpread }}
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {{- include "mortise.selector" . | nindent 14 }}
      containers:
        - name: mortise
          {{- include "mortise.container" . | nindent 10 }}
          args: [server, run, --config, /etc/mortise/config/mortise.yaml]
          env:
            - name: MORTISE_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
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
            {{- if .Values.zones.fromPodLabel }}
            - name: MORTISE_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - {name: grpc, containerPort: 7420}
            - {name: http, containerPort: 7421}
            - {name: peer, containerPort: 7422}
            - {name: gossip-tcp, containerPort: 7423}
            - {name: gossip-udp, containerPort: 7423, protocol: UDP}
            - {name: metrics, containerPort: 7424}
          # The listener opens after the replicas have loaded their snapshots.
          startupProbe:
            httpGet: {path: /livez, port: metrics, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          # Liveness does not depend on a quorum, which a restart could not restore.
          livenessProbe:
            httpGet: {path: /livez, port: metrics, scheme: {{ $scheme }}}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 5
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/mortise}
            - {name: config, mountPath: /etc/mortise/config, readOnly: true}
            - {name: key, mountPath: /etc/mortise/key, readOnly: true}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/mortise/tls, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        - name: key
          secret: {secretName: {{ default (printf "%s-key" $name) .Values.clusterKeySecret }}, defaultMode: 288} # 0440
        {{- if .Values.tls.enabled }}
        - name: tls
          secret: {secretName: {{ include "mortise.tlsSecret" . }}, defaultMode: 288}
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.persistence.size }}}
