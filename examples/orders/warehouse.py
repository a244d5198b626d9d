"""Ships each order whose task has completed."""

from bus import TASK_EVENTS, publish, subscribe

for event in subscribe("warehouse", TASK_EVENTS, "task.completed.fulfil"):
    task = event["data"]
    publish("order.shipped", int(task["key"]), **task["result"])
