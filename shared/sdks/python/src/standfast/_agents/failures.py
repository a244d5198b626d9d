"""Maps a framework's errors to Standfast's retry classes, and refusals to messages."""

from __future__ import annotations

import functools

from ..errors import CallError, Expired, NotSent, Permanent, RateLimited, Rejected, Skipped

REFUSALS = (Rejected, Expired, Skipped)

_PASSING_STATUSES = (408, 409, 425, 429)


class Declined(NotSent, Permanent):
    """A tool with an effect did nothing, and has a message for the model."""


def refusal(error: CallError) -> str:
    """Tells the model why a tool did not run."""
    if isinstance(error, Rejected):
        return "An approver rejected this call" + (f": {error.note}" if error.note else ".")
    if isinstance(error, Expired):
        return "This call did not run, because its approval expired."
    return "An operator skipped this call."


@functools.cache
def renamed(base: type[Exception], name: str) -> type[Exception]:
    """The journal stores a failure's class name, from which an adapter restores the error."""
    return type(name, (base,), {})


def is_permanent(status: int | None) -> bool:
    return status is not None and 400 <= status < 500 and status not in _PASSING_STATUSES


def model_failure(
    name: str, message: str, *, permanent: bool, retry_after: float | None = None
) -> Exception:
    if permanent:
        return renamed(Permanent, name)(message)
    if retry_after is None:
        return renamed(Exception, name)(message)
    error = renamed(RateLimited, name)(message)
    assert isinstance(error, RateLimited)
    error.retry_after = retry_after
    return error
