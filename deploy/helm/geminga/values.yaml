# docs/operations/kubernetes.md explains these values. The chart installs only with tls, clusterTls and auth, or with insecure.

# Allows an installation without TLS, mutual TLS or authentication.
insecure: false

# The cluster's name. It is part of every metadata key and cannot change.
cluster: geminga
# Where topics are stored by default. With "object", which needs offload.url, bookie.replicas may be 0.
storageClass: bookkeeper
# Ensemble size, write quorum and ack quorum.
quorum: 3/3/2
log: info
logFormat: json
# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local

image:
  # No image is published. Build deploy/docker/Dockerfile and push it to your registry.
  repository: geminga
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Runs a pod that updates a bookie or etcd member only while all others are ready. It needs a Role, and an image of release
# 0.3 or later. If false, Kubernetes updates them, and may stop one while another is down.
gatedRollout: true
# Before an upgrade changes anything, a pod with the new image checks the new settings.
checkConfig: true

# TLS for clients. It closes the brokers' plain ports, unless plainPorts is set.
tls:
  # A secret with tls.crt and tls.key, and ca.crt for the ServiceMonitor and backups.
  secretName: ""
  # A secret with ca.crt. Clients may then authenticate with a certificate of that CA.
  clientCaSecretName: ""
  # Keeps ports 6650 and 8080 open while clients move to TLS. Needs insecure.
  plainPorts: false

# Mutual TLS between brokers, bookies and the bundled etcd.
clusterTls:
  # A secret with tls.crt, tls.key and ca.crt. Use that CA for nothing else.
  secretName: ""

auth:
  # A secret with the key that verifies tokens, as token.key.
  tokenSecretName: ""
  # "secret" for a shared key (HS256), "public" for a public key (RS256, ES256).
  tokenKeyType: secret
  superUsers: [admin]
  metricsRoles: [prometheus]

# The Kafka protocol: port 9092, or 9093 with TLS.
kafka:
  enabled: false
  # HOST:PORT under which outside clients reach port 9094 of the external service, such as geminga.example.com:9094.
  externalAddress: ""
  # Named listeners, as in the key kafka_listeners. $POD_IP stands for the broker's address.
  listeners: []
  # The namespace of clients that name none.
  namespace: public/default

# MQTT, also over WebSocket: port 1883, or 8883 with TLS.
mqtt:
  enabled: false
  # The namespace of clients that name none.
  namespace: public/default

# AMQP 0-9-1: port 5672, or 5671 with TLS.
amqp:
  enabled: false
  # The namespace of the virtual host "/".
  namespace: public/default

# NSQ: port 4150 with or without TLS, and HTTP on port 4151, or 4152 with TLS.
nsq:
  enabled: false
  # The namespace of all NSQ clients.
  namespace: public/default

# RocketMQ's gRPC and Remoting: port 8081 with or without TLS.
rocketmq:
  enabled: false
  # HOST:PORT under which all Remoting clients reach the external service. Without it they get the addresses of pods.
  externalAddress: ""
  # The namespace of clients that name none.
  namespace: public/default

broker:
  # Used if autoscaling is disabled.
  replicas: 2
  autoscaling:
    enabled: true
    minReplicas: 2
    maxReplicas: 8
    # Percent of resources.requests.cpu.
    targetCpuPercent: 70
    # The autoscaler's behavior. Default: up by two pods a minute; after ten minutes of low load, down by one in five minutes.
    behavior: {}
  # Clients stay on the address that they came by, and brokers relay to a topic's owner. external.enabled implies it.
  relay: false
  # Clients inside the cluster first connect to a broker in their own zone, and so never to a zone that is cut off. Needs Kubernetes 1.31.
  preferSameZone: false
  # With TLS, the broker or bookie with the address 10.1.2.3 advertises 10-1-2-3.DOMAIN. Default: NAMESPACE.pod.CLUSTER-DOMAIN.
  podDomain: ""
  # Further keys of [broker], such as {service: {cache: 256MiB}}.
  config: {}
  resources:
    requests: {cpu: "1", memory: 2Gi}
    limits: {memory: 2Gi}
  # One pod per node, and equal numbers per zone: "required", "preferred" or "none".
  spread: {nodes: preferred, zones: preferred}
  terminationGracePeriodSeconds: 60
  # Annotations of the brokers' service account, for example a cloud role for offloading.
  serviceAccountAnnotations: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

