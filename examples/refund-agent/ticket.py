"""Sends a ticket to the agent, and prints its reply as it is written."""

import sys

from standfast import Client

ticket = " ".join(sys.argv[1:]) or "Order 17 arrived broken"
handle = Client().start_function("answer_ticket", {"ticket": ticket})
for event in handle.stream():
    chunk = event.get("data", {})
    if event["type"] == "retry":
        print("\n[retrying]", flush=True)
    elif chunk.get("type") == "text":
        print(chunk["text"], end="", flush=True)
    elif chunk == {"type": "tool_call", "name": "refund"}:
        print(f"To review the refund: standfast approve {handle.id} --wait", flush=True)
print()
handle.result()  # Raises if the task did not complete.
