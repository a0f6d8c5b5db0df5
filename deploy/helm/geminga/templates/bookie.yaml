{{- if .Values.bookie.replicas }}
{{- $bookie := list . "bookie" }}
{{- $config := include "geminga.config" $bookie }}
{{- $values := .Values.bookie }}
{{- $name := printf "%s-bookie" (include "geminga.name" .) }}
{{ include "geminga.configMap" $bookie }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "geminga.metadata" $bookie | nindent 2 }}
    geminga/metrics: "true"
spec:
  clusterIP: None
  # A bookie that takes no writes is not ready, but still serves reads, recovery and repair.
  publishNotReadyAddresses: true
  selector:
    {{- include "geminga.selector" $bookie | nindent 4 }}
  ports:
    - {name: bookie, port: 3181, targetPort: bookie}
    - {name: http, port: 8000, targetPort: http}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "geminga.metadata" $bookie | nindent 2 }}
  annotations:
    geminga/cluster: {{ quote .Values.cluster }}
spec:
  serviceName: {{ $name }}
  replicas: {{ $values.replicas }}
  # A bookie that is not ready must not keep others from starting.
  podManagementPolicy: Parallel
  {{- include "geminga.updateStrategy" . | nindent 2 }}
  minReadySeconds: {{ $values.minReadySeconds }}
  selector:
    matchLabels:
      {{- include "geminga.selector" $bookie | nindent 6 }}
  template:
    metadata:
      {{- include "geminga.podMetadata" (append $bookie $config) | nindent 6 }}
    spec:
      {{- include "geminga.pod" $bookie | nindent 6 }}
      containers:
        - name: bookie
          {{- include "geminga.image" . | nindent 10 }}
          args:
            - bookie
            - --config=/etc/geminga/bookie.toml
            - --id=$(POD_NAME)
            - --advertised=$(POD_NAME).{{ $name }}.{{ include "geminga.services" . }}:3181
            - --zone=$(ZONE)
            # Copies are spread over racks, which keeps them on different nodes even if bookies share one.
            - --rack=$(NODE_NAME)
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            # Kubernetes 1.35 and later copy this label from the node. Otherwise it is empty.
            - name: ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- range $values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: bookie, containerPort: 3181}
            - {name: http, containerPort: 8000}
          # /health answers while the journal is replayed, so there is no startup probe.
          livenessProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson $values.resources }}
          {{- include "geminga.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - {name: journal, mountPath: /var/lib/geminga/journal}
            - {name: data, mountPath: /var/lib/geminga/data}
            {{- include "geminga.volumeMounts" $bookie | nindent 12 }}
      volumes:
        {{- include "geminga.volumes" $bookie | nindent 8 }}
  volumeClaimTemplates:
    {{- include "geminga.claim" (list "journal" $values.journal) | nindent 4 }}
    {{- include "geminga.claim" (list "data" $values.data) | nindent 4 }}
---
{{ include "geminga.disruptionBudget" $bookie }}
{{- end }}
