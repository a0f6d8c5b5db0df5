{{- if .Values.bookie.replicas }}
{{- $bookie := list . "bookie" }}
{{- $config := include "geminga.config" $bookie }}
{{- $values := .Values.bookie }}
{{- $name := printf "%s-bookie" (include "geminga.name" .) }}
{{- $readsNode := and (include "geminga.readsZoneFromNode" .) (not (include "geminga.hasEarlierImage" .)) }}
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
      {{- if $readsNode }}
      serviceAccountName: {{ $name }}
      initContainers:
        - name: zone
          {{- include "geminga.image" . | nindent 10 }}
          command: [/usr/bin/sh, -c, 'exec /usr/bin/geminga node-zone "$NODE_NAME" >/run/geminga/node/zone']
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          resources: {{ toJson $values.resources }}
          {{- include "geminga.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - {name: node, mountPath: /run/geminga/node}
            - {name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      {{- end }}
      containers:
        - name: bookie
          {{- include "geminga.image" . | nindent 10 }}
          command:
            - /usr/bin/sh
            - -ec
            - |
              # Not the pod's name in the service, because DNS caches keep the address of the previous pod for that.
              {{- include "geminga.podHost" (list . .Values.clusterTls.secretName) | nindent 14 }}
              {{- if $readsNode }}
              [ -n "$ZONE" ] || IFS= read -r ZONE </run/geminga/node/zone
              {{- end }}
              # Copies are spread over racks, which keeps them on different nodes even if bookies share one.
              exec /usr/bin/geminga bookie --config=/etc/geminga/bookie.toml "--id=$POD_NAME" "--advertised=$host:3181" \
                "--zone=$ZONE" "--rack=$NODE_NAME"
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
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
          # The disruption budget must not count on a bookie that the brokers do not reach yet.
          readinessProbe:
            httpGet: {path: "/ready?brokers=true", port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson $values.resources }}
          {{- include "geminga.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - {name: journal, mountPath: /var/lib/geminga/journal}
            - {name: data, mountPath: /var/lib/geminga/data}
            {{- include "geminga.volumeMounts" $bookie | nindent 12 }}
            {{- if $readsNode }}
            - {name: node, mountPath: /run/geminga/node, readOnly: true}
            {{- end }}
      volumes:
        {{- if $readsNode }}
        - {name: node, emptyDir: {}}
        # Only the init container gets the token.
        - name: account
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
              - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
        {{- end }}
        {{- include "geminga.volumes" $bookie | nindent 8 }}
  volumeClaimTemplates:
    {{- include "geminga.claim" (list "journal" $values.journal) | nindent 4 }}
    {{- include "geminga.claim" (list "data" $values.data) | nindent 4 }}
---
{{ include "geminga.disruptionBudget" $bookie }}
{{- end }}
