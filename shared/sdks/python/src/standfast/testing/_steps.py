"""The states that the steps of a simulated task pass through: approval, attempts and retries."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

from .._codec import encode
from .._durations import parse_duration
from .._functions.steps import needs_approval
from .._worker.outcomes import failed
from ..types import Json
from ._clock import Action, Activity, Timer
from ._completion import is_false
from ._flow import Demand
from ._lease import Exceeded, Reservation
from ._options import check_fields
from ._script import EXPIRE, After, Modify, Reject, TaskStuck

if TYPE_CHECKING:
    from ._simulation import Simulation

RETRY: Json = {"max_attempts": 3, "backoff": "1s", "factor": 2, "max_backoff": "1m"}
TIMEOUT: Json = {"attempt": "30m"}
"""The server's defaults."""

Group = Literal["main", "undo", "cleanup"]
"""Steps that run after the task was stopped are exempt from its lease's limits."""


class Step(ABC):
    """`on_settled` receives the fields of its journal entry."""

    #: True while a worker runs an attempt.
    is_running = False

    def __init__(
        self, task: Simulation, fields: Json, group: Group, on_settled: Callable[[Json], None]
    ) -> None:
        self.task, self.world, self.fields, self.group = task, task.world, fields, group
        self.id: str = fields["id"]
        #: True once it has settled, or its task was stopped.
        self.is_over = False
        self._on_settled = on_settled
        self._timers: list[Timer] = []
        check_fields(self.id, fields)

    @abstractmethod
    def begin(self) -> None: ...

    def abandon(self) -> None:  # noqa: B027
        """Its function no longer waits for it. Only a call with side effects needs to know."""

    def cancel(self) -> None:
        """Its function no longer needs it."""
        self.abort()
        self.settle("cancelled")

    def abort(self) -> None:
        """Stops it without a result."""
        self.is_over = True
        self.clear_timers()

    def settle(self, status: str, **fields: Any) -> None:
        self.is_over = True
        self.clear_timers()
        self._on_settled({"status": status, **fields})

    def after(self, delay: timedelta, action: Action) -> None:
        self._timers.append(self.world.clock.after(delay, action))

    def clear_timers(self) -> None:
        while self._timers:
            self._timers.pop().cancel()

    def ask(self, request: Json, answer: Any, on_answer: Callable[[Any], None]) -> None:
        """Waits for a scripted answer, until the request expires."""

        def respond(answer: Any) -> None:
            if answer is EXPIRE:
                return
            self.clear_timers()
            if isinstance(answer, Reject):
                message = f"rejected by {answer.by}" + (f": {answer.note}" if answer.note else "")
                fields = {"class": "rejected", "by": answer.by, "note": answer.note}
                self.refuse({"status": "rejected", "message": message, **fields})
            else:
                on_answer(answer)

        if "expires" in request:
            periods = 2 if isinstance(request.get("on_expiry"), dict) else 1  # An escalation.
            expiry = parse_duration(request["expires"]) * periods
            self.after(expiry, lambda: self.refuse({"status": "expired"}))
        if isinstance(answer, After):
            self.after(parse_duration(answer.delay), lambda: respond(answer.value))
        else:
            respond(answer)

    def refuse(self, entry: Json) -> None:
        """Ends a request that was rejected or has expired."""
        self.settle(**entry)