bookie:
  # Lower this with deploy/helm/remove-bookies.
  replicas: 3
  # Bookies read their zone from their node, which needs a ClusterRole. "auto" turns that on for an installation on
  # Kubernetes before 1.35, and leaves it as it is in an upgrade.
  zoneFromNode: auto
  # An empty storageClass selects the default class.
  journal: {size: 10Gi, storageClass: ""}
  data: {size: 100Gi, storageClass: ""}
  # Further keys of [bookie], such as {store: {write_cache: 256MiB}}.
  config: {}
  resources:
    requests: {cpu: "1", memory: 2Gi}
    limits: {memory: 2Gi}
  spread: {nodes: required, zones: preferred}
  # The pause between two bookies of a rolling update, in which repair restores the copies that the first one missed.
  minReadySeconds: 60
  terminationGracePeriodSeconds: 60
  extraEnv: []
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

etcd:
  # Runs etcd as part of the release. Set it to false to use externalEtcd.
  bundled: true
  # 1, 3 or 5. It cannot change after the installation.
  replicas: 3
  # Uses clusterTls for etcd too, if that is set. An installed etcd cannot switch between plain and TLS.
  tls: true
  # Set it to "existing" to replace a member that lost its volume.
  clusterState: new
  # How long the cluster's DNS may answer with a pod's previous address. A member is not ready before that.
  dnsCacheSeconds: 30
  image: gcr.io/etcd-development/etcd:v3.6.16
  data: {size: 8Gi, storageClass: ""}
  resources:
    requests: {cpu: 250m, memory: 1Gi}
    limits: {memory: 2Gi}
  spread: {nodes: required, zones: preferred}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

externalEtcd:
  # The client URLs of all members.
  endpoints: []
  # A secret with ca.crt. Required for https.
  caSecretName: ""
  # A secret with tls.crt and tls.key, if etcd asks for a client certificate.
  clientCertSecretName: ""
  user: ""
  # A secret with the user's password, as password.
  passwordSecretName: ""

# Tiered storage. It is enabled by url.
offload:
  # s3://bucket/prefix, gs://bucket/prefix or az://container/prefix
  url: ""
  region: ""
  endpoint: ""
  # A secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  credentialsSecretName: ""
  # More stores, for some tenants. Each has a permanent name, a url and tenants, and optionally region, endpoint,
  # pathStyle, encryptionKey (an S3 KMS key) and credentialsSecretName. Without a secret it uses the credentials above.
  # - {name: acme, url: "s3://acme-history/geminga", tenants: [acme], credentialsSecretName: acme-keys}
  stores: []

# Backups of everything to a bucket. They are enabled by schedule.
backup:
  # In the format of cron, such as "0 * * * *".
  schedule: ""
  # s3://bucket/prefix, gs://bucket/prefix or az://container/prefix
  url: ""
  region: ""
  endpoint: ""
  # The number of backups that stay.
  keep: 30
  # When a second job reads and checks the whole of the newest backup. "" turns that off.
  verifySchedule: "@weekly"
  # A job fails after this time. 0 sets no limit.
  deadlineSeconds: 86400
  # A secret whose keys become environment variables, or a service account that may write to the bucket.
  credentialsSecretName: ""
  serviceAccountName: ""
  # With authentication: a secret with the token of a super user, as token.
  tokenSecretName: ""
  # More flags of `geminga backup create`, such as --refer-to-offloaded.
  extraArgs: []
  podAnnotations: {}
  podLabels: {}
  resources:
    requests: {cpu: 100m, memory: 256Mi}

# Workers for functions and connectors. Read docs/operations/functions.md first: a function can act as a super user.
functions:
  enabled: false
  # No image is published. Build deploy/functions/Dockerfile and push it to your registry.
  image: geminga-functions:0.5.0
  replicas: 2
  # With tls: a secret with tls.crt and tls.key for the service and the pods, and ca.crt. It must have the CA of tls.secretName.
  tlsSecretName: ""
  # With authentication: a secret with the token of a super user, as token.
  tokenSecretName: ""
  javaOptions: -XX:MaxRAMPercentage=50
  resources:
    requests: {cpu: 500m, memory: 2Gi}
    limits: {memory: 2Gi}
  spread: {nodes: preferred, zones: preferred}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []

# One address for clients outside Kubernetes.
external:
  enabled: false
  # LoadBalancer or NodePort.
  type: LoadBalancer
  annotations: {}
  loadBalancerSourceRanges: []

# Needs the Prometheus operator.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}
  # With authentication: a secret with the token of one of auth.metricsRoles, as token.
  tokenSecretName: ""

# On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
