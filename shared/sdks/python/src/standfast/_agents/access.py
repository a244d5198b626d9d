"""Keeps parallel calls apart if their shared state would make an approval or a record wrong.

A call that may change the state does not overlap one whose approval or effect covers it. If it runs
in a thread, it overlaps no other call, because its changes could not be told from theirs.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import weakref
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from .._functions.execution import Execution
from .._functions.interception import observed
from .._functions.tasks import OwnFuture
from .._transport.loops import settle
from .._worker.state import current
from .bindings import may_change, may_make
from .closures import module_level_values
from .snapshots import Edit, Snapshot
from .writers import may_reach

_calls: weakref.WeakKeyDictionary[Execution, list[Access]] = weakref.WeakKeyDictionary()
_attempts: weakref.WeakKeyDictionary[Execution, dict[asyncio.Event, Access]]
_attempts = weakref.WeakKeyDictionary()


@dataclass(eq=False)
class Access:
    """One call's use of shared state. Its code is only analysed on demand."""

    execution: Execution
    step: str
    read_state: Callable[[], Snapshot]
    #: The application's functions that the call runs, or `None` if they are unknown.
    readers: Sequence[Any] | None
    is_blocking: bool
    is_bound: bool
    needs_approval: bool
    _waiters: list[asyncio.Future[None]] = field(default_factory=list)

    @functools.cached_property
    def _state(self) -> Snapshot:
        return self.read_state()

    @functools.cached_property
    def is_writer(self) -> bool:
        if self.readers is None:
            return True
        return any(may_change(self.execution, it, self._state) for it in self.readers)

    def is_approved(self) -> bool:
        """Call it in the attempt. An older server's claim does not tell of a lease's approval."""
        claim = getattr(current.get(), "claim", {})
        lease = self.execution.definition.defaults.get("lease")
        classes = (lease.get("approve") if isinstance(lease, dict) else None) or ()
        is_leased = (claim.get("effect") or {}).get("class", "none") in classes
        return self.needs_approval or is_leased or bool(claim.get("approved"))

    def enable_hooks(self) -> None:
        """Applies `callback_hooks` to the callbacks that are scheduled from now on."""
        execution = self.execution
        observed[id(execution.loop), execution.attempt.claim["task"]] = execution

    def is_reachable_from(self, code: Any) -> bool:
        """Whether a function with its arguments may have any part of the state."""
        ids = {id for id, it in self._state.nodes.items() if it.parts is not None}
        if not ids or not ids.isdisjoint(map(id, module_level_values())):
            return True
        return may_reach(code, ids)

    def may_make(self, edits: list[Edit]) -> bool:
        if self.readers is None:
            return True
        return self.is_writer and any(may_make(self.execution, it, edits) for it in self.readers)

    def _conflicts(self, other: Access) -> bool:
        pairs = (self, other), (other, self)
        risks = [one for one, two in pairs if one.is_blocking or two.is_bound]
        if not (risks and self._state.nodes and other._state.nodes):
            return False
        is_same_run = self.step.rpartition(".")[0] == other.step.rpartition(".")[0]
        is_shared = is_same_run or self._state.overlaps(other._state)
        return is_shared and any(it.is_writer for it in risks)

    @contextlib.asynccontextmanager
    async def call(self) -> AsyncIterator[None]:
        """Postpones a new call, so that it binds the final values and its timeout has not begun."""
        if asyncio.get_running_loop() is not self.execution.loop:  # The task is synchronous.
            yield
            return
        pending = _calls.setdefault(self.execution, [])
        if self.needs_approval and self.is_bound:
            await asyncio.sleep(0)  # As in the frameworks, the response's other calls go first.
        earlier = [] if self.step in self.execution.replay.ids else list(pending)
        pending.append(self)
        try:
            for other in reversed(earlier):
                if other in pending and not other.needs_approval and self._conflicts(other):
                    other._waiters.append(ended := OwnFuture(loop=self.execution.loop))
                    await ended
            yield
        finally:
            pending.remove(self)
            for waiter in self._waiters:
                settle(waiter, None)

    @contextlib.asynccontextmanager
    async def attempt(self) -> AsyncIterator[None]:
        """Separates calls that are open together, for example after their approvals."""
        running = _attempts.setdefault(self.execution, {})
        earlier = [ended for ended, other in running.items() if self._conflicts(other)]
        running[own := asyncio.Event()] = self
        try:
            if self.is_bound and self.is_approved():
                self.enable_hooks()
                await asyncio.sleep(0)
            for ended in earlier:
                await ended.wait()
            yield
        finally:
            del running[own]
            own.set()
