# A whole installation on one machine: `docker compose up --build`.
#
# The API listens at http://127.0.0.1:8080. Every request needs a token, so `setup` creates one
# and stores it in a volume. Read it with
#
#     docker compose run --rm --no-deps --entrypoint cat setup \
#         /var/lib/standfast/setup/admin.token
#
# and set it as STANDFAST_TOKEN. After saving it elsewhere, delete the file:
#
#     docker compose run --rm --no-deps --entrypoint rm setup \
#         /var/lib/standfast/setup/admin.token
#
# `setup` only creates the first token. If you lose it, create another:
#
#     docker compose run --rm --entrypoint standfast setup \
#         token create --role admin --principal user:admin
#
# Diagnostics:  docker compose run --rm scheduler doctor
# More workers: docker compose up -d --scale worker-default=3

name: standfast

x-standfast: &standfast
  image: standfast:local
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  networks: [inside]

x-process: &process
  <<: *standfast
  # Only `setup` builds the image, because concurrent builds of one tag conflict.
  pull_policy: never
  depends_on:
    redis: { condition: service_healthy }
    rabbitmq: { condition: service_healthy }
    setup: { condition: service_completed_successfully }
  restart: unless-stopped
  # Compose cannot percent-encode, and the password may contain characters such as `/` or `@`.
  entrypoint:
    - tini
    - --
    - sh
    - -euc
    - |
      encoded=$$(printf %s "$$RABBITMQ_PASSWORD" | od -An -v -tx1 | tr -d '\n' | tr ' ' %)
      export STANDFAST_AMQP="amqp://standfast:$$encoded@rabbitmq:5672/%2f"
      exec standfast "$$@"
    - sh
  volumes: ["blobs:/var/lib/standfast/blobs"]
  healthcheck:
    test: [CMD, standfast, health, --admin-addr, "127.0.0.1:9090"]
    interval: 10s
    timeout: 5s
    retries: 3
    start_period: 30s

# Settings shared by all processes.
x-settings: &settings
  STANDFAST_REDIS: redis://redis:6379
  RABBITMQ_PASSWORD: ${RABBITMQ_PASSWORD:-standfast}
  STANDFAST_BLOBS: file:///var/lib/standfast/blobs
  # Serves health checks and metrics inside the container only.
  STANDFAST_ADMIN_ADDR: 127.0.0.1:9090

services:
  # Stores all task state. The services refuse a Redis that does not sync every write, or that
  # may evict records.
  redis:
    # Minor versions are pinned, so that a pull only fetches patches. See "Upgrading RabbitMQ and
    # Redis" in docs/guides/operations.md.
    image: redis:8.8
    command:
      - redis-server
      - --appendonly
      - "yes"
      - --appendfsync
      - always
      # Near this limit, Standfast rejects new tasks. Without one, the kernel would kill Redis.
      - --maxmemory
      - ${REDIS_MAXMEMORY:-1gb}
      - --maxmemory-policy
      - noeviction
      - --save
      - ""
    volumes: ["redis:/data"]
    networks: [inside]
    restart: unless-stopped
    stop_grace_period: 30s
    healthcheck:
      # `ping` returns an error while Redis loads its data.
      test: [CMD-SHELL, "redis-cli ping | grep -q PONG"]
      interval: 5s
      timeout: 3s
      retries: 5
      start_period: 30s

  # Delivers messages. Losing this volume loses no accepted task.
  rabbitmq:
    image: rabbitmq:4.2
    # Also applies to the health check. As root, an early check would create an Erlang cookie that
    # the server cannot read.
    user: rabbitmq
    # The host name determines the node's name and data directory.
    hostname: rabbitmq
    environment:
      RABBITMQ_DEFAULT_USER: standfast
      # RabbitMQ is only reachable on the internal network. If others can reach that, set
      # RABBITMQ_PASSWORD, in ASCII characters, before the first start.
      RABBITMQ_DEFAULT_PASS: ${RABBITMQ_PASSWORD:-standfast}
    volumes: ["rabbitmq:/var/lib/rabbitmq"]
    networks: [inside]
    restart: unless-stopped
    stop_grace_period: 60s
    healthcheck:
      test: [CMD, rabbitmq-diagnostics, --quiet, check_port_connectivity]
      # Each check starts an Erlang node, so keep them infrequent.
      interval: 15s
      timeout: 10s
      retries: 5
      start_period: 60s

  # Runs on every `up`. If no token exists, it creates one and writes it atomically to a file that
  # only its owner can read.
  setup:
    <<: *standfast
    build: .
    restart: "no"
    depends_on:
      redis: { condition: service_healthy }
    environment: *settings
    entrypoint: [tini, --, sh, -euc]
    command:
      - |
        umask 077
        cd /var/lib/standfast/setup
        standfast token create --role admin --principal user:admin --if-none > admin.token.new
        if [ -s admin.token.new ]; then
            mv admin.token.new admin.token
            echo "the first admin token is in the volume 'setup'; see compose.yaml"
        else
            rm admin.token.new
        fi
    volumes: ["setup:/var/lib/standfast/setup"]

  api:
    <<: *process
    command: [api]
    environment:
      <<: *settings
      # Listens on all container interfaces. The port is only published on the host's loopback.
      STANDFAST_LISTEN: 0.0.0.0:8080
    ports: ["127.0.0.1:8080:8080"]
    stop_grace_period: 20s

  # Can be scaled: schedulers share the partitions automatically.
  scheduler:
    <<: *process
    command: [scheduler]
    environment: *settings
    stop_grace_period: 20s

  # `stop_grace_period` exceeds the worker's own grace period, so that it can hand back unfinished
  # attempts before it is killed.
  worker-default:
    <<: *process
    command: [worker]
    environment:
      <<: *settings
      STANDFAST_QUEUE: default
      STANDFAST_CONCURRENCY: "8"
    stop_grace_period: 60s

  # A separate queue keeps long attempts from delaying short ones.
  worker-research:
    <<: *process
    command: [worker]
    environment:
      <<: *settings
      STANDFAST_QUEUE: research
      STANDFAST_CONCURRENCY: "2"
    stop_grace_period: 60s

networks:
  inside:

volumes:
  redis:
  rabbitmq:
  blobs:
  setup:
