{{- include "mortise.fillValues" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "mortise.fullname" . }}
  labels: {{- include "mortise.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- $component := empty .Values.gateways.replicas | ternary "node" "gateway" }}
  selector: {{- include "mortise.componentSelector" (dict "root" . "component" $component) | nindent 4 }}
  ports:
    - {name: grpc, port: 7420, targetPort: grpc, appProtocol: tcp}
    - {name: http, port: 7421, targetPort: http, appProtocol: {{ ternary "https" "http" .Values.tls.enabled }}}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "mortise.fullname" . }}-peers
  labels: {{- include "mortise.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Nodes must find each other in order to become ready.
  publishNotReadyAddresses: true
  selector: {{- include "mortise.selector" . | nindent 4 }}
  ports:
    - {name: grpc, port: 7420, targetPort: grpc, appProtocol: tcp}
    - {name: peer, port: 7422, targetPort: peer, appProtocol: tcp}
