{{- if include "geminga.hasFunctions" . }}
{{- $functions := list . "functions" }}
{{- $values := .Values.functions }}
{{- $tls := .Values.tls.secretName }}
{{- $broker := printf "%s-broker.%s" (include "geminga.name" .) (include "geminga.services" .) }}
{{- if and $tls (not $values.tlsSecretName) }}
  {{- fail "With tls, the function workers need functions.tlsSecretName." }}
{{- end }}
{{- if and (include "geminga.authenticates" .) (not $values.tokenSecretName) }}
  {{- fail "With authentication, the function workers need functions.tokenSecretName." }}
{{- end }}
{{- $args := list "--bind=0.0.0.0" }}
{{- $secrets := dict }}
{{- if $tls }}
  {{- $args = concat $args (list (printf "--url=pulsar+ssl://%s:6651" $broker) (printf "--http=https://%s:8443" $broker)) }}
  {{- range $flag, $file := dict "ca" "ca.crt" "cert" "tls.crt" "key" "tls.key" }}
    {{- $args = append $args (printf "--tls-%s-file=/run/geminga/tls/%s" $flag $file) }}
  {{- end }}
  {{- $_ := set $secrets "tls" $values.tlsSecretName }}
{{- else }}
  {{- $args = concat $args (list (printf "--url=pulsar://%s:6650" $broker) (printf "--http=http://%s:8080" $broker) "--insecure") }}
{{- end }}
{{- if include "geminga.authenticates" . }}
  {{- $args = append $args "--token-file=/run/geminga/token/token" }}
  {{- $_ := set $secrets "token" $values.tokenSecretName }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  {{- include "geminga.metadata" $functions | nindent 2 }}
spec:
  # A worker may not yet know of a change that another has just answered.
  sessionAffinity: ClientIP
  selector:
    {{- include "geminga.selector" $functions | nindent 4 }}
  ports:
    - {name: worker, port: 6750}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "geminga.metadata" $functions | nindent 2 }}
spec:
  replicas: {{ $values.replicas }}
  selector:
    matchLabels:
      {{- include "geminga.selector" $functions | nindent 6 }}
  template:
    metadata:
      {{- include "geminga.podMetadata" (append $functions "") | nindent 6 }}
    spec:
      {{- include "geminga.pod" $functions | nindent 6 }}
      containers:
        - name: worker
          image: {{ quote $values.image }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command:
            - /bin/sh
            - -c
            - |
              {{- include "geminga.podHost" (list . $tls) | nindent 14 }}
              exec /opt/geminga/worker "--advertised-host=$host" {{ join " " $args }}
          env:
            - {name: JAVA_OPTS, value: {{ quote $values.javaOptions }}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
          ports:
            - {name: worker, containerPort: 6750}
          readinessProbe:
            tcpSocket: {port: worker}
            periodSeconds: 5
          resources: {{ toJson $values.resources }}
          {{- include "geminga.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - {name: files, mountPath: /tmp}
            {{- range $name, $_ := $secrets }}
            - {name: {{ $name }}, mountPath: /run/geminga/{{ $name }}, readOnly: true}
            {{- end }}
      volumes:
        - {name: files, emptyDir: {}}
        {{- range $name, $secret := $secrets }}
        - name: {{ $name }}
          secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
        {{- end }}
---
{{ include "geminga.disruptionBudget" $functions }}
{{- end }}
