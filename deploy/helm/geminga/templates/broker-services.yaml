{{- define "geminga.brokerEndpoints" -}}
selector:
  {{- include "geminga.selector" (list . "broker") | nindent 2 }}
ports:
  {{- range $name, $port := merge (include "geminga.clientPorts" . | fromYaml) (include "geminga.forwardingPorts" . | fromYaml) }}
  - {name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }}}
  {{- end }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  {{- include "geminga.metadata" (list . "broker") | nindent 2 }}
    geminga/metrics: "true"
spec:
  {{- if .Values.broker.preferSameZone }}
  trafficDistribution: PreferClose
  {{- end }}
  {{- include "geminga.brokerEndpoints" . | nindent 2 }}
  {{- /* Not on the external service: Kafka clients connect to each broker's own address. */}}
    {{- range $name, $port := include "geminga.kafkaPorts" . | fromYaml }}
    - {name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }}}
    {{- end }}
{{- if .Values.external.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "geminga.metadata" (list . "broker" "external") | nindent 2 }}
  annotations: {{ toJson .Values.external.annotations }}
spec:
  type: {{ .Values.external.type }}
  {{- with .Values.external.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  {{- include "geminga.brokerEndpoints" . | nindent 2 }}
{{- end }}
