"""The asyncio tasks of a function."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import sys
import weakref
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from types import BuiltinMethodType
from typing import TYPE_CHECKING, Any, Protocol

from .._worker.state import current
from ..errors import UsageError
from .origins import Origin, origin
from .versions import Since

if TYPE_CHECKING:
    from .execution import Execution
    from .waits import Wait

_CALL = "Execution.perform"

_AS_COMPLETED = ("as_completed.", "_AsCompletedIterator.")
_SHIELD_CALLBACKS = ("_log_on_exception", "_clear_awaited_by_callback")
"""From Python 3.13, `asyncio.shield` leaves these on a task that it no longer waits for."""


class Receipt(Protocol):
    """A signal that a task has received, and that is lost if nobody reads the task's result."""

    def task_ended(self, task: FunctionTask) -> None: ...

    def task_read(self, task: FunctionTask) -> None: ...

    def task_raced(self, task: FunctionTask) -> None: ...

    def task_chosen(self, task: FunctionTask) -> None: ...


class OwnFuture(asyncio.Future[Any]):
    """A future that the function's runtime resolves."""


class Gather(vars(asyncio.tasks)["_GatheringFuture"]):  # type: ignore[misc]
    """The future of a `gather` in a function. If it loses a race, so do its children."""

    has_lost_race = False
    _gathers: tuple[weakref.ref[Gather], ...] = ()

    def gathered_by(self, future: Gather) -> None:
        self._gathers += (weakref.ref(future),)

    def add_done_callback(self, fn: Any, /, **options: Any) -> None:
        self.has_lost_race |= getattr(fn, "__qualname__", "").startswith(_AS_COMPLETED)
        super().add_done_callback(fn, **options)

    def remove_done_callback(self, fn: Any, /) -> Any:
        self.has_lost_race = True
        return super().remove_done_callback(fn)

    def set_exception(self, error: Any, /) -> None:
        super().set_exception(error)
        if isinstance(error, asyncio.CancelledError):
            self.has_lost_race = True
            self.exception()  # Otherwise asyncio logs it whenever a loser's code is discarded.


def _are_left(gathers: Sequence[weakref.ref[Gather]], *, or_failed: bool) -> bool:
    """Whether there are some, and each has lost a race, or else has failed."""
    outers = filter(None, (it() for it in gathers))
    return bool(gathers) and all(
        it.has_lost_race or (or_failed and it.done()) or _are_left(it._gathers, or_failed=or_failed)
        for it in outers
    )


