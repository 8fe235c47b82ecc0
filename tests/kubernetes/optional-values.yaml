# Options that the API server validates but no scenario runs.
image: { tag: test, pullPolicy: Always, pullSecrets: [{ name: registry }] }
replicas: 1
config: { clientTls: gateway }
secret: { files: { WK_AUTH_USERS_FILE: null, WK_WEBHOOK_SECRET_FILE: webhook-secret } }
persistence: { size: 1Ti, storageClass: ssd }
restore: { from: "s3://backups/chat", args: [--at, "2026-01-01T00:00:00Z"] }
service: { type: LoadBalancer, annotations: { example.com/tls: "true" } }
serviceMonitor: { enabled: true, labels: { release: prometheus } }
prometheusRule: { enabled: true, labels: { release: prometheus }, omit: [ClockSkew], runbookPrefix: "https://git.example.com/jindou/" }
zones: { required: true }
antiAffinity: { required: false }
updateStrategy: OnDelete
clusterDomain: example.internal
podAnnotations: { example.com/owner: chat }
podLabels: { team: chat }
nodeSelector: { disk: ssd }
tolerations: [{ key: dedicated, operator: Exists }]
topologySpreadConstraints:
  - { maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: DoNotSchedule, labelSelector: { matchLabels: { team: chat } } }
priorityClassName: high
extraEnv: [{ name: TZ, value: UTC }]
