"""Reports conversions that released programs rely on, and that therefore cannot be errors."""

from __future__ import annotations

import functools
import logging

log = logging.getLogger("standfast")


@functools.lru_cache(maxsize=1024)
def warn_once(message: str) -> None:
    log.warning("%s", message)
