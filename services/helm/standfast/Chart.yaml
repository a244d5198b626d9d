apiVersion: v2
name: standfast
description: The Standfast API, schedulers and workers, on your own Redis and RabbitMQ
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.25.0-0"
