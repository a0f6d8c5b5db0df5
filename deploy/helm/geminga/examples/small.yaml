# Add this to secure.yaml for three nodes with 2 cores and 4 GiB each.
broker:
  autoscaling: {maxReplicas: 3}
  resources:
    requests: {cpu: 400m, memory: 768Mi}
    limits: {memory: 768Mi}
bookie:
  resources:
    requests: {cpu: 400m, memory: 768Mi}
    limits: {memory: 768Mi}
etcd:
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 1Gi}
