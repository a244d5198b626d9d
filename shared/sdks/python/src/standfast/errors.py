"""Exceptions that the SDK raises, and exceptions that handlers raise to control retries."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import timedelta
from typing import Any

from .feedback import Feedback
from .types import TaskResult


class StandfastError(Exception):
    """Base class of this package's exceptions."""


class ConfigurationError(StandfastError, ValueError):
    """A URL, token or proxy setting is malformed, or the server has another protocol version."""


class Unreachable(StandfastError):
    """The API or the broker could not be reached."""


class ApiError(StandfastError):
    """The API rejected a request."""

    def __init__(self, status: int, problem: dict[str, Any]) -> None:
        self.status = status
        #: The response body: an RFC 9457 problem.
        self.problem = problem
        #: A stable error code, such as `invalid_plan` or `not_found`.
        self.type = str(problem.get("type", "")).rsplit("/", 1)[-1]
        self.detail = str(problem.get("detail") or problem.get("title") or f"status {status}")
        #: One entry per invalid field: `{"pointer": "/steps/0/uses", "message": "…"}`.
        self.errors: list[dict[str, str]] = problem.get("errors") or []
        #: Seconds to wait before a retry.
        self.retry_after: float | None = None
        if (milliseconds := problem.get("retry_after_ms")) is not None:
            self.retry_after = milliseconds / 1000
        fields = [f"{error['pointer']}: {error['message']}" for error in self.errors]
        if self.type == "unauthorized":
            fields.append("pass a valid `token` or, for a client or worker, set STANDFAST_TOKEN")
        super().__init__("\n  ".join([self.detail, *fields]))

    @staticmethod
    def of(status: int, problem: dict[str, Any]) -> ApiError:
        """Returns the most specific error for a problem."""
        error = ApiError(status, problem)
        kind = {"already_running": AlreadyRunning, "queue_full": QueueFull}.get(error.type)
        return kind(status, problem) if kind else error

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.status, self.problem)

    @property
    def passes(self) -> bool:
        """Whether the error is transient, so that a retry may succeed."""
        return self.status == 429 or self.status >= 500


class AlreadyRunning(ApiError):
    """A singleton task was not started, because an unfinished task has the same key."""

    def __init__(self, status: int, problem: dict[str, Any]) -> None:
        super().__init__(status, problem)
        #: The ID of the other task. `Client.task` returns its handle.
        self.task: str = problem.get("task", "")


class QueueFull(ApiError):
    """A task was not accepted, because a queue stayed full for the client's `patience`."""


class BatchError(StandfastError):
    """Some items of a batch failed. The others were submitted."""

    def __init__(self, results: list[Any]) -> None:
        #: For each item, in order: its handle or response, or its exception.
        self.results = results
        #: The exceptions by item index.
        self.errors = {i: item for i, item in enumerate(results) if isinstance(item, Exception)}
        index, first = next(iter(self.errors.items()))
        super().__init__(
            f"{len(self.errors)} of {len(results)} items failed; item {index}: {first}"
        )

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.results,)


class CodecError(StandfastError, TypeError, ValueError):
    """A value would not arrive with its type. In a step, this is a permanent failure.

    The message has the value's path, such as `output.rows[3].file`, and the remedy. See
    [Python values and errors](python-values.md) for the supported types, and `register_codec` for
    others.
    """


class IncompleteReceipt(CodecError):
    """A step performed its effect, but its result cannot be stored in full."""

    def __init__(self, message: str, receipt: Any = None) -> None:
        super().__init__(message)
        #: The result's JSON form, with `None` for the parts that cannot be stored.
        self.receipt = receipt


def _data(error: Mapping[str, Any]) -> dict[str, Any]:
    from ._codec.exceptions import read_data  # The codec imports this module.

    return read_data(error.get("data"))


class RemoteTraceback(Exception):
    """The `__cause__` of a `TaskError`, which makes Python print the handler's traceback."""


class TaskError(StandfastError):
    """A task failed, is blocked or was cancelled."""

    def __init__(self, result: TaskResult) -> None:
        error = result.get("error") or {"message": result["status"]}
        self.result = result
        self.task = result["task"]
        self.message = error["message"]
        self.reason = error.get("reason")
        #: The task in which `step` failed, which may be a child task.
        self.failed_task = error.get("task", self.task)
        self.step = error.get("step")
        #: The class name of the handler's exception, such as `KeyError`.
        self.type = error.get("type")
        #: The data fields of that exception.
        self.data = _data(error)
        self.traceback = error.get("stack")
        self.cause = error.get("cause")
        where = f" at step {self.step}" if self.step else ""
        if self.failed_task != self.task:
            where += f" in child task {self.failed_task}"
        text = f"task {self.task} {result['status']}{where}: " if self.task else ""
        text += self.message
        if self.reason == "uncertain_effect" and self.type:
            # The message describes the hold. The exception's own text is only in the traceback.
            lines = re.findall(rf"(?m)^\S*{re.escape(self.type)}: .*", self.traceback or "")
            text += f"\n  the attempt failed with {lines[-1] if lines else self.type}"
        super().__init__(text)
        if self.traceback:
            self.__cause__ = RemoteTraceback(f"\n{self.traceback.rstrip()}")

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.result,)


class TaskFailed(TaskError):
    """A task failed."""


class TaskBlocked(TaskFailed):
    """A step failed permanently or too often, was rejected, or has an uncertain effect.

    The task waits for an operator. If they retry the step, `result()` can be called again.
    """


class TaskCancelled(TaskError):
    """A task was cancelled."""


class ResultTimeout(StandfastError, TimeoutError):
    """A task had no result within the timeout. The task keeps running."""


class Permanent(StandfastError):
    """Raise this in a step to fail it without further attempts.

    After any other exception, including `SystemExit`, the step's `retry` applies.
    """


class LimitReached(StandfastError):
    """A reservation would exceed the task's budget, or its lease does not allow a data source.

    If a step does not catch a failed reservation, it is retried when there is budget.
    """


class RateLimited(StandfastError):
    """Raise this in a handler to retry later, optionally after `retry_after` seconds.

    If the step has a `rate`, the delay applies to all steps with the same key.
    """

    def __init__(self, message: str = "", *, retry_after: float | timedelta | None = None) -> None:
        super().__init__(message or "rate limited")
        self.retry_after = retry_after


class NotSent(StandfastError):
    """Raise this in an effect's `send` function if the effect certainly did not happen.

    A handler whose step declares an effect can raise it too.

    Set `refused` if the other system rejected the request. Otherwise it never left this process.
    """

    def __init__(self, message: str = "", *, refused: bool = False) -> None:
        super().__init__(message or "not sent")
        self.refused = refused


class AttemptEnded(StandfastError):
    """The attempt is over: it was cancelled, or another worker has taken the step."""


class UsageError(Permanent):
    """A durable call was made in the wrong place or the wrong way. The message has the fix."""


class NotAccepted(Permanent):
    """A task's result was rejected, and it has no round left or has already returned."""

    def __init__(self, message: str, feedback: Feedback) -> None:
        super().__init__(message, feedback)
        #: The last feedback.
        self.feedback = feedback

    def __str__(self) -> str:
        return str(self.args[0])


class CallError(Permanent):
    """A call in a task did not succeed. If the task does not catch this, it fails permanently.

    `data` holds the original exception's public data attributes. Beyond 16 KiB, the largest are
    dropped. Records become dictionaries, and enums their values. It omits objects such as requests
    and responses (except for their `status_code`), fields named like headers, cookies, tokens,
    passwords or keys, and the login and query of URLs.
    """

    def __init__(self, entry: dict[str, Any]) -> None:
        self._entry = entry
        #: The ID of the call, such as `refund-1`.
        self.step: str = entry["step"]
        self.status: str = entry["status"]
        self.message: str = entry.get("message") or self.status
        error = entry.get("error") or {}
        #: The class name of the original exception, such as `KeyError`, if there was one.
        self.type: str | None = error.get("type")
        #: The data fields of that exception, such as `{"code": "card_declined"}`.
        self.data = _data(error)
        self.traceback: str | None = error.get("stack")
        is_repeated = self.message == self.status or self.message.startswith(f"{self.status} by ")
        text = self.message if is_repeated else f"{self.status}: {self.message}"
        super().__init__(f"step {self.step} {text}")
        if self.traceback:
            self.__cause__ = RemoteTraceback(f"\n{self.traceback.rstrip()}")

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self._entry,)


class StepFailed(CallError):
    """A step failed permanently, or exhausted its retries with `raise_on_failure=True`.

    It is also an instance of the class that the step raised, so `except CardDeclined` catches it.
    """


class Rejected(CallError):
    """An approver rejected a step or an input request."""

    def __init__(self, entry: dict[str, Any]) -> None:
        super().__init__(entry)
        self.by: str | None = entry.get("by")
        self.note: str | None = entry.get("note")


class Expired(CallError):
    """An approval, an input request or the wait for a signal timed out."""


class Skipped(CallError):
    """An operator skipped a step, so it has no result."""


class ChildFailed(CallError):
    """A child task failed or was cancelled.

    If the child did not catch the failure of a call, `type` and `data` describe that failure.
    Like `StepFailed`, it is also an instance of the original exception's class.
    """

    def __init__(self, entry: dict[str, Any]) -> None:
        super().__init__(entry)
        cause = re.match(r"(\w+): ", (entry.get("error") or {}).get("cause") or "")
        if cause and self.type in ("StepFailed", "ChildFailed") and cause[1] != "RemoteTraceback":
            self.type = cause[1]
        child = re.match(r"task (\S+), 1 of 1, ", self.message)
        #: The ID of the child task, unless it could not be started.
        self.task: str | None = child[1] if child else None
