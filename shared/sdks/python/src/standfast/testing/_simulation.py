"""The life of one task in a test run: its start, its deadline and lease, and how it ends."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import Any, Literal

from .._client.continuations import successor
from .._client.plans import FUNCTION_OPTIONS, ROOT_OPTIONS
from .._durations import parse_duration, parse_time
from .._handlers import Handler
from ..types import Json
from ._attempts import HandlerStep
from ._clock import Action, Timer
from ._completion import unmet_condition
from ._failed_effects import FailedEffects
from ._function import FunctionStep
from ._lease import Exceeded, Lease
from ._options import check_fields
from ._published import Published
from ._script import NotSimulated, TaskStuck
from ._steps import Step
from ._workspace import LocalWorkspace
from ._world import World

CLEANUP_ALLOWANCE = timedelta(minutes=10)
LEVELS_MAX = 8
"""The server's limits."""

_OWN_OPTIONS = (*FUNCTION_OPTIONS, "encoding")
"""The options of the function's step."""

Status = Literal["completed", "blocked", "failed", "cancelled"]


class Simulation:
    """`plan` has the task's options. `on_end` is called once it has cleaned up."""

    def __init__(
        self,
        world: World,
        id: str,
        handler: Handler,
        plan: Json,
        input: Any,
        on_end: Callable[[Simulation], None],
        parent: Simulation | None = None,
    ) -> None:
        check_fields(handler.name, plan)
        self.world, self.id, self.handler, self.input = world, id, handler, input
        self.parent, self._plan, self._on_end = parent, plan, on_end
        self.queue: str = plan.get("queue", "default")
        self.lease: Lease = Lease(
            plan.get("lease", {}), parent.lease if parent else None, self._at_limit
        )
        self.workspace = LocalWorkspace()
        self.failed_effects: FailedEffects = (
            parent.failed_effects.of_child(handler.name, input) if parent else FailedEffects()
        )
        self.published = Published(dict(plan.get("labels", {})))
        #: The files of its successful steps, by `STEP/NAME`.
        self.artifacts: dict[str, bytes] = {}
        #: Set once its outcome is decided.
        self.status: Status | None = None
        self.output: Any = None
        self.reason = ""
        #: The exception of the step that failed, as it is stored and as it was raised.
        self.error: Json | None = None
        self.exception: BaseException | None = None
        #: The steps with a running attempt.
        self.running: set[Step] = set()
        #: The steps that would undo its effects and those of its finished children, oldest first.
        self.undos: list[Json] = []
        self.must_undo = False
        self.generation = 1
        #: The call of `continue_as_new`.
        self.continuation: Json = {}
        #: The names that its signal waits are for, by ID.
        self.signal_names: dict[str, str] = {}
        #: When the first generation began. The deadline and the lease count from then.
        self._since = world.clock.now
        self._level: int = parent._level + 1 if parent else 0
        self._timers: list[Timer] = []
        options = {name: plan[name] for name in _OWN_OPTIONS if name in plan}
        fields = {"id": "main", "uses": handler.name, "args": input, **options}
        self.function = FunctionStep(self, fields, self._function_settled)
        self._cleanup: FunctionStep | None = None
        self._undo: HandlerStep | None = None

    def begin(self, delay: timedelta = timedelta()) -> None:
        self.world.tasks.append(self)
        plan, now = self._plan, self.world.clock.now
        if deadline := plan.get("deadline"):
            self._after(self._until(deadline), lambda: self._at_deadline(deadline.get("then")))
        if span := self.lease.terms.get("for"):
            self._after(self._since + parse_duration(span) - now, self._at_lease_end)
        if forbidden := self.lease.forbidden_tool(None, self.queue):
            raise TaskStuck(
                f"{self.handler.name} needs {forbidden}, which its lease does not allow"
            )
        if self.parent and (
            name := self.parent.lease.forbidden_tool(self.handler.name, self.queue)
        ):
            raise TaskStuck(f"child task {self.id} needs {name}, which its lease does not allow")
        if debounce := plan.get("debounce"):
            delay = parse_duration(debounce["period"] if isinstance(debounce, dict) else debounce)
        self._after(self._until(plan["start"]) if "start" in plan else delay, self.function.begin)

    def continue_as(self, id: str) -> Simulation:
        """Begins the next generation, which takes over everything but the journal."""
        call, entries = self.continuation, self.function.journal["entries"]
        kept = {k: v for k, v in self._plan.items() if k not in (*_OWN_OPTIONS, *ROOT_OPTIONS)}
        plan, input = kept | call["with"]["plan"], call["args"]["input"]
        task = Simulation(self.world, id, self.handler, plan, input, self._on_end)
        task.generation, task._since = self.generation + 1, self._since
        task.lease, task.workspace, task.undos = self.lease, self.workspace, self.undos
        task.lease.on_limit, task.published = task._at_limit, self.published
        task.failed_effects = self.failed_effects
        by_id = {entry["step"]: entry for entry in entries}
        unread = (*(by_id[it] for it in call.get("unread", ())), *entries[call["seen"] :])
        signals = (it for it in unread if it["step"] in self.signal_names)
        self.world.carry_signals(
            [(self.signal_names[it["step"]], it) for it in signals if it["status"] == "succeeded"]
        )
        task.begin()
        return task

    def start_child(
        self, call: str, plan: Json, input: Any, on_end: Callable[[Simulation], None]
    ) -> Simulation:
        name, real = plan["function"], self.world.handlers.get(plan["function"])
        fake, delay = self.world.fake(call, name, real)
        if not (handler := fake or real):
            raise TaskStuck(f"the app has no task {name}; add it to `fakes`")
        if self._level >= LEVELS_MAX:
            raise NotSimulated(f"the server's limit of {LEVELS_MAX} levels of child tasks")
        plan = plan | {"retry": {"max_attempts": 1}} if fake else plan
        child = Simulation(self.world, f"{self.id}-{call}", handler, plan, input, on_end, self)
        child.queue = plan.get("queue", self.queue)
        child.begin(delay)
        return child

    def checkpoint(self, name: str, next_action: str | None) -> None:
        self.world.run.checkpoints.append(name)
        self.world.run.next_action = next_action
        self.lease.checkpoint()

    def fail(self, step: str, entry: Json, exception: BaseException | None) -> None:
        if not self.status:
            self.error, self.exception = entry.get("error"), exception
            self.stop("failed", f"step `{step}` failed: {entry['message']}")

    def stop(self, status: Status, reason: str, *, undo: bool = False) -> None:
        if not self.status:
            self.status, self.reason, self.must_undo = status, reason, undo
            self._clear_timers()
            self.function.abort()
            self.changed()

    def changed(self) -> None:
        """Called when an attempt or a child task has ended."""
        if self.status:
            self.world.clock.soon(self._wind_down)

    def waits(self) -> list[str]:
        function = self._cleanup or self.function
        return list(function.calls) or [function.fields["uses"]]

    def close(self) -> None:
        self._clear_timers()
        if not successor(self.output):
            self.workspace.close()
        for function in filter(None, (self.function, self._cleanup)):
            function.discard()

    def _function_settled(self, entry: Json) -> None:
        exception = self.function.exception
        if entry["status"] == "succeeded":
            self._verify(entry)
            self.status, self.output = "completed", entry["output"]
            self._end()
        elif self._plan.get("on_failure", "fail" if self.parent else "pause") == "fail":
            self.fail("main", entry, exception)
        elif exception and not self.parent:
            self.status, self.exception = "blocked", exception
            self._end()
        else:
            raise TaskStuck(
                f"task {self.handler.name} is blocked: {entry['message']}"
            ) from exception

    def _verify(self, entry: Json) -> None:
        if successor(entry["output"]):
            return
        entries = [*self.function.journal["entries"], {"step": "main", **entry}]
        if reason := unmet_condition(self._plan, self.input, entries, self.artifacts):
            self._act("pause", reason)

    def _wind_down(self) -> None:
        """Once nothing runs any more, undoes the effects, runs the cleanup and ends the task."""
        is_busy = any(step and not step.is_over for step in (self._undo, self._cleanup))
        tasks = self.world.tasks
        if is_busy or self.running or self not in tasks or any(it.parent is self for it in tasks):
            return
        if self.must_undo and self.undos:
            self._undo = HandlerStep(self, self.undos.pop(), "undo", lambda _: self.changed())
            self._undo.begin()
        elif self.function.has_calls and not self._cleanup:
            fields = self.function.fields | {"id": "main~cleanup-1", "approval": False, "retry": {}}
            self._cleanup = FunctionStep(self, fields, self._cleaned_up, self.function)
            timed_out = {"status": "failed", "message": "it took more than 10 minutes"}
            self._after(CLEANUP_ALLOWANCE, lambda: self._cleaned_up(timed_out))
            self._cleanup.make_ready()
        else:
            self._end()

    def _cleaned_up(self, entry: Json) -> None:
        assert self._cleanup
        self._cleanup.abort()
        if entry["status"] != "succeeded":
            self.world.run.cleanup_errors.append(entry["message"])
        self.changed()

    def _end(self) -> None:
        self.close()
        self.world.tasks.remove(self)
        if self.parent:
            self.parent.undos += self.undos
            self.failed_effects.pass_to_parent(self.status == "completed")
            self.parent.changed()
        self._on_end(self)

    def _at_limit(self, excess: Exceeded, what: str) -> None:
        self._act(excess.action, f"{what}: {excess}")

    def _at_deadline(self, action: str | None) -> None:
        self._act(action, "its deadline has passed")

    def _at_lease_end(self) -> None:
        self._act("pause", f"its lease ended while it waited for {', '.join(self.waits())}")

    def _act(self, action: str | None, reason: str) -> None:
        if action not in ("fail", "stop"):
            raise TaskStuck(f"task {self.handler.name} waits for an operator: {reason}")
        self.stop("failed" if action == "fail" else "cancelled", reason)

    def _until(self, when: Any) -> timedelta:
        """Reads a delay or a time, in its short or long form."""
        text: Any = when.get("in", when.get("at", 0)) if isinstance(when, dict) else when
        if ":" not in str(text):
            return self._since + parse_duration(text) - self.world.clock.now
        offset = timedelta() if self.parent else self.world.offset
        return parse_time(text) + offset - self.world.clock.now

    def _after(self, delay: timedelta, action: Action) -> None:
        self._timers.append(self.world.clock.after(delay, action))

    def _clear_timers(self) -> None:
        while self._timers:
            self._timers.pop().cancel()
