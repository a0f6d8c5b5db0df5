{{/* Copies the leaves of a nested map into OUT, under dotted keys. Takes (list OUT PREFIX MAP). */}}
{{- define "geminga.flatten" -}}
{{- $out := first . }}
{{- $prefix := index . 1 }}
{{- range $key, $value := last . }}
  {{- if kindIs "map" $value }}
    {{- include "geminga.flatten" (list $out (printf "%s%s." $prefix $key) $value) }}
  {{- else if not (kindIs "invalid" $value) }}
    {{- $_ := set $out (print $prefix $key) $value }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
A role's configuration file. Takes (list ROOT ROLE).
The user's `config` may override the chart's defaults, but not the keys that the manifests depend on, and those that are
empty are left out. Values are written as JSON, because toToml writes the integers of a values file as floats.
*/}}
{{- define "geminga.config" -}}
{{- $ := first . }}
{{- $role := last . }}
{{- $fixed := print (include "geminga.nodeKeys" $) (include (printf "geminga.%sKeys" $role) $) | fromYaml }}
{{- $keys := dict "metadata.start_timeout_ms" 300000 }}
{{- with and (eq $role "broker") (not (include "geminga.hasEarlierImage" $)) (dig "resources" "requests" "cpu" "" $.Values.broker) }}
  {{- /* Without a CPU limit, a broker would count all cores of its node. */}}
  {{- $cpu := toString . }}
  {{- $_ := set $keys "service.capacity_millicores" (mulf (trimSuffix "m" $cpu) (hasSuffix "m" $cpu | ternary 1 1000) | int) }}
{{- end }}
{{- include "geminga.flatten" (list $keys "" (get $.Values $role).config) }}
{{- range $key, $value := $fixed }}
  {{- if hasKey $keys $key }}
    {{- fail (printf "%s.config sets %s, which the chart manages. Remove it, and use the chart's value for it if there is one." $role $key) }}
  {{- end }}
  {{- if not (kindIs "invalid" $value) }}{{ if ne (toString $value) "" }}{{ $_ := set $keys $key $value }}{{ end }}{{ end }}
{{- end -}}
[{{ $role }}]
{{- range $key, $value := $keys }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- if eq $role "broker" }}
{{- range $store := $.Values.offload.stores }}
[[broker.offload.stores]]
{{- range $key, $value := omit $store "credentialsSecretName" }}
{{ snakecase $key }} = {{ toJson $value }}
{{- end }}
{{- if $store.credentialsSecretName }}
env_prefix = {{ include "geminga.storePrefix" $store | quote }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/*
A copy of a role's configuration, for other workloads. Takes (list ROOT ROLE). The pods of chart 0.3 and earlier read it, so it does
not change while one of them exists.
*/}}
{{- define "geminga.configMap" -}}
{{- $ := first . }}
{{- $selector := include "geminga.selector" . | fromYaml }}
{{- $data := dict (print (last .) ".toml") (print (include "geminga.config" .) "\n") }}
{{- with lookup "v1" "ConfigMap" $.Release.Namespace (printf "%s-%s" (include "geminga.name" $) (last .)) }}
  {{- $installed := .data }}
  {{- range (lookup "v1" "Pod" $.Release.Namespace "").items }}
    {{- $isEarlier := empty (dig "metadata" "annotations" "geminga/config" "" .) }}
    {{- $labels := .metadata.labels | default dict }}
    {{- range $key, $value := $selector }}{{ $isEarlier = and $isEarlier (eq (get $labels $key) $value) }}{{ end }}
    {{- if $isEarlier }}{{ $data = $installed }}{{ end }}
  {{- end }}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "geminga.metadata" . | nindent 2 }}
data:
  {{- toYaml $data | nindent 2 }}
{{- end }}

{{/* The prefix of the environment variables of a named object store. */}}
{{- define "geminga.storePrefix" }}STORE_{{ .name | upper | replace "-" "_" }}_{{ end }}

{{- define "geminga.nodeKeys" }}
{{- $v := .Values }}
cluster: {{ quote $v.cluster }}
bind: 0.0.0.0
insecure: {{ $v.insecure }}
log: {{ quote $v.log }}
log_format: {{ $v.logFormat }}
tls.cluster_ca_file: {{ if $v.clusterTls.secretName }}/run/geminga/cluster-tls/ca.crt{{ end }}
tls.cluster_cert_file: {{ if $v.clusterTls.secretName }}/run/geminga/cluster-tls/tls.crt{{ end }}
tls.cluster_key_file: {{ if $v.clusterTls.secretName }}/run/geminga/cluster-tls/tls.key{{ end }}
{{- /* The kubelet's probes have no client certificate. */}}
tls.require_client_cert:
metadata.url: {{ print "etcd:" (include "geminga.etcdEndpoints" .) | quote }}
{{- if and $v.etcd.bundled (eq (include "geminga.etcdScheme" .) "https") }}
metadata.ca_file: /run/geminga/cluster-tls/ca.crt
metadata.certificate_file: /run/geminga/cluster-tls/tls.crt
metadata.key_file: /run/geminga/cluster-tls/tls.key
{{- else }}
metadata.ca_file: {{ if $v.externalEtcd.caSecretName }}/run/geminga/etcd-ca/ca.crt{{ end }}
metadata.certificate_file: {{ if $v.externalEtcd.clientCertSecretName }}/run/geminga/etcd-client/tls.crt{{ end }}
metadata.key_file: {{ if $v.externalEtcd.clientCertSecretName }}/run/geminga/etcd-client/tls.key{{ end }}
{{- end }}
metadata.user: {{ quote $v.externalEtcd.user }}
metadata.password_file: {{ if $v.externalEtcd.user }}/run/geminga/etcd-password/password{{ end }}
{{- end }}

