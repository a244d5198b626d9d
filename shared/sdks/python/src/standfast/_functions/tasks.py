"""The asyncio tasks of a function."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import sys
import weakref
from collections.abc import Callable, Generator
from dataclasses import dataclass
from types import BuiltinMethodType
from typing import Any, Protocol

from .._worker.state import current
from ..errors import UsageError
from .origins import Origin, origin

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

    def __init__(
        self,
        coroutine: Any,
        loop: asyncio.AbstractEventLoop,
        name: str | None,
        context: contextvars.Context | None,
        own: Origin,
    ) -> None:
        self.context = contextvars.copy_context() if context is None else context
        self._origin = own
        #: True if it only awaits a call, and returns its result.
        self.is_bare = _is_bare(coroutine)
        self._watchers: list[Any] = []
        creator = asyncio.current_task(loop)
        self._creator = weakref.ref(creator) if isinstance(creator, FunctionTask) else None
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
        self._hash = seed ^ int.from_bytes(self._origin.path.encode(), "big") % (2**61 - 1)

    def __hash__(self) -> int:
        return id(self) >> 4 if self._hash is None else self._hash

    def ended(self) -> None:
        if self.receipt:
            self.receipt.task_ended(self)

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
            outer = _captured(callback, "outer")
            return outer is None or not outer.done()
        if name.startswith(("as_completed.", "_AsCompletedIterator.")):
            queue = getattr(owner, "_done", None) or _captured(callback, "done")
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
        if isinstance(latest, FunctionTask) and latest.receipt and _is_asyncio():
            latest.receipt.task_raced(latest)
        if self.restart:
            return self._current().add_done_callback(_Relay(fn, self), context=context)
        watcher = fn.callback if isinstance(fn, _Relay) else fn
        self._watchers.append(watcher)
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
        return super().cancel(msg)

    def cancelled(self) -> bool:
        return self._successor.cancelled() if self._successor else super().cancelled()

    def done(self) -> bool:
        if (
            sys._getframe(1).f_code.co_name in ("all_tasks", "<setcomp>", "_abort")
            and _is_asyncio()
        ):
            return super().done()
        return self._poll(is_chosen=not _is_asyncio())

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
        # Waking a task that awaits this one calls this too, even if that task is being cancelled.
        if super().done() and sys._getframe(1).f_code.co_name != "_run":
            self._read(by_asyncio=_is_asyncio())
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


def _is_bare(awaitable: Any) -> bool:
    if getattr(awaitable, "cr_code", None) is asyncio.wait_for.__code__ and awaitable.cr_frame:
        return _is_bare(awaitable.cr_frame.f_locals.get("fut"))
    if isinstance(awaitable, FunctionTask):
        return awaitable.is_bare
    return getattr(awaitable, "__qualname__", "") == "Execution.perform"


def _is_waiter(callback: Any) -> bool:
    """Whether a callback passes a task's result on, rather than only logging it."""
    if isinstance(getattr(callback, "__self__", None), asyncio.Task):
        return True
    function = getattr(callback, "func", callback)
    is_builtin = str(getattr(function, "__module__", "")).startswith(("asyncio.", "anyio."))
    return is_builtin and getattr(function, "__name__", "") not in _SHIELD_CALLBACKS


def _is_asyncio() -> bool:
    """Whether asyncio itself called the calling method."""
    return str(sys._getframe(2).f_globals.get("__name__")).startswith("asyncio.")


def _captured(function: Any, name: str) -> Any:
    names = function.__code__.co_freevars
    return function.__closure__[names.index(name)].cell_contents if name in names else None
