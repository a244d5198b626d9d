"""Paces stored model streams, so that a check in the background can stop its reader.

The next delta is handed over when the function is idle and the work that the last one caused has
ended. The journal orders the results of that work, so a replay stops at the same delta.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import logging
import queue
import threading
from collections.abc import AsyncGenerator, AsyncIterable, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from .._transport.loops import settle
from .._worker.state import AttemptState, current
from .background import Listeners, is_idle_task, is_listening
from .calls import Call
from .origins import calling_library
from .tasks import FunctionTask, OwnFuture
from .versions import Since
from .waits import Wait

if TYPE_CHECKING:
    from .execution import Execution

T = TypeVar("T")

ROUNDS_MAX = 100
"""Work that makes more calls in sequence may be a loop that ends only with the stream."""

UNRECORDED_SECONDS = 5.0
"""How long a stream waits for a thread or I/O, which may itself be waiting for the stream."""

STALL_SECONDS = 30.0
"""A longer wait for a call is reported. It continues, because a replay would wait too."""

STREAK_MAX = 8
"""After this many waits in a row, a stream hands over more and more deltas before each one. Code
that starts a check whenever none is running would otherwise pay for one per delta."""

TAIL_DELTAS = 8
"""The last events of a stream may have no text, so a reader has to see its check end earlier."""

_TASK = "an asyncio task that its reader started or woke"
_LONG = ("approval", "input", "signal", "task", "timer")
_CHANNELS = (asyncio.Queue, asyncio.Event, queue.Queue, threading.Event, AsyncIterable)

#: The reactions that the running code is part of. Tasks inherit them from whatever wakes them.
_causes: contextvars.ContextVar[tuple[Reaction, ...]]
_causes = contextvars.ContextVar("standfast.stream_causes", default=())

log = logging.getLogger("standfast")


async def paced(deltas: Sequence[T]) -> AsyncGenerator[T, None]:
    stream = Stream(len(deltas))
    for delta in deltas:
        await stream.turn()
        yield delta
    await stream.end()


def pacing_execution() -> Execution | None:
    """Returns the calling function, unless its journal was recorded without pacing."""
    code: Any = current.get()
    is_own = getattr(code, "is_scheduler", False) and code.loop is asyncio._get_running_loop()
    return code if is_own and code.runtime >= Since.PACED_STREAMS else None


def note_call(call: Call) -> None:
    for reaction in _open_causes():
        reaction.calls.append(call)
        reaction.rounds.add(call.seen)
        reaction.is_open = len(reaction.rounds) <= ROUNDS_MAX
        reaction.disarm()


def note_work(ending: asyncio.Future[Any]) -> None:
    """Notes code that runs beside the function, such as a thread."""
    for reaction in _open_causes():
        reaction.work.append(ending)


def note_task(task: asyncio.Task[Any]) -> None:
    if (causes := _open_causes()) and is_background(task):
        for reaction in causes:
            reaction.tasks.append(task)


def is_background(task: asyncio.Task[Any]) -> bool:
    """Whether the application itself is starting a task, other than to read the next delta."""
    return inspect.iscoroutine(task.get_coro()) and not calling_library()


def pass_causes(context: contextvars.Context, task: object) -> None:
    """Includes the code that the caller is waking in the caller's reactions."""
    if causes := _open_causes():
        if isinstance(task, FunctionTask) and is_listening(task):
            for reaction in causes:
                reaction.woken.add(task)
        own = [it for it in context.get(_causes, ()) if it.is_open]
        if added := [it for it in causes if it not in own]:
            try:
                context.run(_causes.set, (*own, *added))
            except RuntimeError:  # It is running further up the stack.
                return


def warn_of_overtaking(code: Execution | AttemptState, subject: str) -> None:
    log.warning(
        "task %s: a model's stream did not wait for %s, so a check there cannot stop it; await "
        "the check, or let it call only models and steps without approvals",
        (code if isinstance(code, AttemptState) else code.attempt).claim["task"],
        subject,
    )


def warn_of_stall(code: Execution, subject: str) -> None:
    log.warning(
        "task %s: a model's stream is still waiting for %s, which its reader started; if that "
        "waits for the stream, neither can end, so start it before the stream",
        code.attempt.claim["task"],
        subject,
    )


def _open_causes() -> Sequence[Reaction]:
    causes = _causes.get()
    return causes and [it for it in causes if it.is_open]


def _is_long(call: Call) -> bool:
    is_wait = call.step.get("uses") in _LONG or call.step.get("approval", False) is not False
    return is_wait or _may_await_reader(call)


def _may_await_reader(call: Call) -> bool:
    """Whether a closure has something through which the stream's reader could feed it."""
    function = call.closure and call.closure.function
    values = list(getattr(function, "args", ()))
    for cell in getattr(function, "__closure__", None) or ():
        with contextlib.suppress(ValueError):  # The variable is not assigned yet.
            values.append(cell.cell_contents)
    return any(isinstance(it, _CHANNELS) for it in values)


def _is_running(task: asyncio.Future[Any]) -> bool:
    return not asyncio.Future.done(task)  # A `FunctionTask` would count as polled by the code.


def _is_unobserved_call(task: Any) -> bool:
    """Whether a task cannot have affected the reader, like a tool that is awaited later."""
    return bool(task.is_bare and not task.was_used)


