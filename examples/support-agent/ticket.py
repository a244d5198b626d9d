"""Starts the agent and waits for its reply."""

from agent import support

handle = support.start("Order 17 arrived broken")
print(f"To approve the refund: standfast answer {handle.id}/refund-1 approve", flush=True)
print(handle.id, handle.result(timeout=60))