class Attempted(Step):
    """A step that a worker runs: a handler or a function."""

    #: The number of the current or last attempt.
    number = 0
    #: True while it waits for a limit or a worker, and `is_ready` if only for the worker.
    is_released = False
    is_ready = False
    #: Its function has returned, so it is not retried.
    is_abandoned = False
    _charged = 0
    _first_ready_at: datetime | None = None
    _activity: Activity | None = None

    @abstractmethod
    def dispatch(self) -> None:
        """Offers the ready step to a worker."""

    def timeout(self, name: str) -> timedelta | None:
        duration = (TIMEOUT | self.fields.get("timeout", {})).get(name)
        return None if duration is None else parse_duration(duration)

    def asks(self) -> bool:
        """Whether it needs an approval for its arguments."""
        if not needs_approval(self.fields):
            return False
        request = self.fields["approval"]
        condition = request.get("if") if isinstance(request, dict) else None
        names = {"args": self.fields.get("args"), "input": self.task.input}
        return condition is None or not is_false(condition, names)

    def begin(self) -> None:
        def approved(answer: Any) -> None:
            if answer is False:
                return self.ask({}, Reject(), approved)
            if isinstance(answer, Modify):
                self.fields["args"] = encode(answer.args, "args")
            self.make_ready()

        names = self.id, self.fields["uses"]
        self.world.called.update(names)
        if not self.asks():
            self.world.unasked.update(names)
            self.make_ready()
        elif self.group == "main":
            request = self.fields["approval"]
            answer = self.world.answer("approvals", *names)
            self.ask(request if isinstance(request, dict) else {}, answer, approved)
        else:
            self.fail(failed("permanent", "it needs approval, but the task is ending"))

    def make_ready(self) -> None:
        self.is_released = True
        self._first_ready_at = self._first_ready_at or self.world.clock.now
        for name, limit in ("queue", self.timeout("queue")), ("total", self._time_left()):
            if limit is not None:
                outcome = failed("timeout", f"the step exceeded its {name} timeout")
                self.after(limit, partial(self.fail, outcome))
        self._offer()

    def admit(self, *, is_budgeted: bool = True, reserves: bool = True) -> bool:
        """Begins an attempt, unless a limit delays it or stops the task."""
        flow, lease = self.world.flow, self.task.lease
        self.is_ready = False
        self._demand = self.demand()
        if flow.must_wait(self._demand, self._offer):
            return False
        reservation: Reservation | None = []
        if is_budgeted and self.group == "main":
            estimate = self.fields.get("cost", {}).get("estimate", {})
            try:
                reservation = lease.allowance(estimate, self.attempt_timeout().total_seconds())
            except Exceeded as excess:
                excess.lease.on_limit(excess, f"step `{self.id}` cannot start")
                return False
        if reservation is None and reserves:
            flow.wait(self._offer)
            return False
        self._reservation = reservation if reservation and reserves else []
        lease.reserve(self._reservation)
        flow.acquire(self._demand)
        self.clear_timers()
        self.is_released, self.is_running, self.number = False, True, self.number + 1
        self.task.running.add(self)
        return True

    def demand(self) -> Demand:
        return Demand.of(self.fields, self.task.id, self.task.input)

    def release_limits(self, outcome: Json) -> None:
        self.world.flow.release(self._demand, _retry_after(outcome))

    def attempt_timeout(self) -> timedelta:
        return min(it for it in (self.timeout("attempt"), self._time_left()) if it is not None)

    def release(self, cost: Mapping[str, float], outcome: Json) -> None:
        """Ends an attempt."""
        self.is_running, self._activity = False, None
        self.clear_timers()
        self.task.lease.reserve(self._reservation, -1)
        self.task.lease.charge(cost)
        self.release_limits(outcome)
        self.task.running.remove(self)
        self.task.changed()

    def retry(self, outcome: Json, cause: BaseException | None) -> None:
        """Schedules the next attempt without the server's jitter, or fails the step."""
        policy = RETRY | self.fields.get("retry", {})
        first, most = parse_duration(policy["backoff"]), parse_duration(policy["max_backoff"])
        seconds = first.total_seconds() * float(policy["factor"]) ** min(self._charged, 64)
        delay = timedelta(seconds=min(seconds, max(most, first).total_seconds()))
        delay, left = max(delay, _retry_after(outcome)), self._time_left()
        self._charged += 1
        elapsed = self._elapsed() + delay
        if (
            outcome["class"] == "permanent"
            or self.is_abandoned
            or self._charged >= policy["max_attempts"]
            or (left is not None and delay >= left)
            or elapsed > parse_duration(policy.get("max_elapsed", elapsed))
        ):
            self.fail(outcome, cause)
        else:
            self.after(delay, self.make_ready)

    def fail(self, outcome: Json, cause: BaseException | None = None) -> None:
        """Raises the failure in the calling code, fails a child task, or blocks the task."""
        entry = {k: v for k, v in outcome.items() if k != "retry_after_ms"}
        is_raised = outcome["class"] == "permanent" or self.fields.get("on_failure") == "continue"
        if self.group == "undo":
            raise TaskStuck(f"undo step {self.id} failed and blocks the task") from cause
        if is_raised or self.is_abandoned or self.group == "cleanup":
            self.settle(**entry)
        elif self.task.parent:
            self.settle(**entry)
            self.task.fail(self.id, entry, cause)
        else:
            raise TaskStuck(
                f"step {self.id} exhausted its retries and blocks the task: {outcome['message']}"
            ) from cause

    def _offer(self) -> None:
        if not self.is_over:
            self.is_ready = True
            self.dispatch()

    def _elapsed(self) -> timedelta:
        now = self.world.clock.now
        return now - (self._first_ready_at or now)

    def _time_left(self) -> timedelta | None:
        total = self.timeout("total")
        return None if total is None else total - self._elapsed()


def _retry_after(outcome: Json) -> timedelta:
    return timedelta(milliseconds=outcome.get("retry_after_ms", 0))
