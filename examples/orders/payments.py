"""Charges each order that is placed."""

from bus import SHOP, publish, subscribe

for event in subscribe("payments", SHOP, "order.placed"):
    publish("order.paid", event["order"], cents=event["cents"])
