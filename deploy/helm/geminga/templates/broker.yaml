{{- $broker := list . "broker" }}
{{- $config := include "geminga.config" $broker }}
{{- $values := .Values.broker }}
{{- $http := empty .Values.tls.secretName | ternary "port: http, scheme: HTTP" "port: https, scheme: HTTPS" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "geminga.metadata" $broker | nindent 2 }}
  annotations: {{ toJson $values.serviceAccountAnnotations }}
---
{{ include "geminga.configMap" $broker }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "geminga.metadata" $broker | nindent 2 }}
  annotations:
    geminga/cluster: {{ quote .Values.cluster }}
spec:
  {{- if not $values.autoscaling.enabled }}
  replicas: {{ $values.replicas }}
  {{- end }}
  minReadySeconds: 5
  strategy:
    rollingUpdate:
      {{- if eq $values.spread.nodes "required" }}
      # There may be no free node for an additional pod.
      {maxSurge: 0, maxUnavailable: 1}
      {{- else }}
      {maxSurge: 1, maxUnavailable: 0}
      {{- end }}
  selector:
    matchLabels:
      {{- include "geminga.selector" $broker | nindent 6 }}
  template:
    metadata:
      {{- include "geminga.podMetadata" (append $broker $config) | nindent 6 }}
    spec:
      {{- include "geminga.pod" $broker | nindent 6 }}
      serviceAccountName: {{ include "geminga.name" . }}-broker
      containers:
        - name: broker
          {{- include "geminga.image" . | nindent 10 }}
          command:
            - /usr/bin/sh
            - -c
            - |
              {{- include "geminga.brokerAddresses" . | nindent 14 }}
              exec /usr/bin/geminga broker --config=/etc/geminga/broker.toml "--advertised-host=$host"
          env:
            # Large non-durable AMQP queues use temporary files.
            - {name: TMPDIR, value: /var/spool/geminga}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            {{- range $values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          {{- $secrets := list }}
          {{- with .Values.offload.credentialsSecretName }}
            {{- $secrets = append $secrets (dict "secretRef" (dict "name" .)) }}
          {{- end }}
          {{- range $store := .Values.offload.stores }}
            {{- with .credentialsSecretName }}
              {{- $secrets = append $secrets (dict "secretRef" (dict "name" .) "prefix" (include "geminga.storePrefix" $store)) }}
            {{- end }}
          {{- end }}
          {{- with $secrets }}
          envFrom: {{ toJson . }}
          {{- end }}
          ports:
            {{- range $name, $port := include "geminga.clientPorts" . | fromYaml }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
            {{- range $name, $port := merge (include "geminga.kafkaPorts" . | fromYaml) (include "geminga.forwardingPorts" . | fromYaml) }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
            - {name: link, containerPort: 6670}
          # The ports open once etcd answers, and the broker waits five minutes for that.
          startupProbe:
            httpGet: {path: /status.html, {{ $http }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 165
          livenessProbe:
            httpGet: {path: /status.html, {{ $http }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Not the full health check: that needs a token, and an etcd outage would remove all brokers from the service.
          readinessProbe:
            httpGet: {path: /admin/v2/brokers/ready, {{ $http }}}
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            # Lets the services stop sending new connections before the hand-over begins.
            preStop:
              sleep: {seconds: 5}
          resources: {{ toJson $values.resources }}
          {{- include "geminga.containerSecurity" . | nindent 10 }}
          volumeMounts:
            {{- include "geminga.volumeMounts" $broker | nindent 12 }}
            - {name: spill, mountPath: /var/spool/geminga}
            {{- range $values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- include "geminga.volumes" $broker | nindent 8 }}
        - {name: spill, emptyDir: {}}
        {{- range $values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
---
{{ include "geminga.disruptionBudget" $broker }}
{{- if $values.autoscaling.enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  {{- include "geminga.metadata" $broker | nindent 2 }}
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: Deployment
    name: {{ include "geminga.name" . }}-broker
  minReplicas: {{ $values.autoscaling.minReplicas }}
  maxReplicas: {{ $values.autoscaling.maxReplicas }}
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: {{ $values.autoscaling.targetCpuPercent }}}
  # Each step moves bundles and reconnects their clients, so the balancer gets time to settle between steps.
  behavior:
    {{- with $values.autoscaling.behavior }} {{ toJson . }}
    {{- else }}
    scaleUp:
      stabilizationWindowSeconds: 60
      policies: [{type: Pods, value: 2, periodSeconds: 60}]
    scaleDown:
      stabilizationWindowSeconds: 600
      policies: [{type: Pods, value: 1, periodSeconds: 300}]
    {{- end }}
{{- end }}
