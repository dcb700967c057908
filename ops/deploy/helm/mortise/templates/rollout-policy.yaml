{{- /*
A StatefulSet ignores disruption budgets. If it starts its pods in parallel, it replaces the last pod whatever the state of
the others, and from Kubernetes 1.37 it also replaces every outdated pod that is not ready, whatever maxUnavailable is.
A broken template can thus reach all pods. This policy rejects such deletions, and the StatefulSet retries them.

No field of the StatefulSet can take the policy's place. OrderedReady creates no pod while an earlier pod is not ready,
so a lost quorum would never return. OnDelete and a partition need an admin or a controller for every upgrade.

The parameters are the pods, and the rule must hold for each. The budget itself cannot be the parameter: the API server
stops watching most kinds for good when their last binding is deleted (kubernetes/kubernetes#130887), but it always
watches pods.
*/ -}}
{{- define "mortise.isReady" -}}
!has({{ . }}.metadata.deletionTimestamp) && {{ . }}.status.phase == 'Running' &&
has({{ . }}.status.conditions) && {{ . }}.status.conditions.exists(c, c.type == 'Ready' && c.status == 'True')
{{- end -}}

{{- if and .Values.rolloutPolicy.enabled (gt (int .Values.replicas) 1) }}
{{- $metadata := omit (include "mortise.metadata" (dict "root" .) | fromYaml) "namespace" }}
{{- $_ := set $metadata "name" (printf "%s.%s" $metadata.name .Release.Namespace) }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {{- toYaml $metadata | nindent 2 }}
spec:
  paramKind: {apiVersion: v1, kind: Pod}
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE]}
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}}
    objectSelector:
      matchLabels: {{- include "mortise.selector" . | nindent 8 }}
  matchConditions:
    # kubectl and the garbage collector state a propagation policy, and a StatefulSet does not. Its user name would
    # depend on the flags of the controller manager.
    - name: not-by-kubectl
      expression: "!has(request.options.propagationPolicy)"
    # The kubelet must be able to complete a deletion, and a pod that has ended returns only after its deletion.
    - name: not-ended
      expression: "!has(oldObject.metadata.deletionTimestamp) && !(oldObject.status.phase in ['Succeeded', 'Failed'])"
    # Kubernetes sets this condition before it preempts a pod, or removes a pod from a failed host.
    - name: not-disrupted
      expression: >-
        !has(oldObject.status.conditions) ||
        !oldObject.status.conditions.exists(c, c.type == 'DisruptionTarget' && c.status == 'True')
  variables:
    - name: ready
      expression: {{ include "mortise.isReady" "oldObject" | quote }}
    - name: otherReady
      expression: {{ include "mortise.isReady" "params" | quote }}
    - name: sameRevision
      expression: >-
        params.metadata.labels['controller-revision-hash'] == oldObject.metadata.labels['controller-revision-hash']
    # A rollout descends the ordinals.
    - name: otherIsFirst
      expression: >-
        int(params.metadata.labels['apps.kubernetes.io/pod-index']) >
        int(oldObject.metadata.labels['apps.kubernetes.io/pod-index'])
    - name: otherIsOlder
      expression: timestamp(params.metadata.creationTimestamp) < timestamp(oldObject.metadata.creationTimestamp)
  validations:
    # An unready pod of another revision can be evidence of a broken template. The exception is a pod that the rollout
    # has not reached, because a rollback must be able to replace the broken pod after the old pods have lost their quorum.
    - expression: >-
        variables.otherReady ||
        !variables.ready && !variables.otherIsFirst && (variables.sameRevision || variables.otherIsOlder)
      messageExpression: "'the cluster cannot lose a node while ' + params.metadata.name + ' is not ready'"
      reason: Forbidden
    # A pod that is deleted before its turn returns with the old template and is not ready, so the StatefulSet would
    # delete it again without end.
    - expression: variables.ready || !variables.otherIsFirst || !variables.sameRevision
      messageExpression: "'the rollout must first replace ' + params.metadata.name"
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {{- toYaml $metadata | nindent 2 }}
spec:
  policyName: {{ $metadata.name }}
  validationActions: [Deny]
  paramRef:
    namespace: {{ .Release.Namespace | quote }}
    selector:
      matchLabels: {{- include "mortise.selector" . | nindent 8 }}
    parameterNotFoundAction: Allow
{{- end }}
