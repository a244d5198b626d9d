"""Replays a function whose task was cancelled or has failed, and then unwinds its code."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from .._codec.exceptions import failure_of
from .._worker.state import Returned
from ..errors import CallError, Permanent
from ..types import Json
from .calls import Call
from .identity import CallIds

if TYPE_CHECKING:
    from .execution import Execution

REFUSALS_MAX = 100
"""Code that keeps catching its cancellation is abandoned after this many calls."""


class Cleanup:
    """The code sees the function's journal, a cancellation, and the cleanup step's journal."""

    def __init__(self, code: Execution, terms: Json) -> None:
        self._code = code
        #: The length of the function's journal.
        self.at: int = terms["at"]
        self.has_begun = False
        #: The outcome of the function's main task.
        self.ended: Returned | None = None
        self._prefix = f"{code.attempt.claim['step']}."
        self._had_ended = self._has_cancelled_tasks = False
        #: The calls that were pending at the cancellation and will never be sent.
        self._stale: list[Call] = []
        self._refused: list[str] = []
        #: The exceptions that were already unwinding the code before the cancellation.
        self.earlier_errors: list[BaseException] = []
        #: The tasks whose cancellation was postponed because they were running a cleanup step.
        self._postponed: set[object] = set()
        code.ids = CallIds(terms["function"])

    def precedes(self, point: tuple[int, int]) -> bool:
        """Whether the code has to be cancelled before it can reach a point of the journal."""
        return not self.has_begun and point > (self.at, 0)

    def begin(self) -> None:
        code = self._code
        code.replay.timers.clear()
        for id in [id for id in code.replay.records if not id.startswith(self._prefix)]:
            del code.replay.records[id]  # The function's open calls.
        self.has_begun, self._had_ended = True, self.ended is not None
        code.ids = CallIds("main", self._prefix)
        code.events_seen += 1
        code.events.release(keep=lambda timer: timer.is_sleep)
        for call in code.withdraw_calls():
            if call.is_cleanup:
                call.is_shielded = True
                self._rename(call)
                code.submit(call)
            else:
                self._stale.append(call)
        code.expect_activity()
        code.main.cancel()

    def advance(self) -> bool:
        """Cancels what the main task's cancellation has not reached. The code must be idle."""
        code = self._code
        if self._stale:
            while self._stale:
                self._stale.pop(0).entry.cancel()
        elif self.ended and not self._has_cancelled_tasks:
            self._has_cancelled_tasks = True
            code.cancel_tasks()
        else:
            return False
        code.expect_activity()
        return True

    def postpone(self, task: asyncio.Task[object]) -> None:
        """Notes that a task gets its cancellation at its next call that is not allowed."""
        self._postponed.add(task)

    async def admit(self, call: Call) -> None:
        """Raises the cancellation again unless the call is allowed."""
        if not self.has_begun:
            return
        if call.is_cleanup or call.kind == "value":
            return self._rename(call)
        if (task := asyncio.current_task()) in self._postponed:
            self._postponed.remove(task)
            raise asyncio.CancelledError
        self._refused.append(call.name)
        if len(self._refused) >= REFUSALS_MAX:
            self.ended = self.ended or Returned()
            await self._code.halt()
        raise asyncio.CancelledError

    def outcome(self) -> Returned:
        assert self.ended
        if self._refused:
            return Returned(error=Permanent(_refusal(self._refused)))
        error = self.ended.error
        if self._had_ended or error is None or self._is_expected(error):
            return Returned()
        if isinstance(error, Permanent):
            return Returned(error=error)
        failure = Permanent(f"the cleanup raised {type(error).__name__}: {error}")
        failure.__cause__ = error
        return Returned(error=failure)

    def _is_expected(self, error: BaseException) -> bool:
        """Whether an exception belongs to the task's end, and not to its cleanup."""
        if any(error is earlier for earlier in self.earlier_errors):
            return True
        if isinstance(members := getattr(error, "exceptions", None), tuple):  # A group.
            return all(map(self._is_expected, members))
        if isinstance(error := failure_of(error), CallError):
            return not error.step.startswith(self._prefix)
        return isinstance(error, asyncio.CancelledError)

    def _rename(self, call: Call) -> None:
        if not call.id.startswith(self._prefix):
            call.id = self._code.ids.next(*call.path)


def _refusal(names: list[str]) -> str:
    listed = ", ".join(f"`{name}`" for name in dict.fromkeys(names))
    return (
        f"{listed} did not run, because the task had ended; "
        "only if a step releases something, declare it with cleanup=True"
    )
