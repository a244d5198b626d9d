# The server image. Build it from the repository's Dockerfile and push it to your own registry.
image:
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
imagePullSecrets: []

redis:
  # The Secret with the Redis URL. The pods refuse a Redis that could lose acknowledged work: see
  # "Durability" in docs/guides/deployment.md.
  urlSecret: { name: standfast, key: redis-url }
  # Sets STANDFAST_REDIS_REPLICAS: the number of replicas that can be promoted.
  replicas: 0
  # Which nodes confirm a write: `all`, or a `quorum`, which is recommended with two replicas.
  confirm: all
  # Declares that a service without an append-only file always promotes a replica.
  managed: false

amqp:
  # The Secret with the RabbitMQ URL, or several separated by commas.
  urlSecret: { name: standfast, key: amqp-url }

# Set either `url` or `existingClaim`.
blobs:
  # s3://bucket/prefix. Pass the AWS_* variables in `server.env` or `server.envFrom`.
  url: ""
  # A ReadWriteMany PersistentVolumeClaim.
  existingClaim: ""

# Applies to the API, the schedulers and the built-in workers, but not to SDK workers.
server:
  env: []
  envFrom: []
  serviceAccountName: ""

# `api`, `scheduler` and each worker also accept: env, envFrom, resources, serviceAccountName,
# podAnnotations, podLabels, podSecurityContext, securityContext, nodeSelector, tolerations,
# affinity, volumes and volumeMounts.
api:
  replicas: 2
  service: { type: ClusterIP, port: 8080 }
  resources:
    requests: { cpu: 250m, memory: 256Mi }

scheduler:
  replicas: 2
  # How long a finished task stays in Redis before it moves to the blob store, such as 1h.
  archiveAfter: ""
  resources:
    requests: { cpu: 100m, memory: 128Mi }

# One Deployment for each entry. The key is the queue's name, unless `queue` is set. It has at most
# 16 lowercase letters, digits and dashes.
workers: {}
#  default:
#    image: registry.example.com/my-agent:1.4
#    command: [python, app.py]
#    tokenSecret: { name: standfast-worker, key: token }
#    autoscaling: { enabled: true, maxReplicas: 20 }
#  scripts:
#    builtin: true    # runs `exec` and `http` steps

# Merged into each entry of `workers`.
workerDefaults:
  replicas: 1
  concurrency: 8
  # Must exceed the worker's own grace period: 20 s in the SDKs, and 30 s in the built-in worker.
  terminationGracePeriodSeconds: 60
  resources:
    requests: { cpu: 250m, memory: 256Mi }
  autoscaling:
    enabled: false
    minReplicas: 1
    maxReplicas: 10
    # How long demand must stay low before a pod is removed.
    scaleDownSeconds: 300

monitoring:
  # Creates a PodMonitor for the Prometheus Operator.
  podMonitor: { enabled: false, labels: {} }
  # Where KEDA queries the metrics. Required for autoscaling.
  prometheusUrl: ""
