{{- /* Not empty if bookies ask the Kubernetes API for their zone. An upgrade does not begin to need cluster-wide rights by itself. */}}
{{- define "geminga.readsZoneFromNode" -}}
{{- $value := dig "zoneFromNode" "auto" .Values.bookie | toString }}
{{- $account := printf "%s-bookie" (include "geminga.name" .) }}
{{- $isNeeded := and (semverCompare "<1.35.0-0" .Capabilities.KubeVersion.Version) (not (include "geminga.hasEarlierImage" .)) }}
{{- if or (eq $value "true") (and (eq $value "auto") (ternary $isNeeded (lookup "v1" "ServiceAccount" .Release.Namespace $account) .Release.IsInstall)) }}true{{ end }}
{{- end }}
{{- if and .Values.bookie.replicas (include "geminga.readsZoneFromNode" .) }}
{{- $account := printf "%s-bookie" (include "geminga.name" .) }}
{{- $role := printf "%s:%s" .Release.Namespace $account }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "geminga.metadata" (list . "bookie") | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: {{ quote $role }}}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: {{ quote $role }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $role }}}
subjects:
  - {kind: ServiceAccount, name: {{ $account }}, namespace: {{ quote .Release.Namespace }}}
{{- end }}
