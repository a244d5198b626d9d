"""Keeps parallel calls apart if their shared state would make an approval or a record wrong.

A call may change all mutable state that it receives. Such a call does not overlap a guarded one. If
it runs in a thread, it overlaps no other call, because its changes could not be told from theirs.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import weakref
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field

from .._functions.calls import Call
from .._functions.execution import Execution
from .._functions.tasks import OwnFuture
from .._own_data.snapshots import Snapshot
from .._transport.loops import settle

_calls: weakref.WeakKeyDictionary[Execution, dict[Call, Access]] = weakref.WeakKeyDictionary()


@dataclass(eq=False)
class Access:
    """One call's use of shared state."""

    execution: Execution
    step: str
    #: Returns the context and the task's variables that the call's code receives.
    read_state: Callable[[], Snapshot]
    is_blocking: bool
    is_guarded: bool
    needs_approval: bool
    _waiters: list[asyncio.Future[None]] = field(default_factory=list)

    @functools.cached_property
    def _state(self) -> Snapshot:
        return self.read_state()

    @functools.cached_property
    def is_writer(self) -> bool:
        return self._state.is_mutable()

    def _conflicts(self, other: Access) -> bool:
        pairs = (self, other), (other, self)
        risks = [one for one, two in pairs if one.is_blocking or two.is_guarded]
        if not (risks and self._state.nodes and other._state.nodes):
            return False
        is_same_run = self.step.rpartition(".")[0] == other.step.rpartition(".")[0]
        is_shared = is_same_run or self._state.overlaps(other._state)
        return is_shared and any(it.is_writer for it in risks)

    @contextlib.asynccontextmanager
    async def call(self, call: Call) -> AsyncIterator[None]:
        """Postpones a new call, so that its approver sees the final values.

        Calls can still be open together, as after their approvals. The driver starts those in turn.
        """
        pending = _calls.setdefault(self.execution, {})
        call.excludes = lambda other: other in pending and self._conflicts(pending[other])
        is_async = asyncio.get_running_loop() is self.execution.loop
        if is_async and self.needs_approval and self._state.nodes:
            await asyncio.sleep(0)  # As in the frameworks, the response's other calls go first.
        is_new = is_async and self.step not in self.execution.replay.ids
        earlier = list(pending.items()) if is_new else []
        pending[call] = self
        try:
            for key, other in reversed(earlier):
                if key in pending and not other.needs_approval and self._conflicts(other):
                    other._waiters.append(ended := OwnFuture(loop=self.execution.loop))
                    await ended
            yield
        finally:
            del pending[call]
            for waiter in self._waiters:
                settle(waiter, None)
