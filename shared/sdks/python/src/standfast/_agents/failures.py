"""Maps a framework's errors to Standfast's retry classes, and refusals to messages."""

from __future__ import annotations

import contextlib
import functools
import json
import time
from collections.abc import Callable, Iterator, Mapping
from email.utils import parsedate_to_datetime

from .._codec.exceptions import FAILURE
from .._codec.stored_errors import describe_error as describe_error
from .._codec.stored_errors import rebuild_error as rebuild_error
from .._worker.outcomes import mark_incidental
from ..errors import (
    CallError,
    Expired,
    NotSent,
    Permanent,
    RateLimited,
    Rejected,
    Skipped,
    StandfastError,
)

REFUSALS = (Rejected, Expired, Skipped)

_PASSING_STATUSES = (408, 409, 425, 429)


class Declined(NotSent, Permanent):
    """A tool with an effect did nothing, and has a message for the model."""


class StreamEnded(ConnectionError):
    def __init__(self, message: str = "the model's stream ended in mid-reply") -> None:
        super().__init__(message)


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
    mark_incidental(error)
    return error


def is_refused(status: int | None, code: object, headers: Mapping[str, str]) -> bool:
    """Whether sending the same request again is pointless."""
    if advice := headers.get("x-should-retry"):
        return advice == "false"
    return is_permanent(status) or code == "insufficient_quota"


def retry_delay(headers: Mapping[str, str]) -> float | None:
    for name, per_second in (("retry-after-ms", 1000), ("retry-after", 1)):
        with contextlib.suppress(KeyError, ValueError):
            return float(headers[name]) / per_second
    with contextlib.suppress(KeyError, ValueError):
        return max(parsedate_to_datetime(headers["retry-after"]).timestamp() - time.time(), 0)
    return None


def stored_failure(
    error: Exception,
    *,
    permanent: bool | None = None,
    retry_after: float | None = None,
    name: str | None = None,
) -> Exception:
    """Returns the exception with which a step fails, so that `restored` can rebuild `error`."""
    headers = getattr(getattr(error, "response", None), "headers", None) or {}
    status = getattr(error, "status_code", None)
    status = status if isinstance(status, int) else None
    if permanent is None:
        permanent = is_refused(status, getattr(error, "code", None), headers)
    delay = retry_delay(headers) if retry_after is None else retry_after
    name = name or type(error).__name__
    failure = model_failure(name, str(error), permanent=permanent, retry_after=delay)
    return with_original(failure, error)


def without_retry(error: Exception) -> Exception:
    """Returns the failure of a tool that gets one attempt. Standfast's errors stay as they are."""
    if isinstance(error, Permanent) or (
        isinstance(error, StandfastError) and "raised" not in vars(error)
    ):
        return error
    failure = renamed(Permanent, type(error).__name__)(str(error))
    vars(failure).update((name, it) for name, it in vars(error).items() if name != FAILURE)
    return failure if "raised" in vars(error) else with_original(failure, error)


def with_original(failure: Exception, error: Exception) -> Exception:
    vars(failure).pop("raised", None)
    with contextlib.suppress(Exception):  # Reading attributes runs the library's code.
        # As a string, it passes the filters for nesting and credentials, which it has applied.
        vars(failure)["raised"] = json.dumps(describe_error(error), ensure_ascii=False)
    return failure


@contextlib.contextmanager
def classified(failure_of: Callable[[Exception], Exception] = stored_failure) -> Iterator[None]:
    """Tells Standfast whether and when to retry an error of a provider's client."""
    try:
        yield
    except StandfastError:
        raise
    except Exception as error:
        if (failure := failure_of(error)) is error:
            raise
        raise failure from error


def restored(failure: CallError) -> Exception | None:
    """Returns the original error of a step. Uncaught, it fails the task as `failure` would."""
    try:
        error = rebuild_error(json.loads(failure.data["raised"]))
    except (KeyError, TypeError, ValueError):
        return None
    if error is not None:
        vars(error)[FAILURE] = failure
    return error
