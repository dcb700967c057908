apiVersion: v1
kind: Service
{{- $metadata := dict "root" . "labels" .Values.service.labels "annotations" .Values.service.annotations }}
metadata: {{- include "mortise.metadata" $metadata | nindent 2 }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.spec }}{{ toYaml . | nindent 2 }}{{ end }}
  {{- $component := empty .Values.gateways.replicas | ternary "node" "gateway" }}
  selector: {{- include "mortise.componentSelector" (dict "root" . "component" $component) | nindent 4 }}
  ports:
    - {name: grpc, port: 7420, targetPort: grpc, appProtocol: tcp}
    - {name: http, port: 7421, targetPort: http, appProtocol: {{ ternary "https" "http" .Values.tls.enabled }}}
---
# Behind one virtual address, all of a client's connections can reach the same silent pod. This name lists the pods.
# Clients need both, because DNS can still have only the old pods after a quick rollout.
apiVersion: v1
kind: Service
metadata: {{- include "mortise.metadata" (dict "root" . "suffix" "headless") | nindent 2 }}
spec:
  clusterIP: None
  selector: {{- include "mortise.componentSelector" (dict "root" . "component" $component) | nindent 4 }}
  ports:
    - {name: grpc, port: 7420, targetPort: grpc, appProtocol: tcp}
    - {name: http, port: 7421, targetPort: http, appProtocol: {{ ternary "https" "http" .Values.tls.enabled }}}
---
apiVersion: v1
kind: Service
{{- $metadata = merge (dict "suffix" "peers") .Values.peersService }}
metadata: {{- include "mortise.metadata" (set $metadata "root" .) | nindent 2 }}
spec:
  clusterIP: None
  # Nodes must find each other in order to become ready.
  publishNotReadyAddresses: true
  selector: {{- include "mortise.selector" . | nindent 4 }}
  ports:
    - {name: grpc, port: 7420, targetPort: grpc, appProtocol: tcp}
    - {name: peer, port: 7422, targetPort: peer, appProtocol: tcp}