class FunctionTask(asyncio.Task[Any]):
    """Has a repeatable hash, and knows whether the code still wants its result.

    If the code abandons a task that ended with a signal, the signal goes to another wait. Should
    the code return to the task after all, the task stands for a `successor` that waits again.
    """

    _hash: int | None = None
    receipt: Receipt | None = None
    #: True once the code has awaited, raced, polled or cancelled it.
    was_used = False
    was_cancelled_from_outside = False
    #: Starts the successor. Set when the task has given up its signal.
    restart: Callable[[], asyncio.Future[Any]] | None = None
    _successor: asyncio.Future[Any] | None = None
    #: False for background work, which acts on what it receives without being awaited.
    can_be_abandoned = False
    #: True once something has stopped waiting for it before its end.
    has_lost_race = False
    #: True once the code has seen that it has ended.
    was_read = False
    #: What it waits for until it leaves the current coroutine, and until it next continues.
    enclosing_wait: Wait | None = None
    next_wait: Wait | None = None
    #: True if it is about to wait for a task through a plain future.
    is_joining = False
    #: The scheduler's `last_result` when it last ran.
    last_result = -1
    _is_settled = False
    _cancellations = 0

    def __init__(
        self,
        coroutine: Any,
        loop: asyncio.AbstractEventLoop,
        name: str | None,
        context: contextvars.Context | None,
        own: Origin,
    ) -> None:
        self.context = contextvars.copy_context() if context is None else context
        self.origin, self.kind = own, coroutine_name(coroutine)
        #: True if it only awaits a call, and returns its result.
        self.is_bare = self.kind == "call"
        self._watchers: list[Any] = []
        #: The future of each `gather` that it is part of, and the queue of each `as_completed`.
        self._gathers: list[weakref.ref[Any]] = []
        self._queues: dict[Any, Any] = {}
        creator = asyncio.current_task(loop)
        self._creator = weakref.ref(creator) if isinstance(creator, FunctionTask) else None
        if self.is_bare and isinstance(creator, FunctionTask):
            creator.note_passed_call()
        own.is_withdrawn = self._is_withdrawn
        with contextlib.suppress(RuntimeError):  # The caller shares its running context.
            self.context.run(origin.set, own)
        if sys.version_info >= (3, 11):
            super().__init__(coroutine, loop=loop, name=name, context=self.context)
        else:
            self.context.run(super().__init__, coroutine, loop=loop, name=name)

    def use_hash(self, seed: int) -> None:
        """Makes sets of tasks iterate alike in every process.

        asyncio has registered the task under its address by now, so equal tasks of other functions
        do not collide there.
        """
        self._hash = seed ^ int.from_bytes(self.origin.path.encode(), "big") % (2**61 - 1)

    def __hash__(self) -> int:
        return id(self) >> 4 if self._hash is None else self._hash

    @property
    def code(self) -> Execution:
        code: Any = self.context[current]
        return code  # type: ignore[no-any-return]

    @property
    def has_finished(self) -> bool:
        """Unlike `done`, this does not count as the code's use of the task."""
        return super().done()

    def note_passed_call(self) -> None:
        """Notes that it makes or starts a call which it has received as an argument."""
        self.is_bare |= self.kind == "wait_for"

    def gathered_by(self, future: asyncio.Future[Any]) -> None:
        self._gathers.append(weakref.ref(future))

    def ended(self) -> None:
        self._is_settled, was_cancelled = True, super().cancelled()
        self.origin.is_withdrawn = functools.partial(bool, was_cancelled)
        if self.receipt:
            # Otherwise `asyncio.all_tasks` would poll it, which counts as reading its signal.
            own, self._hash = self._hash, None
            vars(asyncio.tasks)["_unregister_task"](self)
            self._hash = own
            self.receipt.task_ended(self)

    def _is_withdrawn(self) -> bool:
        if super().done():
            return super().cancelled()
        if self._cancellations or self.has_lost_race or self._queues:
            return True
        # A failed `gather` stops none of its children. Only a bare call has no code left to run.
        or_failed = self.is_bare or self.code.runtime < Since.FINISHED_BRANCHES
        return _are_left(self._gathers, or_failed=or_failed)

    def _is_gathered(self) -> bool:
        return any((outer := it()) and not outer.done() for it in self._gathers)

    def is_abandoned(self, rival: FunctionTask | None = None) -> bool:
        """Whether nothing waits for this task, although it is not background work.

        An `as_completed` loop does not say when it is left. A later `rival` outside it shows that.
        """
        if not (self.can_be_abandoned or self.is_bare):
            return False
        return not any(self._is_waiting(it, rival) for it in self._watchers)

    def is_unawaited(self) -> bool:
        """Whether the code has waited for this task, but no longer does."""
        watchers = (it for it in self._watchers if not self.has_lost_race or _is_waiter(it))
        return self.can_be_abandoned and not any(self._is_waiting(it, None) for it in watchers)

    def with_creators(self) -> list[FunctionTask]:
        """Returns this task, and the unfinished ones that have led to its creation."""
        tasks = [self]
        while (creator := tasks[-1]._creator) and (task := creator()):
            if asyncio.Task.done(task):
                break
            tasks.append(task)
        return tasks

    def _is_waiting(self, callback: Any, rival: FunctionTask | None) -> bool:
        owner, name = getattr(callback, "__self__", None), getattr(callback, "__qualname__", "")
        if isinstance(owner, asyncio.Task):
            return not super().done()
        if name.startswith("TaskGroup."):
            return not getattr(owner, "_aborting", False)
        if name.startswith("gather."):
            return not self._gathers or self._is_gathered()  # A successor has only the callback.
        if name.startswith(_AS_COMPLETED):
            queue = self._queues.get(callback)
            was_yielded = super().done() and self not in getattr(queue, "_queue", ())
            return was_yielded or rival is None or callback in rival._watchers
        return not isinstance(callback, BuiltinMethodType)  # Such as a set's `discard`.

    def _read(self, *, by_asyncio: bool = False) -> None:
        # Outside a task, the reader is a done callback. asyncio's pass the result on, as in
        # `gather`. The code's own usually only log it.
        self.was_read |= by_asyncio or asyncio.current_task(self.get_loop()) is not None
        if receipt := self.receipt:
            self.receipt = None
            receipt.task_read(self)

    def resolve(self, result: Callable[[], Any]) -> None:
        """Supplies another signal to a task whose own was passed on."""
        self._successor = OwnFuture(loop=self.get_loop())
        try:
            self._successor.set_result(result())
        except Exception as error:
            self._successor.set_exception(error)

    def _choose(self) -> None:
        """The code wants this task's result now, so it is due the oldest signal."""
        if self.receipt:
            self.receipt.task_chosen(self)

    def _current(self) -> asyncio.Future[Any]:
        # A successor can give up its signal too. Skipping it keeps the chain short.
        while isinstance(last := self._successor, FunctionTask) and last.restart:
            self.restart, self._successor = last.restart, last._successor
        if self._successor is None:
            assert self.restart
            self._successor = self.restart()
        return self._successor

    def add_done_callback(self, fn: Any, /, *, context: Any = None) -> None:
        latest = self._current() if self.restart else self
        watcher = fn.callback if isinstance(fn, _Relay) else fn
        if isinstance(latest, FunctionTask) and latest.receipt and _is_waiter(watcher):
            latest.receipt.task_raced(latest)
        if self.restart:
            return self._current().add_done_callback(_Relay(fn, self), context=context)
        self._watchers.append(watcher)
        if getattr(watcher, "__qualname__", "").startswith(_AS_COMPLETED):
            self._queues[watcher] = self.code.waits.latest_primitive  # It has just created that.
        elif isinstance(watcher, functools.partial) and _is_waiter(watcher):
            if waiter := current_branch():  # It is in `wait_for`, before Python 3.12.
                waiter.is_joining = True
                if self.is_bare:
                    waiter.note_passed_call()
        is_awaited = isinstance(getattr(watcher, "__self__", None), asyncio.Task)
        if is_awaited or not isinstance(watcher, BuiltinMethodType):
            self.was_used = self.can_be_abandoned = True
        if context is None:
            context = contextvars.copy_context()
        super().add_done_callback(fn, context=context)

    def remove_done_callback(self, fn: Any, /) -> int:
        if self._successor:
            return self._successor.remove_done_callback(_Relay(fn, self))
        watcher = fn.callback if isinstance(fn, _Relay) else fn
        self._watchers = [it for it in self._watchers if it != watcher]
        self.has_lost_race |= not super().done()
        return super().remove_done_callback(fn)

    def cancel(self, msg: Any = None) -> bool:
        self.was_used = True
        self.was_cancelled_from_outside = current.get() is not self.context.get(current)
        self.can_be_abandoned |= super().done()  # Otherwise it may be its own timeout.
        if self.restart:
            self._successor = self._successor or OwnFuture(loop=self.get_loop())
            return self._successor.cancel(msg)
        self._cancellations += 1
        return super().cancel(msg)

    def uncancel(self) -> int:
        """A timeout inside the task takes its cancellation back."""
        self._cancellations = max(self._cancellations - 1, 0)
        return super().uncancel() if sys.version_info >= (3, 11) else self._cancellations

    def cancelled(self) -> bool:
        return self._successor.cancelled() if self._successor else super().cancelled()

    def done(self) -> bool:
        """Only a branch of its function can read a task by polling it."""
        caller = current_branch()
        if not caller or caller.code is not self.code:
            return self._successor.done() if self._successor else super().done()
        if super().done() and not self._is_settled:  # A task group is cancelling its siblings.
            return True
        # `asyncio.wait` polls all of its tasks.
        return self._poll(is_chosen=caller.enclosing_wait is None)

    def _poll(self, *, is_chosen: bool) -> bool:
        self.was_used = True
        if is_chosen:
            self._choose()
        if self.restart:
            latest = self._current()
            return (
                latest._poll(is_chosen=is_chosen)
                if isinstance(latest, FunctionTask)
                else latest.done()
            )
        if is_done := super().done():
            self._read(by_asyncio=not is_chosen)
        return is_done

    def exception(self) -> BaseException | None:
        return self._successor.exception() if self._successor else super().exception()

    def result(self) -> Any:
        if self._successor:
            return self._successor.result()
        if self.restart:
            raise signal_given_away()
        if super().done() and current_branch():
            self._read()
        elif super().done() and (callback := getattr(current.get(), "callback", None)):
            callback = callback.callback if isinstance(callback, _Relay) else callback
            # Waking a task that awaits this one calls this too, even if that is being cancelled.
            if not isinstance(getattr(callback, "__self__", None), asyncio.Task):
                self._read(by_asyncio=_is_waiter(callback))
        return super().result()

    def __await__(self) -> Generator[Any, None, Any]:
        self._choose()
        if self.restart:
            return (yield from self._current().__await__())
        value = yield from super().__await__()
        self._read()
        return value

    __iter__ = __await__


