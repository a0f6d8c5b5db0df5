{{- $values := .Values.backup | default dict }}
{{- if $values.schedule }}
{{- $backup := list . "backup" }}
{{- $broker := printf "%s-broker.%s" (include "geminga.name" .) (include "geminga.services" .) }}
{{- $args := list "backup" "create" $values.url (printf "--keep=%d" (int $values.keep)) }}
{{- range $flag := list "region" "endpoint" }}
  {{- with get $values $flag }}{{ $args = append $args (printf "--%s=%s" $flag .) }}{{ end }}
{{- end }}
{{- if .Values.tls.secretName }}
  {{- $args = concat $args (list (printf "--http=https://%s:8443" $broker) "--tls-ca-file=/run/geminga/tls/ca.crt") }}
{{- else }}
  {{- $args = append $args (printf "--http=http://%s:8080" $broker) }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "geminga.metadata" $backup | nindent 2 }}
spec:
  schedule: {{ quote $values.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        metadata:
          labels:
            {{- include "geminga.selector" $backup | nindent 12 }}
        spec:
          restartPolicy: OnFailure
          enableServiceLinks: false
          automountServiceAccountToken: false
          securityContext: {{ toJson .Values.podSecurityContext }}
          {{- with $values.serviceAccountName }}
          serviceAccountName: {{ quote . }}
          {{- end }}
          {{- with .Values.imagePullSecrets }}
          imagePullSecrets: {{ toJson . }}
          {{- end }}
          {{- range $key := list "nodeSelector" "tolerations" }}
          {{- with get $.Values.broker $key }}
          {{ $key }}: {{ toJson . }}
          {{- end }}
          {{- end }}
          containers:
            - name: backup
              {{- include "geminga.image" . | nindent 14 }}
              args: {{ concat $args ($values.extraArgs | default list) | toJson }}
              {{- with $values.tokenSecretName }}
              env:
                - {name: GEMINGA_TOKEN, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: token}}}
              {{- end }}
              {{- with $values.credentialsSecretName }}
              envFrom:
                - secretRef: {name: {{ quote . }}}
              {{- end }}
              resources: {{ $values.resources | default dict | toJson }}
              {{- include "geminga.containerSecurity" . | nindent 14 }}
          {{- with .Values.tls.secretName }}
              volumeMounts:
                - {name: tls, mountPath: /run/geminga/tls, readOnly: true}
          volumes:
            - name: tls
              secret: {secretName: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}
          {{- end }}
{{- end }}
