# A whole installation on one machine: `docker compose up --build`.
#
# The api answers at http://127.0.0.1:8080. It listens beyond its own loopback
# only once a token exists, so `setup` makes the first one before it starts and
# keeps it in a volume of its own; read it with
#
#     docker compose run --rm --no-deps --entrypoint cat setup \
#         /var/lib/standfast/setup/admin.token
#
# and pass it as STANDFAST_TOKEN. Once you have noted it down, delete it there:
#
#     docker compose run --rm --no-deps --entrypoint rm setup \
#         /var/lib/standfast/setup/admin.token
#
# `setup` makes no second token while one exists. If the first is lost, make
# another:
#
#     docker compose run --rm --entrypoint standfast setup \
#         token create --role admin --principal user:admin
#
# More workers: docker compose up -d --scale worker-default=3

name: standfast

x-standfast: &standfast
  image: standfast:local
  build: .
  restart: unless-stopped
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  networks: [inside]

# Every process reads the same settings; flags of the same names would do too.
x-settings: &settings
  STANDFAST_REDIS: redis://redis:6379
  STANDFAST_AMQP: amqp://standfast:${RABBITMQ_PASSWORD:-standfast}@rabbitmq:5672/%2f
  STANDFAST_BLOBS: file:///var/lib/standfast/blobs
  # Health and metrics, inside the container only: the health check runs there.
  STANDFAST_ADMIN_ADDR: 127.0.0.1:9090

x-healthy: &healthy
  test: [CMD, standfast, health, --admin-addr, "127.0.0.1:9090"]
  interval: 10s
  timeout: 5s
  retries: 3
  start_period: 30s

x-needs: &needs
  redis: { condition: service_healthy }
  rabbitmq: { condition: service_healthy }

services:
  # The records. Effects that cannot be undone need a store that syncs every
  # write, and nothing may be evicted to make room: an evicted lease or
  # idempotency record is work done twice.
  redis:
    # A minor version, here and below, so that only patches come by themselves:
    # see "Upgrading RabbitMQ and Redis" in docs/guides/operations.md.
    image: redis:8.10
    command:
      - redis-server
      - --appendonly
      - "yes"
      - --appendfsync
      - always
      - --maxmemory-policy
      - noeviction
      - --save
      - ""
    volumes: ["redis:/data"]
    networks: [inside]
    restart: unless-stopped
    stop_grace_period: 30s
    healthcheck:
      # `ping` answers with an error while the log is being loaded.
      test: [CMD-SHELL, "redis-cli ping | grep -q PONG"]
      interval: 5s
      timeout: 3s
      retries: 5
      start_period: 30s

  # The messages. They only wake; losing this volume loses no work.
  rabbitmq:
    image: rabbitmq:4.4
    # The node's name, and with it its data folder, follows the host name.
    hostname: rabbitmq
    environment:
      RABBITMQ_DEFAULT_USER: standfast
      # Not published beyond this file's network; set RABBITMQ_PASSWORD where
      # others can reach that network. It counts at the volume's first start.
      RABBITMQ_DEFAULT_PASS: ${RABBITMQ_PASSWORD:-standfast}
    volumes: ["rabbitmq:/var/lib/rabbitmq"]
    networks: [inside]
    restart: unless-stopped
    stop_grace_period: 60s
    healthcheck:
      test: [CMD, rabbitmq-diagnostics, --quiet, check_port_connectivity]
      # Each check starts an Erlang node of its own, so not too often.
      interval: 15s
      timeout: 10s
      retries: 5
      start_period: 60s

  # Runs to its end at each `up`. The token goes to a file that only its owner
  # may read, under another name until it is complete; where a token exists
  # already, nothing is printed and nothing is written.
  setup:
    <<: *standfast
    restart: "no"
    depends_on: *needs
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
    <<: *standfast
    command: [api]
    depends_on:
      <<: *needs
      setup: { condition: service_completed_successfully }
    environment:
      <<: *settings
      # All addresses of the container, of which only the published one is
      # reached from outside.
      STANDFAST_LISTEN: 0.0.0.0:8080
    ports: ["127.0.0.1:8080:8080"]
    volumes: ["blobs:/var/lib/standfast/blobs"]
    healthcheck: *healthy
    stop_grace_period: 20s

  # Any number may run; they share the partitions out among themselves.
  scheduler:
    <<: *standfast
    command: [scheduler]
    depends_on: *needs
    environment: *settings
    volumes: ["blobs:/var/lib/standfast/blobs"]
    healthcheck: *healthy
    stop_grace_period: 20s

  # A worker that is told to end finishes what fits in its grace period and
  # hands back the rest, so it is given longer than that before it is killed.
  worker-default:
    <<: *standfast
    command: [worker]
    depends_on: *needs
    environment:
      <<: *settings
      STANDFAST_QUEUE: default
      STANDFAST_CONCURRENCY: "8"
    volumes: ["blobs:/var/lib/standfast/blobs"]
    healthcheck: *healthy
    stop_grace_period: 60s

  # Long attempts on a queue of their own, so that they hold up nothing short.
  worker-research:
    <<: *standfast
    command: [worker]
    depends_on: *needs
    environment:
      <<: *settings
      STANDFAST_QUEUE: research
      STANDFAST_CONCURRENCY: "2"
    volumes: ["blobs:/var/lib/standfast/blobs"]
    healthcheck: *healthy
    stop_grace_period: 60s

networks:
  inside:

volumes:
  redis:
  rabbitmq:
  blobs:
  setup:
