"""Runs the attempts of a handler in a simulated task, with their timeouts, costs and effects."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from datetime import timedelta
from fractions import Fraction
from typing import TYPE_CHECKING, Any

from .._codec import encode
from .._functions.steps import effect_of, needs_approval
from .._handlers import Handler
from .._worker.costs import COUNTED
from .._worker.outcomes import completion_of, failed, means_not_sent
from .._worker.state import Perform, Returned
from ..errors import LimitReached, NotSent, Permanent, RateLimited
from ..types import Json
from ._failed_effects import DECLARED, RECHECK_INTERVAL, SentEffect
from ._handlers import LocalAttempt, invoke
from ._lease import Exceeded
from ._script import NotSimulated, StepRun, TaskStuck
from ._steps import Attempted, Group
from ._values import recorded

if TYPE_CHECKING:
    from ._simulation import Simulation

HEAD_START_SECONDS = 0.02
"""How long a step runs before its siblings start, so that quick steps end in a fixed order."""

_UNSENT = (NotSent, RateLimited, LimitReached)


class StepAttempt(LocalAttempt):
    """Applies the task's lease to what the handler does."""

    def __init__(self, step: HandlerStep, previous: StepAttempt | None) -> None:
        super().__init__(step.fields.get("args"), {"number": step.number})
        self._step, self.is_sensitive = step, bool(step.fields.get("sensitive"))
        self.is_sensitive |= bool(step.task.function.fields.get("sensitive"))
        self._lease = step.task.lease if step.group == "main" else None
        self.claim |= {
            **step.world.delegation,
            "task": step.task.id,
            "step": step.id,
            "encoding": step.fields.get("encoding"),
            "approved": step.asks(),
        }
        self.claim["limited"] = self._lease.limited() if self._lease else []
        retried = step.sent.get(DECLARED)
        declared_key = retried.key if retried else self.key_of("main")
        self.effect_key = None if step.effect == "none" else declared_key
        #: The classes of the effects that may have been sent, by name.
        self.uncertain: dict[str, str] = {}
        self.has_own_effects = False
        #: The highest reservation of each meter.
        self.reserved: dict[str, float] = {}
        self.excess: Exceeded | None = None
        self.forbidden_source: str | None = None
        self.repeated_effect: str | None = None
        if previous:
            self.claim["last_details"] = next(reversed(previous.run.progress), None)
            self.run.receipts, self._requests = previous.run.receipts, previous._requests
            self.uncertain = previous.uncertain

    def key_of(self, effect: str) -> str:
        sent = self._step.sent.get(effect)
        return sent.key if sent else super().key_of(effect)

    async def reserve(self, more: dict[str, Fraction]) -> None:
        await super().reserve(more)
        if excess := self._lease and self._lease.excess(self.costs.total(more)):
            self.excess = excess
            raise LimitReached(f"the reservation does not fit: {excess}")
        for meter, amount in self.costs.total(more).items():
            self.reserved[meter] = max(amount, self.reserved.get(meter, 0))

    def _unspent(self) -> dict[str, int]:
        return self._lease.unspent() if self._lease else {}

    async def source(self, name: str, version: str) -> None:
        if self._lease and not self._lease.allows_source(name):
            self.forbidden_source = name
            raise LimitReached(f"the lease does not allow the data source {name}")
        await super().source(name, version)

    async def effect(self, name: str, intent: Json, perform: Perform) -> Returned:
        kind, lease, self.has_own_effects = intent["class"], self._lease, True
        if lease and lease.requires_approval(kind) and not self._step.asks():
            raise Permanent(
                f"effect {name} was rejected: {kind} effects require the step to be approved"
            )
        if lease and not lease.allows_effect(kind):
            raise Permanent(f"effect {name} was rejected: its lease does not allow {kind} effects")
        if self._step.take_over(name, intent["request"]):
            self.repeated_effect = name
            raise Permanent(f"effect {name} was already sent by a call that failed")
        if self.uncertain.get(name) == "checkable":
            checked = await perform("check", self.key_of(name))
            if checked.error:
                return checked
            if checked.value is not None:
                self.run.receipts[name] = encode(checked.value, "receipt")
        self.uncertain[name] = kind
        returned = await super().effect(name, intent, perform)
        if returned.error is None or isinstance(returned.error, NotSent):
            del self.uncertain[name]
        if not isinstance(returned.error, NotSent):
            self._step.record_sent(name, intent["request"], self.key_of(name))
            self._step.sent[name].needs_decision = returned.error is None
        return returned


class HandlerStep(Attempted):
    """A call of a step or closure, or an undo."""

    def __init__(
        self,
        task: Simulation,
        fields: Json,
        group: Group,
        on_settled: Callable[[Json], None],
        wake: Callable[[], None] | None = None,
    ) -> None:
        """Only its function can start an inline or local call, so `wake` says that it is ready."""
        self._real = (
            None if fields.get("kind") == "inline" else task.world.handlers.get(fields["uses"])
        )
        defined = (self._real and self._real.step_defaults) or {}
        fields = defined | {k: v for k, v in fields.items() if (k, v) != ("approval", False)}
        self.effect = effect_of(fields)
        if task.lease.requires_approval(self.effect):
            terms = fields.get("approval") or {}
            fields["approval"] = {name: it for name, it in terms.items() if name != "if"}
        super().__init__(task, fields, group, on_settled)
        self._wake = wake
        self._attempt: StepAttempt | None = None
        #: The outcome of an attempt that is being stopped.
        self._interruption: Json | None = None
        #: Called when an attempt that its function started has ended.
        self._on_attempt_end: Callable[[], None] | None = None
        #: Its effects that have happened or may have, by name.
        self.sent: dict[str, SentEffect] = {}
        self._call = self.task.failed_effects.begin(self.fields["uses"], self.request)

    @property
    def request(self) -> tuple[Any, Any]:
        """The request of its declared effect."""
        return self.fields.get("args"), (self.fields.get("covers") or {}).get("context")

    @property
    def has_request(self) -> bool:
        """False for a closure, whose values are not stored."""
        return self.fields.get("kind") != "inline" or "covers" in self.fields

    def take_over(self, name: str, request: Any) -> bool:
        """Takes over an identical effect of a failed call. Returns whether that is held."""
        if name in self.sent:
            return False
        identity = (self.fields["uses"], name, request)
        if earlier := self.task.failed_effects.take(self._call, identity):
            self.sent[name] = earlier
        return bool(earlier and earlier.needs_decision)

    def record_sent(self, name: str, request: Any, key: str) -> None:
        identity = (self.fields["uses"], name, request)
        self.sent.setdefault(name, SentEffect(identity, key, self._call))

    def settle(self, status: str, **fields: Any) -> None:
        self._report_effects(has_succeeded=status == "succeeded")
        super().settle(status, **fields)

    def _report_effects(self, has_succeeded: bool) -> None:
        self.task.failed_effects.end(self._call, list(self.sent.values()), has_succeeded)

    @property
    def is_inline(self) -> bool:
        return self._wake is not None

    @property
    def is_queued(self) -> bool:
        return self.is_released and not self.is_inline

    def begin(self) -> None:
        lease, fields = self.task.lease, self.fields
        tool = None if fields["uses"] == self.task.handler.name else fields["uses"]
        needed = lease.forbidden_tool(tool, fields.get("queue", self.task.queue))
        if not needed and not lease.allows_effect(self.effect):
            needed = f"an effect that is {self.effect}"
        if needed and self.group != "undo":
            reason = f"needs {needed}, which its lease does not allow"
            if self.group == "cleanup":
                return self.fail(failed("permanent", f"it {reason}"))
            raise TaskStuck(f"step {self.id} {reason}")
        try:
            if self.group == "main":
                lease.check_repeat(fields["fingerprint"], counts=not self.asks())
        except Exceeded as excess:
            return lease.on_limit(excess, f"step `{self.id}` cannot start")
        if not self.has_request and self.asks():
            return self.fail(failed("permanent", "it needs an approval, but has no stored request"))
        super().begin()

    def update_covers(self, covers: Json | None) -> None:
        """Asks again if an approved tool is about to run with another context or other defaults."""
        if self.is_over or self.is_running or covers == self.fields.get("covers"):
            return
        if not self.asks():
            self.fields["covers"] = covers
        elif self.is_ready:
            self.fields["covers"], self.is_ready, self.is_released = covers, False, False
            self.clear_timers()
            super().begin()

    def dispatch(self) -> None:
        if self._wake:
            self._wake()
        else:
            self.after(timedelta(), self._start)

    async def claim(self, handler: Handler, on_end: Callable[[], None]) -> bool:
        """Starts it in its function's process. Returns whether it is still running there."""
        is_remote = needs_approval(self.fields) or self.number > 0
        is_remote |= self.fields.get("queue", self.task.queue) != self.task.queue
        if self.is_ready and (self.is_inline or not is_remote):
            self._start(handler)
            if self._activity:
                await asyncio.wait([self._activity.task], timeout=HEAD_START_SECONDS)
            if self._activity:
                self._on_attempt_end = on_end
        return self._on_attempt_end is on_end

    def abandon(self) -> None:
        # A request for approval may never be answered, so it delays nothing.
        if self.is_released or self.number > 0 or self.is_over:
            self.task.failed_effects.discard(self._call)

    def cancel(self) -> None:
        self.task.failed_effects.discard(self._call)
        if not self.is_running or (self.fields.get("interruptible") and self.effect == "none"):
            super().cancel()

    def abort(self) -> None:
        if not self.is_over:
            self._report_effects(has_succeeded=False)
        super().abort()
        if self.is_running:
            self._interrupt(failed("cancelled", "the attempt was cancelled"))

    def _recheck(self) -> None:
        self.is_ready = True
        self.dispatch()

    def _start(self, local: Handler | None = None) -> None:
        is_sending = self.is_ready and self.effect != "none" and self.group == "main"
        if is_sending and self.task.failed_effects.must_wait(self._call):
            self.is_ready = False
            return self.after(RECHECK_INTERVAL, self._recheck)
        if not self.is_ready or self.is_over or not self.admit():
            return
        name, args, real = self.fields["uses"], self.fields.get("args"), local or self._real
        fake, delay = self.world.fake(self.id, name, real)
        if not (handler := fake or real):
            raise TaskStuck(f"the app has no step {name}; add it to `fakes`")
        if self.effect != "none" and DECLARED not in self.sent:
            failed_effects, self._call.request = self.task.failed_effects, self.request
            if "args" in self.fields and failed_effects.has_other_context(self._call):
                raise TaskStuck(f"step {self.id} repeats a failed call with another context")
            is_held = self.take_over(DECLARED, self.request)
            if is_held or (DECLARED in self.sent and not self.has_request):
                raise TaskStuck(f"step {self.id} may repeat a failed or cancelled call")
        attempt = self._attempt = StepAttempt(self, self._attempt)
        self._started_at, self._real_start = self.world.clock.now, time.monotonic()
        self._interruption = None
        if "checkpoint" not in self.fields:
            self.world.run.steps.append(recorded(name, args))
        if self.fields.get("workspace"):
            attempt.workspace = self.task.workspace.open()
        timed_out = failed("timeout", "the attempt timed out")
        self.after(self.attempt_timeout(), lambda: self._interrupt(timed_out))
        self._watch_progress(attempt, -1)

        def run() -> None:
            work = invoke(handler, attempt, self.world.executor)
            self._activity = self.world.clock.run(work, self._ended)

        if delay:
            attempt.was_called = True
            self.after(delay, run)
        else:
            run()

    def _watch_progress(self, attempt: StepAttempt, before: int) -> None:
        if (reports := len(attempt.run.progress)) == before:
            self._interrupt(failed("timeout", "the handler reported no progress"))
        elif interval := self.timeout("heartbeat"):
            self.after(interval, lambda: self._watch_progress(attempt, reports))

    def _interrupt(self, outcome: Json) -> None:
        self.clear_timers()
        if self._interruption:
            return
        self._interruption = outcome
        if self._activity:
            self._activity.cancel()
        else:
            self.world.clock.soon(lambda: self._ended(None))

    def _ended(self, returned: Returned | None) -> None:
        attempt, error = self._attempt, returned.error if returned else None
        assert attempt
        outcome = self._interruption or outcome_of(returned or Returned())
        has_succeeded = outcome["status"] == "succeeded"
        was_sent = self.effect != "none" and attempt.was_called and not attempt.has_own_effects
        was_sent &= not means_not_sent(error)
        cost = self._record(attempt, self._cost(attempt, error), was_sent, has_succeeded)
        self.release(cost, outcome)
        if on_end := self._on_attempt_end:
            self._on_attempt_end = None
            on_end()
        if attempt.repeated_effect:
            name = attempt.repeated_effect
            raise TaskStuck(f"step {self.id} would repeat the effect {name} of a failed call")
        if was_sent and attempt.effect_key:
            self.record_sent(DECLARED, self.request, attempt.effect_key)
            self.sent[DECLARED].needs_decision = has_succeeded
        is_uncertain = was_sent and not has_succeeded and self.effect != "idempotent"
        if is_uncertain or "irreversible" in attempt.uncertain.values():
            if self.is_over:
                raise NotSimulated(f"stopping a task while step {self.id} sends its effect")
            raise TaskStuck(f"step {self.id} failed, so its effect is uncertain") from error
        if not self.is_over:
            self._apply_lease(attempt, has_succeeded)
        if self.is_over:
            return self._report_effects(has_succeeded=False)
        if has_succeeded:
            self._succeed(attempt, outcome["output"])
        else:
            self.retry(outcome, error)

    def fail(self, outcome: Json, cause: BaseException | None = None) -> None:
        if self._attempt and "checkable" in self._attempt.uncertain.values():
            raise TaskStuck(f"step {self.id} failed, so its effect is uncertain") from cause
        super().fail(outcome, cause)

    def _cost(self, attempt: StepAttempt, error: BaseException | None) -> Json:
        """A meter that an attempt does not report is charged at its reservation or estimate."""
        estimate = self.fields.get("cost", {}).get("estimate", {})
        assumed = {meter: float(it) for meter, it in estimate.items() if meter not in COUNTED}
        assumed = {} if isinstance(error, _UNSENT) else assumed | attempt.reserved
        return {meter: it for meter, it in (assumed | attempt.costs.reported()).items() if it}

    def _record(
        self, attempt: StepAttempt, cost: Json, was_sent: bool, has_succeeded: bool
    ) -> Json:
        """Adds an attempt to the run, and returns what its lease is charged."""
        run, own = self.world.run, attempt.run
        step = recorded(self.fields["uses"], self.fields.get("args"))
        run.effects += [step] if was_sent else map(StepRun._make, own.effects.items())
        run.logs += own.logs
        run.chunks += own.chunks
        run.sources |= own.sources
        for meter, amount in cost.items():
            run.cost[meter] = round(run.cost.get(meter, 0) + amount, 6)
        if self.fields.get("workspace"):
            self.task.workspace.finish(succeeded=has_succeeded)
        skipped = (self.world.clock.now - self._started_at).total_seconds()
        seconds = max(skipped, time.monotonic() - self._real_start)
        if self.group == "main" and self.task.lease.excess({"seconds": seconds}):
            raise NotSimulated(f"stopping step {self.id} at its lease's limit on `seconds`")
        counted = "idle_steps" if has_succeeded else "failures"
        return cost | {"seconds": seconds, "attempts": 1, counted: 1}

    def _apply_lease(self, attempt: StepAttempt, has_succeeded: bool) -> None:
        if name := attempt.forbidden_source:
            raise TaskStuck(f"step {self.id} reads the source {name}, which its lease forbids")
        # A step that succeeds without the budget withdraws its request for more.
        if (excess := attempt.excess) and not (has_succeeded and excess.action == "pause"):
            excess.lease.on_limit(excess, f"step `{self.id}` cannot reserve its cost")

    def _succeed(self, attempt: StepAttempt, output: Any) -> None:
        if attempt.on_success.get("then") or attempt.task_result:
            raise NotSimulated(f"`add_step` and `set_result` in step {self.id}")
        if attempt.uncertain:
            raise NotSimulated(f"step {self.id} returning although an effect is uncertain")
        if checkpoint := attempt.on_success.get("checkpoint", self.fields.get("checkpoint")):
            self.task.checkpoint(checkpoint, self.fields.get("next_action"))
        files = {f"{self.id}/{name}": content for name, content in attempt.run.artifacts.items()}
        self.task.artifacts |= files
        self.world.run.artifacts |= files
        if undo := self.fields.get("undo"):
            args = dict.fromkeys(undo["with"], output)
            self.task.undos.append(
                undo
                | {"id": f"{self.id}~undo", "args": args, "encoding": self.fields.get("encoding")}
            )
        self.settle("succeeded", output=output)


def outcome_of(returned: Returned) -> Json:
    if returned.error is None:
        return {"status": "succeeded", "output": returned.value}
    completion = completion_of(returned.error)
    return {**completion["outcome"], "error": completion["error"]}
