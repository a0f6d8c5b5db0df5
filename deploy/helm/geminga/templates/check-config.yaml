{{- /* The value is missing after an upgrade from an earlier chart with --reuse-values. */}}
{{- if ne (toString .Values.checkConfig) "false" }}
{{- range $role := compact (list "broker" (ternary "" "bookie" (empty .Values.bookie.replicas))) }}
{{- $node := list $ $role }}
{{- $values := get $.Values $role }}
---
# Refuses an upgrade before any pod changes, if the new image does not run or does not accept the new settings.
apiVersion: v1
kind: Pod
metadata:
  {{- include "geminga.metadata" (list $ "check" $role) | nindent 2 }}
    # A sidecar would keep the pod from ending.
    sidecar.istio.io/inject: "false"
  annotations:
    linkerd.io/inject: disabled
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    geminga/config: {{ include "geminga.config" $node | toJson }}
spec:
  restartPolicy: Never
  enableServiceLinks: false
  automountServiceAccountToken: false
  securityContext: {{ toJson $.Values.podSecurityContext }}
  {{- with $.Values.imagePullSecrets }}
  imagePullSecrets: {{ toJson . }}
  {{- end }}
  {{- range $key := list "nodeSelector" "tolerations" }}
  {{- with get $.Values.broker $key }}
  {{ $key }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  containers:
    - name: check
      {{- include "geminga.image" $ | nindent 6 }}
      command:
        - /usr/bin/sh
        - -ec
        - |
          /usr/bin/geminga --version
          {{- if include "geminga.hasEarlierImage" $ }}
          echo "This release cannot check its settings."
          {{- else }}
          /usr/bin/geminga help check-config >/dev/null 2>&1 || { echo "For a release before 0.4, image.tag must begin with its version."; exit 1; }
          {{- if eq $role "broker" }}
          {{- include "geminga.brokerAddresses" $ | nindent 10 }}
          {{- end }}
          exec /usr/bin/geminga check-config /etc/geminga/{{ $role }}.toml
          {{- end }}
      env:
        # A real pod gets its address as a flag.
        {{- if eq $role "broker" }}
        - {name: GEMINGA_BROKER_ADVERTISED_HOST, value: broker.invalid}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        {{- else }}
        - {name: GEMINGA_BOOKIE_ADVERTISED, value: "bookie.invalid:3181"}
        {{- end }}
        {{- range $values.extraEnv }}
        - {{ toJson . }}
        {{- end }}
      resources:
        requests: {cpu: 10m, memory: 32Mi}
        # Some settings follow the limits.
        limits: {{ pick ($values.resources.limits | default dict) "cpu" "memory" | toJson }}
      {{- include "geminga.containerSecurity" $ | nindent 6 }}
      volumeMounts:
        {{- include "geminga.volumeMounts" $node | nindent 8 }}
  volumes:
    {{- include "geminga.volumes" $node | nindent 4 }}
{{- end }}
{{- end }}
