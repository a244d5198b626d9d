"""Carries Pydantic AI's errors through the journal, so that its error hooks keep working."""

from __future__ import annotations

import contextlib
import functools
import re
from collections.abc import Iterator
from typing import Any

from pydantic_ai import exceptions
from pydantic_ai.durable_exec import is_non_retryable
from pydantic_ai.exceptions import ModelAPIError, ModelHTTPError

from .._agents.failures import is_permanent, model_failure, renamed
from ..errors import Permanent, StepFailed

_REFUSED = (exceptions.ModelRequestRejectedError, exceptions.ModelQuotaExceededError)
_FOR_THE_MODEL = ("ModelRetry", "ToolFailed")


@contextlib.contextmanager
def classified() -> Iterator[None]:
    """Tells Standfast whether and when to retry an error."""
    try:
        yield
    except Exception as error:
        if isinstance(error, ModelAPIError):
            permanent = is_permanent(getattr(error, "status_code", None))
            permanent |= isinstance(error, _REFUSED) or is_non_retryable(error)
            raise model_failure(
                _public_name(error), str(error), permanent=permanent, retry_after=error.retry_after
            ) from error
        if is_non_retryable(error):
            raise renamed(Permanent, _public_name(error))(str(error)) from error
        raise


def _public_name(error: Exception) -> str:
    names = [kind.__name__ for kind in type(error).__mro__ if not kind.__name__.startswith("_")]
    return next((name for name in names if name != "ModelHTTPError" and _find(name)), names[0])


def _find(name: str) -> Any:
    return getattr(exceptions, name, None)


def restored(failure: StepFailed) -> Exception | None:
    """Returns the error of a failed step. Unless the agent handles it, it fails the task."""
    kind, message = _find(failure.type or ""), failure.message.removeprefix(f"{failure.type}: ")
    error: Exception | None = None
    if kind is exceptions.ApprovalRequired:
        error = kind()
    elif failure.type in _FOR_THE_MODEL:
        error = kind(message)
    elif kind in (exceptions.UserError, exceptions.UsageLimitExceeded):
        error = _permanent(kind)(message)
    elif ModelAPIError in getattr(kind, "__mro__", ()):
        if http := re.match(r"(?s)status_code: (\d+), model_name: (.*?), body: (.*)", message):
            category = ModelHTTPError if kind is ModelAPIError else kind
            error = _permanent(ModelHTTPError, category)(int(http[1]), http[2], http[3])
        else:
            error = _permanent(kind)("", message)
    return error


@functools.cache
def _permanent(*bases: type) -> Any:
    return type(bases[-1].__name__, (*dict.fromkeys(bases), Permanent), {})