def signal_given_away() -> UsageError:
    return UsageError(
        "the code returned to an asyncio task whose signal has gone to a later wait, because "
        "nothing was waiting for that task; read its result before waiting for the signal again"
    )


@dataclass(frozen=True)
class _Relay:
    """Passes a task to a callback when its successor ends."""

    callback: Any
    task: FunctionTask

    def __call__(self, successor: object) -> None:
        self.callback(self.task)


def current_branch() -> FunctionTask | None:
    """Returns the caller's task if that belongs to a function."""
    if not getattr(current.get(), "is_scheduler", False) or not asyncio._get_running_loop():
        return None
    return task if isinstance(task := asyncio.current_task(), FunctionTask) else None


def coroutine_name(coroutine: Any) -> str:
    name = str(getattr(coroutine, "__qualname__", type(coroutine).__name__))
    return "call" if name == _CALL else name


def _is_waiter(callback: Any) -> bool:
    """Whether a callback passes a task's result on, rather than only logging it."""
    if isinstance(getattr(callback, "__self__", None), asyncio.Task):
        return True
    function = getattr(callback, "func", callback)
    is_builtin = str(getattr(function, "__module__", "")).startswith(("asyncio.", "anyio."))
    return is_builtin and getattr(function, "__name__", "") not in _SHIELD_CALLBACKS
