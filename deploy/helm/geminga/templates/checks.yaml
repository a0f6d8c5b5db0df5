{{- /* Refuses combinations of values that cannot work. values.schema.json checks single values. Renders nothing. */}}
{{- $v := .Values }}
{{- $name := include "geminga.name" . }}
{{- $external := $v.externalEtcd }}
{{- $endpoints := include "geminga.etcdEndpoints" . }}
{{- $authenticates := include "geminga.authenticates" . }}

{{- if or (gt (len $name) 45) (not (regexMatch "^[a-z][a-z0-9-]*$" $name)) }}
  {{- fail (printf "the name prefix %s must start with a letter and have at most 45 letters, digits and hyphens. Choose another release name." $name) }}
{{- end }}

{{- $quorum := splitList "/" $v.quorum }}
{{- $ensemble := index $quorum 0 | atoi }}
{{- $write := index $quorum 1 | atoi }}
{{- if or (gt $write $ensemble) (gt (index $quorum 2 | atoi) $write) }}
  {{- fail (printf "quorum is %s, but needs ensemble size >= write quorum >= ack quorum, such as 3/3/2." $v.quorum) }}
{{- end }}
{{- if eq (toString $v.storageClass) "object" }}
  {{- if not $v.offload.url }}{{ fail "storageClass is object, but there is no store. Set offload.url." }}{{ end }}
{{- else if lt (int $v.bookie.replicas) $ensemble }}
  {{- fail (printf "bookie.replicas is %d, but quorum %s needs %d bookies. Add bookies or lower the quorum." (int $v.bookie.replicas) $v.quorum $ensemble) }}
{{- end }}

{{- with $v.broker.autoscaling }}
  {{- if and .enabled (gt (int .minReplicas) (int .maxReplicas)) }}
    {{- fail (printf "broker.autoscaling.minReplicas (%d) exceeds maxReplicas (%d)." (int .minReplicas) (int .maxReplicas)) }}
  {{- end }}
  {{- if and .enabled (not (dig "resources" "requests" "cpu" "" $v.broker)) }}
    {{- fail "broker.autoscaling needs broker.resources.requests.cpu, because its target is a share of that." }}
  {{- end }}
{{- end }}

{{- if $v.etcd.bundled }}
  {{- if compact (values $external) }}
    {{- fail "externalEtcd is set, but the bundled etcd would be used. Set etcd.bundled=false." }}
  {{- end }}
{{- else if not $external.endpoints }}
  {{- fail "etcd.bundled is false. Set externalEtcd.endpoints to the client URLs of all etcd members." }}
{{- else if and (contains "https://" $endpoints) (contains "http://" $endpoints) }}
  {{- fail "externalEtcd.endpoints mixes http and https. Use one scheme." }}
{{- else if and (contains "https://" $endpoints) (not $external.caSecretName) }}
  {{- fail "externalEtcd.endpoints use https. Set externalEtcd.caSecretName." }}
{{- else if and (contains "http://" $endpoints) (or $external.caSecretName $external.clientCertSecretName) }}
  {{- fail "externalEtcd has certificates, but its endpoints use http. Use https." }}
{{- else if ne (empty $external.user) (empty $external.passwordSecretName) }}
  {{- fail "externalEtcd.user and externalEtcd.passwordSecretName must be set together." }}
{{- end }}

