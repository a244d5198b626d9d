"""Keeps the values of a sensitive job out of messages."""

from __future__ import annotations

from .._worker.state import current


def quoted(detail: object) -> str:
    """Returns a string that may quote a value, unless the running job has sensitive ones."""
    attempt = getattr(current.get(), "attempt", current.get())
    return "[masked]" if getattr(attempt, "is_sensitive", False) else str(detail)