{{- define "geminga.brokerKeys" }}
{{- $v := .Values }}
{{- $ports := include "geminga.clientPorts" . | fromYaml }}
advertised_host:
advertised_listeners:
kafka_listeners:
pulsar_port: {{ get $ports "pulsar" }}
http_port: {{ get $ports "http" }}
pulsar_tls_port: {{ get $ports "pulsar-tls" }}
https_port: {{ get $ports "https" }}
plain_ports: {{ hasKey $ports "pulsar" }}
{{- $optional := merge (include "geminga.kafkaPorts" . | fromYaml) (include "geminga.forwardingPorts" . | fromYaml) }}
{{- range $name := list "kafka" "kafka-tls" "mqtt" "mqtt-tls" "amqp" "amqp-tls" "nsq" "nsq-http" "nsq-https" "rocketmq" }}
{{ replace "-" "_" $name }}_port: {{ get $optional $name }}
{{- end }}
{{- range $name := list "kafka" "mqtt" "amqp" "nsq" "rocketmq" }}
{{ $name }}_namespace: {{ if (get $v $name).enabled }}{{ quote (get $v $name).namespace }}{{ end }}
{{- end }}
rocketmq_address: {{ if and $v.rocketmq.enabled $v.rocketmq.externalAddress }}{{ quote $v.rocketmq.externalAddress }}{{ end }}
link_port: 6670
relay: {{ or $v.broker.relay $v.external.enabled }}
quorum: {{ quote $v.quorum }}
service.storage_class: {{ if eq (toString $v.storageClass) "object" }}object{{ end }}
{{- if include "geminga.hasFunctions" . }}
service.function_workers: ["{{ empty $v.tls.secretName | ternary "http" "https" }}://{{ include "geminga.name" . }}-functions.{{ include "geminga.services" . }}:6750"]
service.function_workers_ca_file: {{ if $v.tls.secretName }}/run/geminga/tls/ca.crt{{ end }}
{{- end }}
tls.cert_file: {{ if $v.tls.secretName }}/run/geminga/tls/tls.crt{{ end }}
tls.key_file: {{ if $v.tls.secretName }}/run/geminga/tls/tls.key{{ end }}
tls.ca_file: {{ if $v.tls.clientCaSecretName }}/run/geminga/client-ca/ca.crt{{ end }}
{{- if $v.auth.tokenSecretName }}
auth.token_{{ $v.auth.tokenKeyType }}_key_file: /run/geminga/token/token.key
{{- end }}
{{- $authenticates := include "geminga.authenticates" . }}
auth.super_users: {{ if $authenticates }}{{ toJson $v.auth.superUsers }}{{ end }}
auth.metrics_roles: {{ if $authenticates }}{{ toJson $v.auth.metricsRoles }}{{ end }}
offload.url: {{ quote $v.offload.url }}
offload.region: {{ quote $v.offload.region }}
offload.endpoint: {{ quote $v.offload.endpoint }}
offload.stores:
{{- end }}

{{- define "geminga.bookieKeys" }}
advertised:
port: 3181
http_port: 8000
plain_ports:
rack:
zone:
{{- /* Subdirectories, because the root of a volume belongs to root and may hold lost+found. */}}
data_dir: /var/lib/geminga/data/store
store.journal_dirs: [/var/lib/geminga/journal/store]
store.more_data_dirs:
store.id:
{{- end }}

{{/* The keys that broker.config sets, as JSON. */}}
{{- define "geminga.brokerConfig" -}}
{{- $keys := dict }}
{{- include "geminga.flatten" (list $keys "" .Values.broker.config) }}
{{- toJson $keys }}
{{- end }}

{{/* Not empty if the brokers have an authentication method. */}}
{{- define "geminga.authenticates" -}}
{{- $keys := include "geminga.brokerConfig" . | fromJson }}
{{- if or .Values.auth.tokenSecretName .Values.tls.clientCaSecretName (get $keys "auth.oidc_issuers") (get $keys "auth.htpasswd_file") }}true{{ end }}
{{- end }}
