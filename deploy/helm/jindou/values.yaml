# See docs/operate/kubernetes.md.

image:
  # Required: the repository that you pushed the image to.
  repository: ""
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Three nodes tolerate one failure, and five tolerate two. Pod N is node N, counting from 1.
replicas: 3
# To lower replicas, remove the nodes from the cluster and then list their IDs here.
removedNodes: []

# The contents of wk.yaml (docs/reference/configuration.md), stored in a ConfigMap. Quote keys named "on".
# The chart overrides rootDir, the listeners of the Services, and each node's ID, address and peers.
config:
  profile: closed
  mode: release
  # Match the CPU request. Without a CPU limit, the default would follow the size of the host.
  shards: 2
  # Pods usually share their CPUs.
  pinning: never

secret:
  # An existing Secret, mounted at /etc/jindou/secrets. Empty: the name of the StatefulSet.
  name: ""
  # Variables and the keys that they read. Set one to null to omit it; the manager token is required.
  files:
    WK_MANAGERTOKEN_FILE: manager-token
    WK_CLUSTER_SECRET_FILE: cluster-secret
    WK_METRICS_TOKEN_FILE: metrics-token
    WK_AUTH_USERS_FILE: users

tls:
  # A Secret with tls.crt and tls.key for the client ports. Empty: a reverse proxy terminates TLS.
  clientSecret: ""
  # A Secret with tls.crt, tls.key and ca.crt for mutual TLS between nodes.
  clusterSecret: ""

# Kubernetes does not allow these to change after installation.
persistence:
  size: 20Gi
  # Empty: the default class.
  storageClass: ""

# Fills the first node's empty volume from a backup. Requires replicas: 1.
restore:
  from: ""
  # Further arguments of `jindou restore`.
  args: []

resources:
  requests:
    cpu: 2
    memory: 4Gi
  limits:
    memory: 4Gi

# The Service for clients. The HTTP API and the manager have a separate, internal one.
service:
  type: ClusterIP
  annotations: {}
  # For NodePort and LoadBalancer. Local preserves client addresses.
  externalTrafficPolicy: Local

# Adds the client API to the Service for clients, on port 5002, with TLS like the client ports. Requires config.clientApi.deviceFlags.
# An Ingress or load balancer for this port should check GET /health and allow bodies of 4 MiB.
clientApi:
  enabled: false

# Requires the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}

# Installs the alert rules for this release. Requires serviceMonitor.enabled.
prometheusRule:
  enabled: false
  labels: {}
  # Names of alerts to leave out.
  omit: []
  # The address of your copy of the repository, which makes the runbook links clickable.
  runbookPrefix: ""

# Spreads pods over the hosts' topology.kubernetes.io/zone. On Kubernetes 1.35 and later, also sets each node's cluster.zone.
zones:
  enabled: true
  # true leaves a pod pending instead of making the spread uneven. Hosts without the label then get no pods.
  required: false

antiAffinity:
  # false lets pods share a host if necessary, so that one failure can lose the quorum.
  required: true
  topologyKey: kubernetes.io/hostname

# Container runtimes block io_uring by default, so nodes use epoll.
seccompProfile:
  type: RuntimeDefault

# RollingUpdate or OnDelete.
updateStrategy: RollingUpdate
# Time for crash recovery and repartitioning, during which a node does not answer probes.
startupTimeoutSeconds: 3600
# At least 7 s more than limits.drainTimeMax.
terminationGracePeriodSeconds: 30
clusterDomain: cluster.local

# Copied into the pod template.
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
