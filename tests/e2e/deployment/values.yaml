# Values that use every feature of the chart.
image: { repository: registry.example.com/standfast }
redis: { replicas: 2, confirm: quorum, managed: true }
blobs: { url: s3://tasks/production }
server:
  envFrom: [{ secretRef: { name: s3-credentials } }]
  env: [{ name: OTEL_EXPORTER_OTLP_ENDPOINT, value: "http://collector:4318" }]
api:
  service: { port: 80 }
  env: [{ name: STANDFAST_LOG_FORMAT, value: text }]
scheduler: { archiveAfter: 1h }
monitoring:
  podMonitor: { enabled: true, labels: { release: prometheus } }
  prometheusUrl: http://prometheus:9090
workerDefaults:
  autoscaling: { enabled: true }
workers:
  agents:
    image: registry.example.com/agent:1.4
    command: [python, app.py]
    tokenSecret: { name: agent-token, key: token }
    concurrency: 32
    autoscaling: { minReplicas: 0 }
    livenessProbe: { exec: { command: ["true"] } }
  gpu:
    queue: gpu_jobs
    image: registry.example.com/gpu:1.4
    tokenSecret: { name: gpu-token, key: token }
    replicas: 0
    autoscaling: { enabled: false }
    nodeSelector: { gpu: "true" }
    podSecurityContext: { runAsUser: 1000 }
    securityContext: { readOnlyRootFilesystem: false }
  scripts:
    builtin: true
    args: [--secrets, /secrets]
    volumes: [{ name: secrets, secret: { secretName: step-secrets } }]
    volumeMounts: [{ name: secrets, mountPath: /secrets }]
