"""Settles a task's calls from a script, one at a time, and skips the time in between."""

from __future__ import annotations

import copy
from datetime import datetime
from typing import Any

from .._codec import encode
from .._functions.driver import Local
from .._functions.steps import needs_approval
from .._handlers import Handler
from .._worker.outcomes import completion_of, failed
from .._worker.state import Returned
from ..errors import LimitReached, NotSent, RateLimited
from ..types import Json
from ._durations import parse_duration
from ._handlers import LocalAttempt, invoke
from ._journal import MemoryJournal
from ._script import EXPIRE, Modify, Reject, StepRun, TaskStuck
from ._workspace import LocalWorkspace
from ._world import World

ATTEMPTS = 3
"""The server's default for `retry.max_attempts`."""


class Simulation(MemoryJournal):
    """One task of a test run."""

    def __init__(self, world: World, handler: Handler, args: Json, *, is_root: bool) -> None:
        super().__init__(
            handler, {"function": handler.name, "input": args, "entries": [], "open": []}
        )
        self._world, self.is_root = world, is_root
        self.run.logs = world.run.logs
        #: The calls that wait, with the time at which each fires or expires.
        self._waits: dict[str, datetime | None] = {}
        self._children: dict[str, Simulation] = {}
        self._workspace: LocalWorkspace | None = None

    async def complete(self) -> Returned:
        try:
            while not (returned := await self._run()):
                if not (times := [time for _, time in self._waiting() if time]):
                    raise TaskStuck(
                        f"the task waits for {', '.join(id for id, _ in self._waiting())}; "
                        "script a response in `approvals`, `signals` or `inputs`"
                    )
                self._world.now = min(times)
            return returned
        finally:
            self._discard()

    async def _run(self) -> Returned | None:
        """Runs until the task ends, or until time has to pass."""
        while True:
            returned = await self.attempt()
            if self.status != "ended":
                return returned if self.status == "running" else None

    def _waiting(self) -> list[tuple[str, datetime | None]]:
        waits = []
        for id in self.journal["open"]:
            child = self._children.get(id)
            waits += child._waiting() if child else [(id, self._waits.get(id))]
        return waits

    def _discard(self) -> None:
        self.cache.clear()
        if self._workspace:
            self._workspace.close()
        for child in self._children.values():
            child._discard()

    async def proceed(self, request: Json, local: Local) -> None:
        for id in list(self.journal["open"]):
            step = self.steps[id]
            if id in self._waits:
                if request.get("suspend"):
                    await self._check(id, step)
            elif step["kind"] != "inline" or id in local:
                self._world.boundary(f"before {id}")
                await self._begin(id, step, local[id][0] if id in local else None)
        if request.get("suspend") and request["from"] == len(self.journal["entries"]):
            self.status = "suspended"

    def settle(self, id: str, status: str, **fields: Any) -> None:
        super().settle(id, status, **fields)
        self._world.boundary(f"after {id}")

    async def _check(self, id: str, step: Json) -> None:
        if child := self._children.get(id):
            if returned := await child._run():
                self._child_ended(id, returned)
        elif (time := self._waits[id]) and time <= self._world.now:
            self.settle(id, "succeeded" if step["uses"] == "timer" else "expired")

    async def _begin(self, id: str, step: Json, closure: Handler | None) -> None:
        world, fields, uses = self._world, step.get("with", {}), step.get("uses", "")
        if step["kind"] == "value":
            self.settle(id, "succeeded", output=world.value(step))
        elif uses == "timer":
            until = fields.get("until")
            self._waits[id] = datetime.fromisoformat(until) if until else self._after(fields["for"])
        elif uses in ("signal", "input"):
            answer = world.answer(f"{uses}s", fields.get("name", uses))
            if self._is_given(id, answer, fields):
                self.settle(id, "succeeded", output=encode(answer, uses))
        elif uses == "task":
            await self._start_child(id, step, fields["plan"]["function"], step["args"]["input"])
        else:
            world.called |= {id, uses}
            handler = closure or world.handlers.get(uses)
            if handler and handler.step_defaults:
                step = handler.step_defaults | step
            answer = world.answer("approvals", id, uses) if needs_approval(step) else True
            if self._is_given(id, answer or Reject(), step.get("approval") or {}):
                args = answer.args if isinstance(answer, Modify) else step.get("args")
                await self._execute(id, step, handler, encode(args, "args"))

    def _is_given(self, id: str, answer: Any, fields: Json) -> bool:
        if answer is EXPIRE:
            self._waits[id] = self._after(fields["expires"]) if "expires" in fields else None
        elif isinstance(answer, Reject):
            self.settle(id, "rejected", by=answer.by, note=answer.note, message=answer.note)
        else:
            return True
        return False

    def _after(self, duration: str) -> datetime:
        return self._world.now + parse_duration(duration)

    async def _start_child(self, id: str, step: Json, name: str, args: Json) -> None:
        world, real = self._world, self._world.handlers.get(name)
        world.called |= {id, name}
        if step["join"] == "none":
            world.run.started.append(StepRun(name, args))
            child = {"task": f"test-{len(world.run.started)}"}
            self.settle(id, "succeeded", output={"results": [child]})
        elif fake := world.fake(id, name, real, copy.deepcopy(args)):
            self._child_ended(id, await invoke(fake, LocalAttempt(args, {})))
        elif real:
            self._waits[id], self._children[id] = None, Simulation(world, real, args, is_root=False)
        else:
            raise TaskStuck(f"the app has no task {name}; add it to `fakes`")

    def _child_ended(self, id: str, returned: Returned) -> None:
        if returned.error:
            reason = completion_of(returned.error)["outcome"]["message"]
            self.settle(id, **failed("permanent", f"task test-{id}, 1 of 1, failed: {reason}"))
        else:
            child = {"task": f"test-{id}", "status": "completed", "output": returned.value}
            self.settle(id, "succeeded", output={"results": [child]})

    async def _execute(self, id: str, step: Json, real: Handler | None, args: Any) -> None:
        name, effect = step["uses"], step.get("effect", {}).get("class", "none")
        receipts: Json = {}
        for number in range(1, step.get("retry", {}).get("max_attempts", ATTEMPTS) + 1):
            handler = self._world.fake(id, name, real, copy.deepcopy(args)) or real
            if handler is None:
                raise TaskStuck(f"the app has no step {name}; add it to `fakes`")
            state = LocalAttempt(args, {"number": number, "receipts": receipts})
            state.claim["step"] = id
            state.effect_key = None if effect == "none" else f"test/{id}/main/1"
            returned = await self._invoke(handler, state, step)
            error, receipts = returned.error, state.run.receipts
            was_sent = effect != "none" and state.was_called and not receipts
            was_sent &= not isinstance(error, (NotSent, RateLimited, LimitReached))
            self._record(StepRun(name, args), state, was_sent)
            if error is None:
                return self.settle(id, "succeeded", output=returned.value)
            if was_sent and effect != "idempotent":
                raise TaskStuck(f"step {id} failed, so its effect is uncertain") from error
            failure = completion_of(error)
            if failure["outcome"]["class"] == "permanent":
                break
        else:
            if step.get("on_failure") != "continue":
                raise TaskStuck(f"step {id} exhausted its retries and blocks the task") from error
        self.settle(id, **failure["outcome"], error=failure["error"])

    async def _invoke(self, handler: Handler, state: LocalAttempt, step: Json) -> Returned:
        if not step.get("workspace"):
            return await invoke(handler, state)
        self._workspace = self._workspace or LocalWorkspace()
        state.workspace = self._workspace.open()
        returned = await invoke(handler, state)
        self._workspace.finish(succeeded=returned.error is None)
        return returned

    def _record(self, step: StepRun, state: LocalAttempt, was_sent: bool) -> None:
        run = self._world.run
        run.steps.append(step)
        run.effects += [step] if was_sent else map(StepRun._make, state.run.effects.items())
        run.logs += state.run.logs
        run.chunks += state.run.chunks
        run.sources |= state.run.sources
        for meter, amount in state.costs.total().items():
            run.cost[meter] = round(run.cost.get(meter, 0) + amount, 6)
