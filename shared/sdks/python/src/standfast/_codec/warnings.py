"""Reports what stored data and released programs rely on, and therefore cannot be an error."""

from __future__ import annotations

import functools
import logging

from .._worker.state import current

log = logging.getLogger("standfast")


@functools.lru_cache(maxsize=1024)
def warn_once(message: str) -> None:
    log.warning("%s", message)


def quoted(detail: object) -> str:
    """Returns a string that may quote a value, unless the running job has sensitive ones."""
    attempt = getattr(current.get(), "attempt", current.get())
    return "[masked]" if getattr(attempt, "is_sensitive", False) else str(detail)
