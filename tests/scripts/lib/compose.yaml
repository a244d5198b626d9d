# Laid over compose.yaml by tests/run where neither service answers and only
# Docker can start them: published on loopback, with RabbitMQ's usual test user.
services:
  redis:
    ports: ["127.0.0.1:6379:6379"]

  rabbitmq:
    ports: ["127.0.0.1:5672:5672"]
    environment:
      RABBITMQ_DEFAULT_USER: guest
      RABBITMQ_DEFAULT_PASS: guest
