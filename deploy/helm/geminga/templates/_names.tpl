{{/* The prefix of all object names. deploy/helm/make-secrets follows the same rule. */}}
{{- define "geminga.name" -}}
{{ .Release.Name }}{{ if not (contains "geminga" .Release.Name) }}-geminga{{ end }}
{{- end }}

{{/* The DNS domain of the namespace's services. */}}
{{- define "geminga.services" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Takes (list ROOT COMPONENT). */}}
{{- define "geminga.selector" -}}
app.kubernetes.io/name: geminga
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The name, namespace and labels of an object. Takes (list ROOT COMPONENT [NAME-SUFFIX]). */}}
{{- define "geminga.metadata" -}}
{{- $ := first . -}}
name: {{ include "geminga.name" $ }}-{{ rest . | join "-" }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "geminga.selector" (slice . 0 2) | nindent 2 }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
  helm.sh/chart: {{ $.Chart.Name }}-{{ $.Chart.Version }}
{{- end }}

{{- define "geminga.image" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{/* The brokers' ports for clients, as a YAML map from name to number. */}}
{{- define "geminga.clientPorts" -}}
{{- if or (not .Values.tls.secretName) .Values.tls.plainPorts }}
pulsar: 6650
http: 8080
{{- end }}
{{- if .Values.tls.secretName }}
pulsar-tls: 6651
https: 8443
{{- end }}
{{- end }}

{{- define "geminga.etcdScheme" -}}
{{ if and .Values.clusterTls.secretName .Values.etcd.tls }}https{{ else }}http{{ end }}
{{- end }}

{{/* The value of the bundled etcd's --initial-cluster. */}}
{{- define "geminga.etcdMembers" -}}
{{- $name := printf "%s-etcd" (include "geminga.name" .) }}
{{- range $i := until (int .Values.etcd.replicas) }}
  {{- if $i }},{{ end }}
  {{- $name }}-{{ $i }}={{ include "geminga.etcdScheme" $ }}://{{ $name }}-{{ $i }}.{{ $name }}.{{ include "geminga.services" $ }}:2380
{{- end }}
{{- end }}

{{/* The client URLs of all etcd members, separated by commas. */}}
{{- define "geminga.etcdEndpoints" -}}
{{- if .Values.etcd.bundled }}
  {{- regexReplaceAll "[^,=]+=" (include "geminga.etcdMembers" .) "" | replace ":2380" ":2379" }}
{{- else }}
  {{- join "," .Values.externalEtcd.endpoints }}
{{- end }}
{{- end }}

{{/* The brokers' Kafka ports, as a YAML map from name to number. */}}
{{- define "geminga.kafkaPorts" -}}
{{- if and .Values.kafka.enabled (or (not .Values.tls.secretName) .Values.tls.plainPorts) }}
kafka: 9092
{{- end }}
{{- if and .Values.kafka.enabled .Values.tls.secretName }}
kafka-tls: 9093
{{- end }}
{{- end }}

{{/* The ports on which any broker serves any client, as a YAML map from name to number. */}}
{{- define "geminga.forwardingPorts" -}}
{{- if and .Values.kafka.enabled .Values.kafka.externalAddress }}
kafka-external: 9094
{{- end }}
{{- range $name, $ports := dict "mqtt" (list 1883 8883) "amqp" (list 5672 5671) }}
{{- $enabled := (get $.Values $name).enabled }}
{{- if and $enabled (or (not $.Values.tls.secretName) $.Values.tls.plainPorts) }}
{{ $name }}: {{ first $ports }}
{{- end }}
{{- if and $enabled $.Values.tls.secretName }}
{{ $name }}-tls: {{ last $ports }}
{{- end }}
{{- end }}
{{- if .Values.nsq.enabled }}
nsq: 4150
{{- if or (not .Values.tls.secretName) .Values.tls.plainPorts }}
nsq-http: 4151
{{- end }}
{{- if .Values.tls.secretName }}
nsq-https: 4152
{{- end }}
{{- end }}
{{- if .Values.rocketmq.enabled }}
rocketmq: 8081
{{- end }}
{{- end }}

{{/* Not empty if there are function workers. The value is missing after an upgrade with --reuse-values. */}}
{{- define "geminga.hasFunctions" -}}
{{ if (.Values.functions | default dict).enabled }}true{{ end }}
{{- end }}

{{/* Not empty if image.tag names a release that lacks the commands and keys of this chart's. */}}
{{- define "geminga.hasEarlierImage" -}}
{{ if regexMatch "^v?0[.][123]([.@-]|$)" (toString .Values.image.tag) }}true{{ end }}
{{- end }}

{{/* Shell commands that set $host to the name under which other nodes reach this pod. Takes (list ROOT USES-TLS). */}}
{{- define "geminga.podHost" -}}
{{- $ := first . }}
{{- if last . -}}
# A certificate cannot list the addresses of future pods, so this is the DNS name of the pod's address.
IFS=.; set -- $POD_IP
host="$1-$2-$3-$4.{{ $.Values.broker.podDomain | default (printf "%s.pod.%s" $.Release.Namespace $.Values.clusterDomain) }}"
{{- else -}}
host=$POD_IP
{{- end }}
{{- end }}

{{/* Shell commands that set `host`, and export the listeners that a broker advertises. */}}
{{- define "geminga.brokerAddresses" -}}
{{- include "geminga.podHost" (list . (or .Values.tls.secretName .Values.clusterTls.secretName)) }}
{{- if or .Values.broker.relay .Values.external.enabled }}
{{- $listeners := list }}
{{- $schemes := dict "pulsar" "pulsar" "pulsar-tls" "pulsar+ssl" "http" "http" "https" "https" }}
{{- range $name, $port := include "geminga.clientPorts" . | fromYaml }}
{{- $listeners = append $listeners (printf "internal:%s://$host:%v" (get $schemes $name) $port) }}
{{- end }}
# Clients that ask for this listener are not relayed.
export GEMINGA_BROKER_ADVERTISED_LISTENERS="{{ join "," $listeners }}"
{{- end }}
{{- if .Values.kafka.enabled }}
{{- $kafka := .Values.kafka.listeners | default list }}
{{- with .Values.kafka.externalAddress }}
{{- $kafka = append $kafka (printf "external:%s://%s?bind=9094&relay" (empty $.Values.tls.secretName | ternary "kafka" "kafka+ssl") .) }}
{{- end }}
{{- with $kafka }}
export GEMINGA_BROKER_KAFKA_LISTENERS="{{ join "," . }}"
{{- end }}
{{- end }}
{{- end }}
