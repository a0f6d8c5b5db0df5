{{/* The fields that all pod specifications share. Takes (list ROOT COMPONENT). */}}
{{- define "geminga.pod" -}}
{{- $ := first . }}
{{- $values := get $.Values (last .) -}}
# A service named geminga-broker would add GEMINGA_BROKER_PORT, which a broker refuses as an unknown setting.
enableServiceLinks: false
automountServiceAccountToken: false
securityContext: {{ toJson $.Values.podSecurityContext }}
{{- with $.Values.imagePullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- range $key := list "nodeSelector" "tolerations" "priorityClassName" "terminationGracePeriodSeconds" }}
{{- with get $values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- $peers := dict "matchLabels" (include "geminga.selector" . | fromYaml) }}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $peers }}
{{- if ne $values.spread.nodes "none" }}
affinity:
  podAntiAffinity:
    {{- if eq $values.spread.nodes "required" }}
    requiredDuringSchedulingIgnoredDuringExecution:
      - {{ toJson $term }}
    {{- else }}
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm: {{ toJson $term }}
    {{- end }}
{{- end }}
{{- if ne $values.spread.zones "none" }}
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: {{ eq $values.spread.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
    labelSelector: {{ toJson $peers }}
{{- end }}
{{- end }}

{{/* The labels and annotations of a pod. Takes (list ROOT COMPONENT CONFIGURATION); each revision of a pod carries its own configuration. */}}
{{- define "geminga.podMetadata" -}}
{{- $values := get (first .).Values (index . 1) }}
{{- $own := dict }}
{{- with last . }}{{ $_ := set $own "geminga/config" . }}{{ end -}}
labels: {{ merge (include "geminga.selector" (slice . 0 2) | fromYaml) $values.podLabels | toJson }}
annotations: {{ merge $own $values.podAnnotations | toJson }}
{{- end }}

{{- define "geminga.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* A volume claim template. Takes (list NAME VALUES). */}}
{{- define "geminga.claim" -}}
- metadata:
    name: {{ first . }}
  spec:
    accessModes: [ReadWriteOnce]
    {{- with (last .).storageClass }}
    storageClassName: {{ quote . }}
    {{- end }}
    resources:
      requests:
        storage: {{ (last .).size }}
{{- end }}

{{/* The secrets of a broker or bookie, as a YAML map from the directory below /run/geminga to the secret's name. Takes (list ROOT COMPONENT). */}}
{{- define "geminga.secrets" -}}
{{- $values := (first .).Values }}
{{- $external := $values.externalEtcd }}
{{- $all := dict "cluster-tls" $values.clusterTls.secretName "etcd-ca" $external.caSecretName "etcd-client" $external.clientCertSecretName "etcd-password" $external.passwordSecretName }}
{{- if eq (last .) "broker" }}
{{- $all = merge $all (dict "tls" $values.tls.secretName "client-ca" $values.tls.clientCaSecretName "token" $values.auth.tokenSecretName) }}
{{- end }}
{{- range $directory, $secret := $all }}
{{- if $secret }}
{{ $directory }}: {{ quote $secret }}
{{- end }}
{{- end }}
{{- end }}

{{/* Whole secrets are mounted, without subPath, so that renewed files reach a running pod. */}}
{{- define "geminga.volumeMounts" -}}
- {name: config, mountPath: /etc/geminga, readOnly: true}
{{- range $directory, $_ := include "geminga.secrets" . | fromYaml }}
- {name: {{ $directory }}, mountPath: /run/geminga/{{ $directory }}, readOnly: true}
{{- end }}
{{- end }}

{{- define "geminga.volumes" -}}
- name: config
  downwardAPI:
    items:
      - {path: {{ last . }}.toml, fieldRef: {fieldPath: "metadata.annotations['geminga/config']"}}
{{- range $directory, $secret := include "geminga.secrets" . | fromYaml }}
- name: {{ $directory }}
  secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
{{- end }}
{{- end }}

{{/* Allows one pod of a component to be evicted at a time. Takes (list ROOT COMPONENT). */}}
{{- define "geminga.disruptionBudget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "geminga.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "geminga.selector" . | nindent 6 }}
{{- end }}

{{/* Not empty unless gatedRollout is false. The value is missing after an upgrade from chart 0.2 with --reuse-values. */}}
{{- define "geminga.gatesRollout" -}}
{{ if and (ne (toString .Values.gatedRollout) "false") (include "geminga.statefulSets" . | fromJsonArray) }}true{{ end }}
{{- end }}

{{/* The components that have a StatefulSet, in the order of their updates, as JSON. */}}
{{- define "geminga.statefulSets" -}}
{{ compact (list (ternary "etcd" "" .Values.etcd.bundled) (ternary "" "bookie" (empty .Values.bookie.replicas))) | toJson }}
{{- end }}

{{- define "geminga.updateStrategy" -}}
updateStrategy:
  type: RollingUpdate
  # Kubernetes replaces no pod whose number is below the partition. The rollout pod replaces those.
  rollingUpdate: {partition: {{ if include "geminga.gatesRollout" . }}10000{{ else }}0{{ end }}}
{{- end }}
