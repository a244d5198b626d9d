"""The services' connection to RabbitMQ."""

import json
import os
from collections.abc import Iterator
from typing import Any

import pika

URL = os.environ.get("STANDFAST_AMQP", "amqp://guest:guest@127.0.0.1:5672/%2f")
SHOP = os.environ.get("SHOP_EXCHANGE", "shop")
TASK_EVENTS = os.environ.get("STANDFAST_AMQP_PREFIX", "standfast") + ".events"

channel = pika.BlockingConnection(pika.URLParameters(URL)).channel()
channel.confirm_delivery()
channel.exchange_declare(SHOP, "topic", durable=True)


def publish(event: str, order: int, **fields: Any) -> None:
    # An event that is published again has the same ID, so its receivers can ignore it.
    properties = pika.BasicProperties(message_id=f"{event}/{order}", delivery_mode=2)
    channel.basic_publish(SHOP, event, json.dumps({"order": order, **fields}), properties)


def subscribe(service: str, exchange: str, routing_key: str) -> Iterator[Any]:
    """Yields events from the service's queue, and acknowledges each after it was handled."""
    queue = channel.queue_declare(f"{SHOP}.{service}", durable=True).method.queue
    channel.queue_bind(queue, exchange, routing_key)
    print(f"Waiting for {routing_key}", flush=True)
    for delivery, _, body in channel.consume(queue):
        yield json.loads(body)
        channel.basic_ack(delivery.delivery_tag)
