# Overrides compose.yaml when tests/run starts the servers with Docker: loopback ports and
# RabbitMQ's default user.
services:
  redis:
    ports: ["127.0.0.1:6379:6379"]

  rabbitmq:
    ports: ["127.0.0.1:5672:5672"]
    environment:
      RABBITMQ_DEFAULT_USER: guest
      RABBITMQ_DEFAULT_PASS: guest
