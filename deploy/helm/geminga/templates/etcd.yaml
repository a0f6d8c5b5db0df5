{{- if .Values.etcd.bundled }}
{{- $etcd := list . "etcd" }}
{{- $values := .Values.etcd }}
{{- $name := printf "%s-etcd" (include "geminga.name" .) }}
{{- $scheme := include "geminga.etcdScheme" . }}
{{- $url := printf "%s://$(POD_NAME).%s.%s" $scheme $name (include "geminga.services" .) }}
# Not part of the pod template, so that replacing one member does not restart the others.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "geminga.metadata" $etcd | nindent 2 }}
data:
  ETCD_INITIAL_CLUSTER_STATE: {{ $values.clusterState }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "geminga.metadata" $etcd | nindent 2 }}
    geminga/metrics: "true"
spec:
  clusterIP: None
  # Members must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "geminga.selector" $etcd | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: http, port: 2381, targetPort: http}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "geminga.metadata" $etcd | nindent 2 }}
  annotations:
    geminga/members: {{ include "geminga.etcdMembers" . | quote }}
spec:
  serviceName: {{ $name }}
  replicas: {{ $values.replicas }}
  podManagementPolicy: Parallel
  {{- include "geminga.updateStrategy" . | nindent 2 }}
  minReadySeconds: 10
  selector:
    matchLabels:
      {{- include "geminga.selector" $etcd | nindent 6 }}
  template:
    metadata:
      {{- include "geminga.podMetadata" (append $etcd "") | nindent 6 }}
    spec:
      {{- include "geminga.pod" $etcd | nindent 6 }}
      containers:
        - name: etcd
          image: {{ quote $values.image }}
          command: [/usr/local/bin/etcd]
          args:
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls={{ $url }}:2379
            - --initial-advertise-peer-urls={{ $url }}:2380
            - --initial-cluster={{ include "geminga.etcdMembers" . }}
            - --initial-cluster-token={{ $name }}.{{ .Release.Namespace }}
            - --auto-compaction-retention=1h
            {{- if eq $scheme "https" }}
            {{- range $prefix := list "--" "--peer-" }}
            - {{ $prefix }}cert-file=/run/geminga/cluster-tls/tls.crt
            - {{ $prefix }}key-file=/run/geminga/cluster-tls/tls.key
            - {{ $prefix }}trusted-ca-file=/run/geminga/cluster-tls/ca.crt
            - {{ $prefix }}client-cert-auth
            {{- end }}
            # Peers still need a certificate of the cluster CA. This skips only the reverse DNS lookup of their address.
            - --peer-skip-client-san-verification
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          envFrom:
            - configMapRef: {name: {{ $name }}}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: http, containerPort: 2381}
          startupProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 12
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            {{- if gt (int $values.replicas) 1 }}
            # The next member must not go down while clients may still get this one's previous address.
            initialDelaySeconds: {{ dig "dnsCacheSeconds" 30 $values }}
            {{- end }}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson $values.resources }}
          {{- include "geminga.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd}
            {{- if eq $scheme "https" }}
            - {name: cluster-tls, mountPath: /run/geminga/cluster-tls, readOnly: true}
      volumes:
        - name: cluster-tls
          secret: {secretName: {{ quote .Values.clusterTls.secretName }}, defaultMode: 0440}
            {{- end }}
  volumeClaimTemplates:
    {{- include "geminga.claim" (list "data" $values.data) | nindent 4 }}
---
{{ include "geminga.disruptionBudget" $etcd }}
{{- end }}