class Reaction:
    """The work that a delta has caused."""

    def __init__(self) -> None:
        self.is_open = True
        self.calls: list[Call] = []
        self.work: list[asyncio.Future[Any]] = []
        self.tasks: list[asyncio.Task[Any]] = []
        #: Earlier tasks that it has fed through a queue or event.
        self.woken: set[asyncio.Task[Any]] = set()
        #: The journal positions at which it has made calls.
        self.rounds: set[int] = set()
        #: The number of deltas after which the stream waits for its calls.
        self.due: int | None = None
        self.alarm: asyncio.TimerHandle | None = None

    def disarm(self) -> None:
        if self.alarm:
            self.alarm.cancel()
            self.alarm = None


class Stream:
    """Waits only in a function's own async code. `length` is 0 if it is unknown."""

    def __init__(self, length: int = 0) -> None:
        self._code, self._length = pacing_execution(), length
        self._reaction, self._owner = Reaction(), current.get()
        self._listeners: Listeners | None = None
        self.position = self._resumed_at = self._streak = 0
        self._is_patient, self._has_warned = True, False
        self._stall: asyncio.TimerHandle | None = None
        if self._code:
            self._code.streams_begun += 1
            self.number = self._code.streams_begun
            self._join()

    def watch(self) -> Listeners:
        """Notes the background work that precedes the first delta. Idempotent."""
        self._listeners = self._listeners or Listeners()
        return self._listeners

    async def turn(self) -> None:
        """Waits until the reader may receive the next delta."""
        self.watch()
        if (code := self._code) and current.get() is code and not code.is_frozen:
            ready = code.streams[self] = OwnFuture(loop=code.loop)
            try:
                await ready
            finally:
                code.streams.pop(self, None)
                self._reaction.disarm()
                if self._stall:
                    self._stall.cancel()
                    self._stall = None
            self._join()

    async def end(self) -> None:
        await self.turn()
        self.finish()

    def finish(self) -> None:
        """Reports the work that is left after the last delta."""
        self.warn(self.watch().overtaken())
        self.close()

    def leave_unpaced(self) -> None:
        """Reports the tasks that deltas without a `turn` have caused, instead of waiting."""
        tasks = filter(_is_running, (*self._reaction.tasks, *self._woken()))
        if not all(map(_is_unobserved_call, tasks)):
            self.warn(_TASK)
        self._reaction.is_open, self._reaction = False, Reaction()

    def warn(self, subject: str | None) -> None:
        owner: Any = self._owner
        if subject and owner and not (self._has_warned or getattr(owner, "is_replaying", False)):
            self._has_warned = True
            warn_of_overtaking(owner, subject)

    def close(self) -> None:
        self._reaction.is_open = False

    def advance(self, code: Execution) -> bool:
        """Ends the wait of `turn` if it can. The function must be idle."""
        reaction = self._reaction
        reaction.calls = [it for it in reaction.calls if not (it.is_cancelled or it.entry.done())]
        if reaction.is_open and not all(map(_is_long, reaction.calls)):
            reaction.disarm()
            if reaction.due is None:
                reaction.due = self.position + self._lead()
            if self.position >= reaction.due:
                self._stall = self._stall or code.outside.copy().run(
                    code.loop.call_later, STALL_SECONDS, self._report_stall, code
                )
                return False
        elif self._is_patient and reaction.is_open and not reaction.calls and self._has_io(code):
            reaction.alarm = reaction.alarm or code.outside.copy().run(
                code.loop.call_later, UNRECORDED_SECONDS, self._give_up, code
            )
            return False
        else:
            self._leave(code)
        self.position += 1
        settle(code.streams.pop(self), None)
        return True

    def _join(self) -> None:
        others = (it for it in _open_causes() if it is not self._reaction)
        _causes.set((*others, self._reaction))

    def _lead(self) -> int:
        # A reader may use one delta to collect a result, and the next to start another check.
        self._streak = self._streak + 1 if self.position - self._resumed_at <= 2 else 0
        return min(self._streak - STREAK_MAX, (self._length - self.position - TAIL_DELTAS) // 2)

    def _has_io(self, code: Execution) -> bool:
        tasks, work = self._reaction.tasks, self._reaction.work
        return any(map(_is_running, work)) or any(it in code.waits.of(Wait.IO) for it in tasks)

    def _give_up(self, code: Execution) -> None:
        self._is_patient = False
        code.call_soon(int, (), code.outside.copy())  # The scheduler then calls `advance`.

    def _report_stall(self, code: Execution) -> None:
        if calls := self._reaction.calls:
            warn_of_stall(code, calls[0].id)

    def _woken(self) -> set[asyncio.Task[Any]]:
        return self._reaction.woken - {getattr(self._code, "main", None)}

    def _leave(self, code: Execution) -> None:
        """Starts a new reaction, and reports the work that is left of the last one."""
        reaction, subject = self._reaction, None
        tasks = set(filter(_is_running, (*reaction.tasks, *self._woken())))
        for call in filter(_is_long, reaction.calls):
            is_wait = call.step["uses"] in ("signal", "timer") or call.step.get("join") == "none"
            is_work = not is_wait and call.task is not code.main
            call.is_overtaken = is_work and not call.closure  # The return would cancel it.
            if is_work or (call.step["uses"] != "task" and call.task in tasks):
                subject = call.id
        if not subject and tasks:
            busy = {it for it in tasks if not is_idle_task(it)}
            is_waiting = any(busy & code.waits.of(it) for it in (Wait.SLEEP, Wait.LOCK, Wait.IO))
            if is_waiting or self._has_io(code) or not reaction.is_open:
                subject = _TASK
        self.warn(subject)
        if reaction.due is not None:
            self._resumed_at = self.position
        reaction.disarm()
        reaction.is_open, self._reaction = False, Reaction()
