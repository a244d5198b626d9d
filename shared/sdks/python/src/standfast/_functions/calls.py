"""A call that a function makes, and the result that its journal entry stands for."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any, NamedTuple

from .._durations import parse_duration
from .._handlers import Handler
from .._own_data.captures import Captures
from .._worker.state import current
from ..errors import CallError, ChildFailed, Expired, Rejected, Skipped, StepFailed
from ..types import Json
from .identity import canonical, digest
from .patches import SHARED_BYTES_MIN, Base, best_patch
from .values import typed_failure
from .versions import Since

CALLBACK_SIGNAL = "standfast.callback"

_ERRORS: dict[str, type[CallError]] = {"rejected": Rejected, "expired": Expired, "skipped": Skipped}


class Hint(NamedTuple):
    """Stored with a call, so that a replay can recognize it and its point in time."""

    seen: int
    events_seen: int
    #: The real Unix time at which the code received the last entry. `starts` count from it.
    time: float
    position: str
    label: str
    captures: Captures
    #: Written as a plus sign before `seen`.
    lists_changes: bool = False
    #: The starts of the timers that no earlier call has stored.
    starts: tuple[str, ...] = ()

    def __str__(self) -> str:
        sign = "+" if self.lists_changes else ""
        point = f"{sign}{self.seen} {self.events_seen} {self.time:.3f}"
        captures = map(",".join, self.captures)
        return " ".join([point, self.position, self.label, *captures, *self.starts])

    @staticmethod
    def parse(text: str | None) -> Hint | None:
        if not text or len(parts := text.split(" ")) < 7:
            return None
        seen, events_seen, time, position, label, *groups = parts[:7]
        captures = Captures(*(tuple(group.split(",")) if group else () for group in groups))
        point = int(seen), int(events_seen), float(time)
        return Hint(*point, position, label, captures, seen.startswith("+"), tuple(parts[7:]))


class Call:
    """`target` and `identity` form the fingerprint. `convert` turns the output into the result."""

    def __init__(
        self,
        name: str,
        target: str,
        identity: Any,
        step: Json,
        convert: Callable[[Any], Any],
        kind: str = "step",
    ) -> None:
        self.name, self.step, self.convert, self.kind = name, step, convert, kind
        # Packed arguments are identified without their markers and defaults.
        identity = getattr(identity, "identity", identity)
        content = canonical(target, identity)
        self.fingerprint, self.size = digest(content), len(content)
        #: For the wait for a signal, the name and key of that.
        self.topic = self.fingerprint
        self.can_share = (
            self.size >= SHARED_BYTES_MIN and type(identity) is dict and target == step["uses"]
        )
        #: The closure of an inline call.
        self.closure: Handler | None = None
        #: Updates `fields` before each message, for a call that covers a tool's context.
        self.refresh: Callable[[], None] | None = None
        #: Whether it must not run at the same time as another call.
        self.excludes: Callable[[Call], bool] | None = None
        #: Further fields of its message.
        self.fields: Json = {}
        #: Whether cancelling the call also ends its running attempt.
        self.is_interruptible = False
        #: What a deployment may change: these parameters, or the whole request to a model.
        self.editable: Sequence[str] = ()
        self.is_model_call = False
        #: Whether the call can be made after the task was cancelled or has failed.
        self.is_cleanup = False
        #: The handler of a local call, which has the caller's context variables.
        self.local: Handler | None = None
        #: How many of an adapter's nodes or tools are waiting around it.
        self.depth = 0
        self.id = ""
        #: Its scopes and its name.
        self.path: tuple[str, ...] = (name,)
        #: Its place in its branch, an adapter's name for its caller, and what its closure captures.
        self.position, self.label, self.captures = "", "", Captures()
        #: Whether its own output lists its changes to an agent's context, even if there are none.
        self.lists_changes = False
        self.hint = ""
        self.seen = 0
        self.is_cancelled = self.has_run = False
        #: The pending child tasks that have lost a race. Only its first message names them.
        self.overtakes: list[str] = []
        #: True for a cleanup step that was pending when the function was cancelled.
        self.is_shielded = False
        #: The branch that has created it, which may have passed it to another.
        self.origin: object = None
        self.task: asyncio.Task[Any] | None = None
        self.bases: tuple[Base, ...] = ()
        self.state: Base | None = None
        self.entry: asyncio.Future[Json]

    @property
    def stem(self) -> str:
        return self.id.rpartition("-")[0]

    @property
    def is_recorded(self) -> bool:
        """Whether it is a closure or method whose entry may have changes to the task's data."""
        return bool(self.closure and self.closure.own_code is not None)

    @property
    def is_sensitive(self) -> bool:
        plan = self.step.get("with", {}).get("plan", self.step)
        return bool(plan.get("sensitive"))

    @property
    def may_have_effects(self) -> bool:
        """Whether it runs a handler or a task. Either can send an effect without declaring it."""
        return self.kind != "value" and self.step.get("uses") not in ("timer", "signal")

    def lasts(self, duration: Any) -> Call:
        """Makes a wait's duration or deadline part of its fingerprint."""
        if duration is not None and getattr(current.get(), "runtime", 0) >= Since.DURATIONS:
            with contextlib.suppress(ValueError):  # "1h" equals 3600 seconds.
                duration = parse_duration(duration) // timedelta(milliseconds=1)
            self.fingerprint = digest(canonical(self.fingerprint, duration))
        return self

    def message(self) -> Json:
        """Returns the call as an item of a sync request."""
        if self.refresh:
            self.refresh()
        step = {"id": self.id, **self.step}
        message = {"step": step, "seen": self.seen, "fingerprint": self.fingerprint, **self.fields}
        if self.kind != "step":
            message.setdefault("kind", self.kind)
        if self.hint:
            message["hint"] = self.hint
        if self.overtakes:
            message["overtakes"], self.overtakes = self.overtakes, []
        if self.is_interruptible:
            message["interruptible"] = True
        if self.can_share and (
            found := best_patch(self.bases, self.state, step["args"], self.size)
        ):
            step["args"] = found.pop("value")
            message |= found
        return message

    def result(self, entry: Json) -> Any:
        if entry["status"] == "succeeded":
            return self.convert(entry.get("output"))
        failure = ChildFailed if self.step.get("uses") == "task" else StepFailed
        raise typed_failure(_ERRORS.get(entry["status"], failure)(entry))
