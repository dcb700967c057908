{{- /*
Hooks outlive the release, and are created anew each time. The init job of a later installation learns from them that
clients may still hold the locks of an earlier cluster.
*/ -}}
{{- range $name, $hook := dict "installed" "pre-install,pre-upgrade" "uninstalled" "post-delete" }}
---
apiVersion: v1
kind: ConfigMap
{{- $annotations := dict "helm.sh/hook" $hook }}
metadata: {{- include "mortise.metadata" (dict "root" $ "suffix" $name "annotations" $annotations) | nindent 2 }}
data:
  note: Keeps a reinstallation from granting locks that old clients still hold. See docs/operate/kubernetes.md.
{{- end }}
