{{- $values := .Values.serviceMonitor }}
{{- if $values.enabled }}
{{- range $component := prepend (include "geminga.statefulSets" . | fromJsonArray) "broker" }}
{{- $broker := eq $component "broker" }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "geminga.metadata" (list $ $component) | nindent 2 }}
    {{- with $values.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "geminga.selector" (list $ $component) | nindent 6 }}
      geminga/metrics: "true"
  endpoints:
    - path: {{ ternary "/metrics/" "/metrics" $broker }}
      interval: {{ $values.interval }}
      {{- if $broker }}
      # Keeps Pulsar's label `namespace`, which Prometheus would replace with the Kubernetes namespace.
      honorLabels: true
      {{- end }}
      {{- if and $broker $.Values.tls.secretName }}
      port: https
      scheme: https
      tlsConfig:
        serverName: {{ include "geminga.name" $ }}-broker.{{ include "geminga.services" $ }}
        ca:
          secret: {name: {{ quote $.Values.tls.secretName }}, key: ca.crt}
      {{- else }}
      port: http
      scheme: http
      {{- end }}
      {{- if and $broker (include "geminga.authenticates" $) }}
      authorization:
        credentials: {name: {{ quote $values.tokenSecretName }}, key: token}
      {{- end }}
{{- end }}
{{- end }}
