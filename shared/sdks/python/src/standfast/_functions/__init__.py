"""The runtime of durable functions. See docs/reference/function-protocol.md."""
