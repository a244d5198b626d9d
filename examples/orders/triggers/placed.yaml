exchange: shop
routing_key: order.placed
function: fulfil
key: ${{ event.body.order }}
goal: Fulfil order ${{ event.body.order }}
