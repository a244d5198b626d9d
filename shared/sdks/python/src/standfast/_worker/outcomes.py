"""Converts exceptions to outcomes, and the server's errors to inputs of the attempt machine."""

from __future__ import annotations

import asyncio
import contextlib
import traceback
from datetime import timedelta
from typing import Any

from .._codec import clip
from .._codec.exceptions import failure_of
from .._codec.typed_errors import failure_data
from .._transport.protocol import ProtocolMismatch
from ..errors import (
    ApiError,
    AttemptEnded,
    CallError,
    CodecError,
    LimitReached,
    NotSent,
    Permanent,
    RateLimited,
)
from ..types import Json
from .failure_log import SDK_FOLDER

MESSAGE_BYTES_MAX = 2 << 10
STACK_BYTES_MAX = 16 << 10
_FRAME = b'\n  File "'
_FRAME_BYTES_MAX = 1024
"""The server stores no more than these."""

_SELF_EXPLANATORY = (Permanent, RateLimited, LimitReached, NotSent, AttemptEnded, CodecError)
_INCIDENTAL = "_standfast_incidental"


def mark_incidental(error: Exception) -> None:
    """Notes that a limit stopped a call inside a step, which may follow the step's effect."""
    vars(error)[_INCIDENTAL] = True


def means_not_sent(error: BaseException | None) -> bool:
    """Whether a handler's exception is its statement that its declared effect did not happen."""
    is_statement = isinstance(error, (NotSent, RateLimited, LimitReached))
    return is_statement and _INCIDENTAL not in vars(error)


def is_fenced(error: Exception) -> bool:
    """Whether the server says that this worker no longer holds the claim."""
    return isinstance(error, ApiError) and error.type in ("fenced", "not_found")


def report_answer(error: Exception) -> str:
    """Classifies a failed request for the attempt machine."""
    if isinstance(error, ProtocolMismatch):
        return "denied"
    if not isinstance(error, ApiError) or error.passes:
        return "unreachable"
    if is_fenced(error):
        return "fenced"
    return "refused" if error.status in (400, 409, 413, 422) else "denied"


def failed(kind: str, message: str) -> Json:
    return {"status": "failed", "class": kind, "message": clip(message, MESSAGE_BYTES_MAX)}


def completion_of(error: BaseException) -> Json:
    """Returns the `outcome` and `error` fields that report a handler's exception."""
    stack, raised = _stack(error), error
    # A task group wraps even a single exception, which should still decide about retries.
    while type(error).__name__ in ("ExceptionGroup", "BaseExceptionGroup"):
        members = getattr(error, "exceptions", [])
        if len({_class(member) for member in members}) != 1:
            break
        error = members[0]
    if isinstance(error, CallError):  # It may also have the class and fields of the original.
        error = failure_of(error)
    outcome = failed(_class(error), _summary(error))
    if isinstance(failure := failure_of(error), RateLimited):
        # The delay often comes straight from a header. If it is unusable, the backoff applies.
        with contextlib.suppress(Exception):
            delay: Any = failure.retry_after
            seconds = delay.total_seconds() if isinstance(delay, timedelta) else float(delay)
            outcome["retry_after_ms"] = max(int(seconds * 1000), 0)
    details: Json = {"type": type(error).__name__, "stack": stack}
    with contextlib.suppress(Exception):  # Reading attributes runs user code.
        if data := failure_data(error, raised):
            details["data"] = data
    cause = error.__cause__ if error.__suppress_context__ else error.__context__
    if isinstance(error, CallError) and error.type:  # `ChildFailed` reads the type from this.
        message = error.message.removeprefix(f"{error.type}: ")
        details["cause"] = clip(f"{error.type}: {message}", MESSAGE_BYTES_MAX)
    elif cause is not None:
        details["cause"] = clip(_summary(cause), MESSAGE_BYTES_MAX)
    return {"outcome": outcome, "error": details}


def _class(error: BaseException) -> str:
    error = failure_of(error)
    if isinstance(error, (Permanent, CodecError)):
        return "permanent"
    if isinstance(error, RateLimited):
        return "rate_limited"
    if isinstance(error, AttemptEnded):
        return "cancelled"
    return "timeout" if isinstance(error, (TimeoutError, asyncio.TimeoutError)) else "retryable"


def _summary(error: BaseException) -> str:
    name, text = type(error).__name__, ""
    with contextlib.suppress(BaseException):
        text = str(error)
    if not text:
        return name
    return text if isinstance(error, _SELF_EXPLANATORY) else f"{name}: {text}"


def _stack(error: BaseException) -> str:
    """Formats a traceback from the user's first frame. A long one loses its middle."""
    frames = error.__traceback__
    while frames and str(frames.tb_frame.f_globals.get("__name__")).startswith("standfast."):
        frames = frames.tb_next
    try:
        summary = traceback.TracebackException(type(error), error, frames, compact=True)
        _drop_sdk_frames(summary)
        parts = list(summary.format())
    except BaseException:
        parts = traceback.format_tb(frames)
    # An adapter raises a tool's stored exception again, without the tool's frames.
    failure = failure_of(error)
    if not isinstance(error, CallError) and isinstance(failure, CallError) and failure.traceback:
        link = f"\n\nThe above failure of step `{failure.step}` was raised again in the task:\n\n"
        parts[:0] = failure.traceback.rstrip(), link
    text = "".join(parts).encode(errors="replace")
    if len(text) > STACK_BYTES_MAX:
        half = STACK_BYTES_MAX // 2 - 3
        head, tail = text[:half], text[-half:]
        # The console recognises only whole frames. A long message is cut where it is.
        start, end = head.rfind(_FRAME, -_FRAME_BYTES_MAX), tail.find(_FRAME, 0, _FRAME_BYTES_MAX)
        text = (head if start < 0 else head[:start]) + b"\n...\n" + tail[end + 1 :]
    return text.decode(errors="ignore")


def _drop_sdk_frames(summary: traceback.TracebackException) -> None:
    """Keeps only the last one, which is the cause if the SDK itself has failed."""
    callers = summary.stack[:-1]
    summary.stack[:-1] = [it for it in callers if not it.filename.startswith(SDK_FOLDER)]
    members = getattr(summary, "exceptions", None) or ()
    for other in filter(None, (summary.__cause__, summary.__context__, *members)):
        _drop_sdk_frames(other)
