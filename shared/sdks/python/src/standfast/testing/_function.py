"""The server's side of the function protocol in a simulated task."""

from __future__ import annotations

import functools
from collections import deque
from collections.abc import Callable
from datetime import timedelta
from typing import TYPE_CHECKING, Any, cast

from .._durations import parse_duration
from .._functions.cache import Cache
from .._functions.driver import Local
from .._functions.versions import RUNTIME
from .._worker.outcomes import failed
from .._worker.state import Returned
from ..errors import Permanent
from ..types import Journal, Json
from ._attempts import HandlerStep, outcome_of
from ._flow import Demand
from ._handlers import invoke
from ._journal import MemoryHost, MemoryJournal
from ._script import ReplayMismatch
from ._steps import Attempted, Step
from ._waits import KINDS, WAITS, ChildCall

if TYPE_CHECKING:
    from ._simulation import Simulation

STEPS_MAX = 10_000
"""The server's limit for a task."""


class InvalidCall(Permanent, ValueError):
    """The server would reject the call, which fails the function."""


class FunctionStep(Attempted):
    """A task's function, or with `unwinds`, the step that runs that function's cleanup."""

    def __init__(
        self,
        task: Simulation,
        fields: Json,
        on_settled: Callable[[Json], None],
        unwinds: FunctionStep | None = None,
    ) -> None:
        super().__init__(task, fields, "cleanup" if unwinds else "main", on_settled)
        entries: list[Json] = list(unwinds.journal["entries"]) if unwinds else []
        self._memory = MemoryJournal(
            {
                "function": fields["uses"],
                "input": fields["args"],
                "runtime": RUNTIME,
                "entries": entries,
                "open": [],
            }
        )
        cast(Json, self._memory.journal).update(task.world.delegation)
        self.journal: Journal = self._memory.journal
        #: The open calls.
        self.calls: dict[str, Step] = {}
        self._made: dict[str, Step] = {}
        #: The exception with which it failed.
        self.exception: BaseException | None = None
        self._cache = Cache()
        #: The places in limits that it keeps until it ends.
        self._held: Demand | None = None
        self._host: MemoryHost | None = None
        self._status = "running"
        self._is_suspended = False
        self._returned: Json | None = None
        self._cleanup_steps: list[str] = []
        #: The boundaries since the last request.
        self._boundaries: deque[str] = deque()
        self._response: Json = {"is_root": not task.parent}
        if unwinds:
            self.number = 1  # Only a first attempt has no journal to read.
            cleanup = {"function": unwinds.id, "at": len(entries), "reason": task.status}
            self._response["cleanup"] = cleanup
            self._memory.suspend({"from": len(entries)})
            self._memory.described |= unwinds._memory.described

    @property
    def has_calls(self) -> bool:
        return bool(self.journal["entries"] or self.journal["open"])

    def dispatch(self) -> None:
        self.after(timedelta(), self._start)

    def demand(self) -> Demand:
        demand = super().demand()
        return Demand({}, demand.rate) if self._held else demand

    def release_limits(self, outcome: Json) -> None:
        self._held = self._held or self._demand
        if self.is_over:
            self._release_held()

    def _release_held(self) -> None:
        if held := self._held:
            self._held = None
            self.world.flow.release(held, timedelta())

    def settle(self, status: str, **fields: Any) -> None:
        self._release_held()
        super().settle(status, **fields)

    def abort(self) -> None:
        """Discards the code, and stops all calls except for running cleanup steps."""
        super().abort()
        self._release_held()
        if self._activity:
            self._activity.cancel()
        self.discard()
        for call in self.calls.values():
            is_cleanup = self.group == "main" and call.fields.get("uses") in self._cleanup_steps
            if isinstance(call, HandlerStep) and call.is_running and is_cleanup:
                call.is_abandoned = True
            else:
                call.abort()

    def discard(self) -> None:
        self._cache.clear()

    def refuse(self, entry: Json) -> None:
        self.fail(failed("rejected", entry.get("message", "no answer was received")))

    def fail(self, outcome: Json, cause: BaseException | None = None) -> None:
        self.exception = cause
        self.settle(**outcome)

    def _start(self) -> None:
        if not self.admit(is_budgeted=not self.has_calls, reserves=False):
            return
        task, clock = self.task, self.world.clock
        self.journal["input"] = self.fields["args"]  # An approver may have changed it.
        claim = {"task": task.id, "step": self.id, "attempt": self.number, "queue": task.queue}
        claim |= self.world.delegation
        claim["limited"] = task.lease.limited() if self.group == "main" else []
        self._host = MemoryHost(
            claim | {"input": self.journal["input"], "encoding": self.fields.get("encoding")},
            self.world.handlers,
            self._cache,
            self._sync,
            self._wake,
        )
        self._host.run.logs, self._status = self.world.run.logs, "running"
        work = invoke(task.handler, self._host, self.world.executor)
        self._activity = clock.run(work, self._ended)
        self._arm_timeout()

    def _arm_timeout(self) -> None:
        """The timeout limits only the function's own code."""

        def expire() -> None:
            if any(call.is_running for call in self.calls.values()):
                self._arm_timeout()
            elif self._activity:
                self._activity.cancel()

        self.clear_timers()
        self.after(self.attempt_timeout(), expire)

    def _ended(self, returned: Returned | None) -> None:
        outcome = outcome_of(returned) if returned else failed("timeout", "the attempt timed out")
        has_failed = self._status == "running" and outcome["status"] == "failed"
        self.release({"failures": has_failed, "attempts": not self.has_calls}, outcome)
        if self.is_over:
            self.discard()
        elif self._status == "suspended":
            self._is_suspended = True
        elif self._status != "running":
            self.make_ready()
        elif has_failed:
            self.retry(outcome, returned.error if returned else None)
        else:
            self._returned = outcome
            self._close()
            self._wake()

    def _wake(self) -> None:
        """Reacts to a call that has settled, or to a closure that has become ready."""
        if self.is_over:
            return
        if self._returned and not self.calls:
            self.settle(**self._returned)
        elif self._is_suspended:
            self._is_suspended = False
            self.make_ready()
        elif self._status == "suspended":
            self._status = "woken"

    async def _sync(self, request: Json, local: Local) -> Json:
        claims: list[Json] = []
        self._validate(request.get("calls", []))
        try:
            if not self.is_over:
                self._apply(request)
            if not self._crashes():
                claims = await self._claim(local)
            is_ended = self._crashes()
        except Exception as error:
            if self.group == "cleanup" and isinstance(error, ReplayMismatch):
                self.fail(failed("permanent", str(error)))
            else:
                self.world.clock.fail(self._host.explain(error, request) if self._host else error)
            self._status, is_ended = "ended", True
        if request.get("suspend") and not is_ended and self._may_suspend(request):
            self._status = "suspended"
            self._memory.suspend(request)
        return self._memory.response(request, self._status, claims=claims, **self._response)

    def _validate(self, calls: list[Json]) -> None:
        if calls and len(self.journal["entries"]) + len(self.calls) + len(calls) >= STEPS_MAX:
            raise InvalidCall(
                f"a task can have {STEPS_MAX} steps; use continue-as-new or child tasks for more"
            )
        if publications := [it["step"]["args"] for it in calls if it.get("kind") == "publish"]:
            if problem := self.task.published.problem(publications):
                raise InvalidCall(problem)
        for fields in (call["step"].get("with", {}) for call in calls):
            try:
                parse_duration(fields.get("for", fields.get("expires", 0)))
            except ValueError as error:
                raise InvalidCall(str(error)) from None

    def _apply(self, request: Json) -> None:
        self._cleanup_steps = request.get("cleanup", [])
        for sent in request.get("calls", ()):
            for id in sent.get("overtakes", ()):
                if isinstance(child := self._made.get(id), ChildCall):
                    child.overtake(sent["step"])
        for fields in self._memory.add(request):
            self._boundaries.append(f"before {fields['id']}")
            added = self.calls[fields["id"]] = self._made[fields["id"]] = self._create(fields)
            if not self.is_over:
                added.begin()
        for sent in request.get("calls", ()):
            if isinstance(call := self.calls.get(sent["step"]["id"]), HandlerStep):
                call.update_covers(sent.get("covers"))
        for id in request.get("cancel", ()):
            if id in self.calls:
                self.calls[id].cancel()
        for id in (*request.get("cancel", ()), *request.get("abandon", ())):
            if id in self._made:
                self._made[id].abandon()
        if request.get("close"):
            self._close()

    def _create(self, fields: Json) -> Step:
        settled = functools.partial(self._call_settled, fields["id"])
        if wait := KINDS.get(fields.get("kind", "")) or WAITS.get(fields["uses"]):
            return wait(self.task, fields, self.group, settled)
        wake = self._wake if fields.get("kind") in ("inline", "local") else None
        return HandlerStep(self.task, fields, self.group, settled, wake)

    async def _claim(self, local: Local) -> list[Json]:
        """Quick calls end before the response, so that the code resumes in a fixed order."""
        host, started = self._host, {}
        for id, (handler, _) in local.items():
            if isinstance(call := self.calls.get(id), HandlerStep) and not self.is_over:
                if await call.claim(handler, functools.partial(_notify, host, id)):
                    started[id] = call
        return [{"step": id} for id, call in started.items() if call.is_running]

    def _crashes(self) -> bool:
        while self._boundaries and self._status == "running":
            if self.world.crashes(self._boundaries.popleft()):
                self._status = "ended"
        if self.is_over:
            self._status = "ended"
        return self._status == "ended"

    def _may_suspend(self, request: Json) -> bool:
        closures = (
            it for it in self.calls.values() if isinstance(it, HandlerStep) and it.is_inline
        )
        is_current = request["from"] == len(self.journal["entries"])
        return is_current and bool(self.calls) and not any(it.is_ready for it in closures)

    def _close(self) -> None:
        """Cancels the calls that wait. Queued ones still run, but are not retried."""
        for call in list(self.calls.values()):
            if isinstance(call, HandlerStep):
                call.is_abandoned = True
                if call.is_queued:
                    continue
            call.cancel()

    def _call_settled(self, id: str, entry: dict[str, Any]) -> None:
        del self.calls[id]
        self._memory.settle(id, entry)
        self._boundaries.append(f"after {id}")
        self._charged, self._first_ready_at = 0, None
        if self._activity and not self.is_over:
            self._activity.touch()
            self._arm_timeout()
        self._wake()


def _notify(host: MemoryHost | None, id: str) -> None:
    if host and host.driver:
        host.driver.call_ended(id, {})
