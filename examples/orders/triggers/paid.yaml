exchange: shop
routing_key: order.paid
signal:
  name: paid
  key: ${{ event.body.order }}
