{{- if include "geminga.gatesRollout" . }}
{{- $rollout := list . "rollout" }}
{{- $name := printf "%s-rollout" (include "geminga.name" .) }}
{{- $sets := list }}
{{- $pods := list }}
{{- $manifests := "" }}
{{- range $component := include "geminga.statefulSets" . | fromJsonArray }}
  {{- $set := printf "%s-%s" (include "geminga.name" $) $component }}
  {{- $sets = append $sets $set }}
  {{- range until (int (get $.Values $component).replicas) }}{{ $pods = append $pods (printf "%s-%d" $set .) }}{{ end }}
  {{- $manifests = print $manifests (include (printf "%s/%s.yaml" $.Template.BasePath $component) $) }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "geminga.metadata" $rollout | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "geminga.metadata" $rollout | nindent 2 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: {{ toJson $sets }}}
  - {apiGroups: [apps], resources: [statefulsets/status], verbs: [patch], resourceNames: {{ toJson $sets }}}
  - {apiGroups: [""], resources: [pods], verbs: [get, delete], resourceNames: {{ toJson $pods }}}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: {{ toJson $pods }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "geminga.metadata" $rollout | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "geminga.metadata" $rollout | nindent 2 }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  progressDeadlineSeconds: 86400
  selector:
    matchLabels:
      {{- include "geminga.selector" $rollout | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "geminga.selector" $rollout | nindent 8 }}
      annotations:
        # Each update restarts this pod. Its init container ends when the update is complete, so `helm --wait` covers that.
        checksum/sets: {{ sha256sum $manifests | quote }}
    spec:
      serviceAccountName: {{ $name }}
      enableServiceLinks: false
      securityContext: {{ toJson .Values.podSecurityContext }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      {{- range $key := list "nodeSelector" "tolerations" "priorityClassName" }}
      {{- with get $.Values.broker $key }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- range $kind, $flags := dict "initContainers" (list "--once") "containers" list }}
      {{ $kind }}:
        - name: {{ empty $flags | ternary "watch" "update" }}
          {{- include "geminga.image" $ | nindent 10 }}
          args: {{ concat (list "rollout" (print "--log-format=" $.Values.logFormat)) $flags $sets | toJson }}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 128Mi}
          {{- include "geminga.containerSecurity" $ | nindent 10 }}
      {{- end }}
{{- end }}
