"""Places an order and prints its events: shop.py NUMBER ITEM CENTS"""

import json
import sys

from bus import SHOP, channel, publish

order, item, cents = int(sys.argv[1]), sys.argv[2], int(sys.argv[3])
queue = channel.queue_declare("", exclusive=True).method.queue
channel.queue_bind(queue, SHOP, "order.*")
publish("order.placed", order, item=item, cents=cents)

for delivery, _, body in channel.consume(queue, auto_ack=True):
    if json.loads(body)["order"] == order:
        print(delivery.routing_key, body.decode(), flush=True)
        if delivery.routing_key == "order.shipped":
            break
channel.connection.close()
