"""Logs exceptions. Only the server knows all of a job's sensitive values, and can mask them."""

from __future__ import annotations

import logging
import os
import traceback

from .state import AttemptState

log = logging.getLogger("standfast")

SDK_FOLDER = os.path.dirname(os.path.dirname(__file__)) + os.sep


def log_failure(attempt: AttemptState, error: BaseException, message: str, *args: object) -> None:
    frames = error.__traceback__
    while frames and frames.tb_frame.f_code.co_filename.startswith(SDK_FOLDER):
        frames = frames.tb_next
    frames = frames or error.__traceback__  # The SDK itself has failed.
    if not attempt.is_sensitive:
        return log.warning(message, *args, exc_info=(type(error), error, frames))
    # Without `exc_info`, error trackers cannot read the frames' variables either.
    log.warning(
        f"{message}\nTraceback (most recent call last):\n%s%s: [masked] (`standfast explain %s`)",
        *args,
        "".join(traceback.format_tb(frames)),
        type(error).__name__,
        attempt.claim["task"],
    )
