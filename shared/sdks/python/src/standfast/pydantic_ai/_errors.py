"""Carries Pydantic AI's errors through the journal, so that its error hooks keep working."""

from __future__ import annotations

import functools
import re
from typing import Any

from pydantic_ai import exceptions
from pydantic_ai.durable_exec import JSON_CODEC, is_non_retryable
from pydantic_ai.exceptions import ModelAPIError, ModelHTTPError
from pydantic_ai.messages import ModelRequestAttempt

from .._agents import failures
from ..errors import CodecError, Permanent, StepFailed, UsageError

_REFUSED = (exceptions.ModelRequestRejectedError, exceptions.ModelQuotaExceededError)
_FOR_THE_MODEL = ("ModelRetry", "ToolFailed")
_MISUSES = (
    "UsageError",
    "CalledInStep",
    "NeedsTask",
    "CodecError",
    "IncompleteReceipt",
    "UnknownPrice",
)


def step_failure(error: Exception) -> Exception:
    if not (_is_permanent(error) or isinstance(error, ModelAPIError)):
        return failures.with_original(error, error)
    return failures.stored_failure(
        error,
        permanent=_is_permanent(error),
        retry_after=getattr(error, "retry_after", None),
        name=_public_name(error),
    )


def _is_permanent(error: Exception) -> bool:
    if isinstance(error, exceptions.FallbackExceptionGroup):
        return all(map(_is_permanent, error.exceptions))
    if isinstance(error, ModelHTTPError):
        if failures.is_refused(error.status_code, error.provider_error_code, error.headers or {}):
            return True
    return isinstance(error, _REFUSED) or is_non_retryable(error)


def is_misuse(error: Exception) -> bool:
    is_stored = isinstance(error, StepFailed) and error.type in _MISUSES
    return is_stored or isinstance(error, (UsageError, CodecError))


def _public_name(error: Exception) -> str:
    names = [kind.__name__ for kind in type(error).__mro__ if not kind.__name__.startswith("_")]
    return next((name for name in names if name != "ModelHTTPError" and _find(name)), names[0])


def _find(name: str) -> Any:
    return getattr(exceptions, name, None)


def restored(failure: StepFailed) -> Exception | None:
    """Returns the error of a failed step. Unless the agent handles it, it fails the task."""
    error = failures.restored(failure) or _from_message(failure)
    if isinstance(error, exceptions.FallbackExceptionGroup):
        error.attempts = JSON_CODEC.load(list[ModelRequestAttempt], error.attempts or [])
    for name in [it for it in getattr(error, "__dict__", ()) if it.startswith("_pydantic_ai_")]:
        delattr(error, name)  # The framework's own notes are only JSON now.
    return error


def _from_message(failure: StepFailed) -> Exception | None:
    """For tools that declined, and for the journals of earlier releases."""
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
    if error:
        error.__cause__ = failure
    return error


@functools.cache
def _permanent(*bases: type) -> Any:
    return type(bases[-1].__name__, (*dict.fromkeys(bases), Permanent), {})