{{- if and (not $v.tls.secretName) (or $v.tls.clientCaSecretName $v.tls.plainPorts) }}
  {{- fail "tls.clientCaSecretName and tls.plainPorts need tls.secretName." }}
{{- end }}
{{- if and $v.clusterTls.secretName (has $v.clusterTls.secretName (list $v.tls.secretName $v.tls.clientCaSecretName)) }}
  {{- fail "clusterTls.secretName is also used for clients. Every certificate of the cluster CA has full access, so give it its own CA and secret." }}
{{- end }}
{{- if and (not $v.offload.url) (compact (values $v.offload)) }}
  {{- fail "offload has settings, but no store. Set offload.url." }}
{{- end }}
{{- if and $v.serviceMonitor.enabled $authenticates (not (and $v.serviceMonitor.tokenSecretName $v.auth.metricsRoles)) }}
  {{- fail "with authentication, the ServiceMonitor needs serviceMonitor.tokenSecretName, with the token of a role in auth.metricsRoles." }}
{{- end }}
{{- with $v.backup }}
  {{- if and .schedule (not (and .url .keep)) }}
    {{- fail "backup.schedule needs backup.url and backup.keep." }}
  {{- else if and .url (not .schedule) }}
    {{- fail "backup has a url, but would never run. Set backup.schedule." }}
  {{- else if and .schedule $authenticates (not .tokenSecretName) }}
    {{- fail "with authentication, backups need backup.tokenSecretName, with the token of a super user." }}
  {{- end }}
{{- end }}

{{- if not $v.insecure }}
  {{- $gaps := list }}
  {{- if not $v.tls.secretName }}{{ $gaps = append $gaps "clients have no TLS (tls.secretName)" }}{{ end }}
  {{- if $v.tls.plainPorts }}{{ $gaps = append $gaps "the plain ports are open (tls.plainPorts)" }}{{ end }}
  {{- if not $authenticates }}{{ $gaps = append $gaps "clients are not authenticated (auth.tokenSecretName)" }}{{ end }}
  {{- if not $v.clusterTls.secretName }}{{ $gaps = append $gaps "nodes have no mutual TLS (clusterTls.secretName)" }}{{ end }}
  {{- if $v.etcd.bundled }}
    {{- if not $v.etcd.tls }}{{ $gaps = append $gaps "etcd has no TLS (etcd.tls)" }}{{ end }}
  {{- else if contains "http://" $endpoints }}
    {{- $gaps = append $gaps "etcd has no TLS (externalEtcd.endpoints)" }}
  {{- else if not (or $external.user $external.clientCertSecretName) }}
    {{- $gaps = append $gaps "etcd has no credentials (externalEtcd.user or externalEtcd.clientCertSecretName)" }}
  {{- end }}
  {{- if $gaps }}
    {{- fail (printf "this installation would be unprotected: %s. Set these values (see examples/secure.yaml), or set insecure=true." (join "; " $gaps)) }}
  {{- end }}
{{- end }}

{{- /* Changes that would cut an installed cluster off from its metadata. `helm template` cannot look these up. */}}
{{- $bookies := lookup "apps/v1" "StatefulSet" .Release.Namespace (print $name "-bookie") }}
{{- with $bookies | default (lookup "apps/v1" "Deployment" .Release.Namespace (print $name "-broker")) }}
  {{- $installed := dig "metadata" "annotations" "geminga/cluster" $v.cluster . }}
  {{- if ne $installed $v.cluster }}
    {{- fail (printf "cluster is %s, but the installed nodes belong to %s. A cluster cannot be renamed." $v.cluster $installed) }}
  {{- end }}
{{- end }}
{{- with and $v.etcd.bundled (lookup "apps/v1" "StatefulSet" .Release.Namespace (print $name "-etcd")) }}
  {{- $members := include "geminga.etcdMembers" $ }}
  {{- $installed := dig "metadata" "annotations" "geminga/members" $members . }}
  {{- if ne $installed $members }}
    {{- fail (printf "the bundled etcd cannot change its members (%s). Keep etcd.replicas, and set etcd.tls=false if it was installed without TLS." $installed) }}
  {{- end }}
{{- end }}

{{- /* A drained bookie is not ready. */}}
{{- range untilStep (int $v.bookie.replicas) (int (dig "spec" "replicas" 0 $bookies)) 1 }}
  {{- $pod := printf "%s-bookie-%d" $name . }}
  {{- range dig "status" "conditions" list (lookup "v1" "Pod" $.Release.Namespace $pod) }}
    {{- if and (eq .type "Ready") (eq .status "True") }}
      {{- fail (printf "bookie.replicas would remove %s, which is not drained. Use deploy/helm/remove-bookies." $pod) }}
    {{- end }}
  {{- end }}
{{- end }}
