"""The calls that need no worker: values, timers, signals, input requests and child tasks."""

from __future__ import annotations

from typing import TYPE_CHECKING

from .._durations import parse_duration, parse_time
from .._functions.calls import CALLBACK_SIGNAL
from .._worker.outcomes import failed
from ..types import Json
from ._script import EXPIRE, TaskStuck
from ._steps import Step
from ._values import external, recorded

if TYPE_CHECKING:
    from ._simulation import Simulation


class Value(Step):
    def begin(self) -> None:
        if "checkpoint" in self.fields:
            self.task.checkpoint(self.fields["checkpoint"], self.fields.get("next_action"))
        self.settle("succeeded", output=self.world.value(self.fields))


class Publication(Step):
    def begin(self) -> None:
        self.task.published.apply(self.fields["args"])
        self.settle("succeeded")


class CallbackUrl(Step):
    def begin(self) -> None:
        path = f"/v1/callbacks/{self.task.id}.{self.id}"
        signal = {"name": CALLBACK_SIGNAL, "key": f"{self.task.id}/{self.id}"}
        output = {"path": path, "url": f"https://standfast.invalid{path}", "signal": signal}
        self.settle("succeeded", output=output)


class TurnCall(Step):
    def begin(self) -> None:
        turn, elapsed = self.world.turn, self.world.clock.now - self.world.start
        if not turn or self.task.parent or self.task.generation > 1:
            raise TaskStuck("a conversation cannot be started like a task; send it a message")
        output = turn.output(self.fields["kind"], self.fields["args"], elapsed)
        self.settle("succeeded", output=output)


class Sleep(Step):
    def begin(self) -> None:
        given, now = self.fields["with"], self.world.clock.now
        delay = (
            parse_time(given["until"]) - now if "until" in given else parse_duration(given["for"])
        )
        self.after(delay, lambda: self.settle("succeeded"))


class SignalWait(Step):
    def begin(self) -> None:
        if self.fields["with"]["name"] == CALLBACK_SIGNAL:
            return self.ask(
                self.fields["with"],
                self.world.answer("callbacks", "callback"),
                lambda body: self.settle("succeeded", output=external(body, "callback")),
            )
        self.task.signal_names[self.id] = self.fields["with"]["name"]
        self.ask(self.fields["with"], EXPIRE, lambda _: None)
        self.world.await_signal(self.fields["with"]["name"], self)


class InputRequest(Step):
    def begin(self) -> None:
        self.ask(
            self.fields["with"],
            self.world.answer("inputs", "input"),
            lambda answer: self.settle("succeeded", output=external(answer, "input")),
        )


class Continuation(Step):
    def begin(self) -> None:
        self.task.continuation = self.fields
        id = f"test-generation-{self.task.generation + 1}"
        self.settle("succeeded", output={"results": [{"task": id}]})


class ChildCall(Step):
    _child: Simulation | None = None

    def begin(self) -> None:
        plan, input = self.fields["with"]["plan"], self.fields["args"]["input"]
        self.world.called |= {self.id, plan["function"]}
        if self.fields["join"] == "none":
            started = self.world.run.started
            started.append(recorded(plan["function"], input))
            self.settle("succeeded", output={"results": [{"task": f"test-{len(started)}"}]})
        else:
            self._child = self.task.start_child(self.id, plan, input, self._ended)

    def overtake(self, call: Json) -> None:
        """Abandons its task if that has made a call which its function now makes itself."""
        if self._child and self._child.failed_effects.has_made(call["uses"], call.get("args")):
            self.abandon()

    def abandon(self) -> None:
        if self._child:
            self._child.failed_effects.discard_in_parent(delays_all=False)

    def abort(self) -> None:
        super().abort()
        if self._child:
            self._child.failed_effects.discard_in_parent(delays_all=True)
            self._child.stop("cancelled", "its parent cancelled it", undo=self.task.must_undo)

    def _ended(self, child: Simulation) -> None:
        if self.is_over:
            return
        if child.status == "completed":
            self.task.lease.charge({"idle_steps": 1})
            result: Json = {"task": child.id, "status": "completed", "output": child.output}
            return self.settle("succeeded", output={"results": [result]})
        how = "failed" if child.status == "failed" else "was cancelled"
        entry = failed("permanent", f"task {child.id}, 1 of 1, {how}: {child.reason}")
        self.settle(**entry, error=child.error)


KINDS: dict[str, type[Step]] = {
    "value": Value,
    "publish": Publication,
    "callback": CallbackUrl,
    "continue": Continuation,
    "state": TurnCall,
    "messages": TurnCall,
    "save": TurnCall,
}

WAITS: dict[str, type[Step]] = {
    "timer": Sleep,
    "signal": SignalWait,
    "input": InputRequest,
    "task": ChildCall,
}
