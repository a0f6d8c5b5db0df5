{{- $values := .Values.backup | default dict }}
{{- if $values.schedule }}
{{- $broker := printf "%s-broker.%s" (include "geminga.name" .) (include "geminga.services" .) }}
{{- $args := list }}
{{- range $flag := list "region" "endpoint" }}
  {{- with get $values $flag }}{{ $args = append $args (printf "--%s=%s" $flag .) }}{{ end }}
{{- end }}
{{- if .Values.tls.secretName }}
  {{- $args = concat $args (list (printf "--http=https://%s:8443" $broker) "--tls-ca-file=/run/geminga/tls/ca.crt") }}
{{- else }}
  {{- $args = append $args (printf "--http=http://%s:8080" $broker) }}
{{- end }}
{{- $extra := $values.extraArgs | default list }}
{{- $create := concat (list "backup" "create" $values.url (printf "--keep=%d" (int $values.keep))) $extra }}
{{- $jobs := dict "backup" (dict "schedule" $values.schedule "args" $create) }}
{{- with dig "verifySchedule" "@weekly" $values }}
  {{- $verify := list "backup" "verify" $values.url }}
  {{- if has "--virtual-hosted" $extra }}{{ $verify = append $verify "--virtual-hosted" }}{{ end }}
  {{- $_ := set $jobs "verify" (dict "schedule" . "args" $verify) }}
{{- end }}
{{- range $name, $job := $jobs }}
{{- $backup := list $ $name }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "geminga.metadata" $backup | nindent 2 }}
spec:
  schedule: {{ quote $job.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      {{- with int (dig "deadlineSeconds" 86400 $values) }}
      # A job that hangs would keep all later ones from starting.
      activeDeadlineSeconds: {{ . }}
      {{- end }}
      template:
        metadata:
          labels: {{ merge (include "geminga.selector" $backup | fromYaml) ($values.podLabels | default dict) | toJson }}
          annotations: {{ $values.podAnnotations | default dict | toJson }}
        spec:
          restartPolicy: OnFailure
          enableServiceLinks: false
          automountServiceAccountToken: false
          securityContext: {{ toJson $.Values.podSecurityContext }}
          {{- with $values.serviceAccountName }}
          serviceAccountName: {{ quote . }}
          {{- end }}
          {{- with $.Values.imagePullSecrets }}
          imagePullSecrets: {{ toJson . }}
          {{- end }}
          {{- range $key := list "nodeSelector" "tolerations" }}
          {{- with get $.Values.broker $key }}
          {{ $key }}: {{ toJson . }}
          {{- end }}
          {{- end }}
          containers:
            - name: {{ $name }}
              {{- include "geminga.image" $ | nindent 14 }}
              args: {{ concat $job.args $args | toJson }}
              {{- with $values.tokenSecretName }}
              env:
                - {name: GEMINGA_TOKEN, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: token}}}
              {{- end }}
              {{- with $values.credentialsSecretName }}
              envFrom:
                - secretRef: {name: {{ quote . }}}
              {{- end }}
              resources: {{ $values.resources | default dict | toJson }}
              {{- include "geminga.containerSecurity" $ | nindent 14 }}
          {{- with $.Values.tls.secretName }}
              volumeMounts:
                - {name: tls, mountPath: /run/geminga/tls, readOnly: true}
          volumes:
            - name: tls
              secret: {secretName: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}
          {{- end }}
{{- end }}
{{- end }}
