"""Logs exceptions. Only the server knows all of a job's sensitive values, and can mask them."""

from __future__ import annotations

import logging
import traceback

from .state import AttemptState

log = logging.getLogger("standfast")


def log_failure(attempt: AttemptState, error: BaseException, message: str, *args: object) -> None:
    if not attempt.is_sensitive:
        return log.warning(message, *args, exc_info=error)
    # Without `exc_info`, error trackers cannot read the frames' variables either.
    log.warning(
        f"{message}\nTraceback (most recent call last):\n%s%s: [masked] (`standfast explain %s`)",
        *args,
        "".join(traceback.format_tb(error.__traceback__)),
        type(error).__name__,
        attempt.claim["task"],
    )
