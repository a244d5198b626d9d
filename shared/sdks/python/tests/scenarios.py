"""An app that interprets the programs of `shared/sdks/vectors/scenarios.json`."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import standfast as sf
from standfast._durations import parse_duration
from standfast.types import Json

FILE = json.loads((Path(__file__).parents[2] / "vectors/scenarios.json").read_text())
HANGING = ("hang", "talk")
"""The steps that run until they are cancelled. Tests replace them with slow fakes."""

BEHAVIOUR = ("value", "fails", "costs", "reserves", "reads", "pauses", "sends", "padded")
PADDING = "x" * 300


class Down(Exception):
    pass


class Declined(sf.Permanent):
    def __init__(self, message: str) -> None:
        super().__init__(message)
        self.code = 51


class Interpreter:
    def __init__(self) -> None:
        self.app = sf.App()
        self.ran: list[str] = []
        self.tasks: set[str] = set()
        #: The task and step that first sent each idempotency key.
        self.senders: dict[str, tuple[str, str]] = {}
        self.version = 0
        self.steps: dict[str, sf.Step[..., Any]] = {}
        for name, options in FILE["steps"].items():
            undo = {"undo": self.steps[options["undo"]]} if "undo" in options else {}
            self.steps[name] = self.app.step(name=name, **options | undo)(self._step(name))
        self._child = self.define("child", {})

    def define(self, name: str, options: Json) -> sf.Task[..., Any]:
        async def task(program: list[Json]) -> Any:
            self.tasks.add(sf.current_attempt().task)
            return await self._run(program)

        return self.app.task(name=name, **options)(task)

    def _step(self, name: str) -> Callable[..., Any]:
        async def step(value: Any = None, **does: Any) -> Any:
            return await self._behave(name, {"value": value, **does})

        return step

    async def _behave(self, name: str, does: Json) -> Any:
        attempt, value, fails = sf.current_attempt(), does.get("value"), does.get("fails", 0)
        assert "padded" not in does or does["padding"] == PADDING
        self.ran.append(f"{name} {value}")

        async def finish(key: str = "") -> Any:
            call = (attempt.task, attempt.step)
            if key:
                verb = "sent" if self.senders.setdefault(key, call) == call else "resent"
                self.ran.append(f"{verb} {value}")
            if fails == "permanently":
                raise Declined("declined")
            if attempt.number <= fails:
                raise Down("down")
            return value

        if "costs" in does:
            attempt.cost(usd=does["costs"])
        if "reserves" in does:
            await attempt.reserve(usd=does["reserves"])
        if "reads" in does:
            await attempt.source(does["reads"], "1")
        if "pauses" in does:
            self.app.client.pause(attempt.task)
        if "sends" in does:
            return await attempt.effect("send", does["sends"], value, finish)
        return await finish()

    async def _run(self, program: list[Json]) -> list[Any]:
        return [await self._begin(operation) for operation in program]

    def _begin(self, op: Json) -> Awaitable[Any]:
        options, times = op.get("options", {}), op.get("times", 1)
        does = {name: op[name] for name in BEHAVIOUR if name in op}
        does |= {"padding": PADDING} if "padded" in op else {}
        work: Awaitable[Any]
        match next(iter(op.items())):
            case "call", name if op.get("by_name"):
                work = sf.call(name, does, **options)
            case "call", name:
                work = self.steps[name].options(**options)(**does)
            case "closure", name:
                work = sf.run_step(name, partial(self._behave, name, does), **options)
            case "child", program:
                work = self._child.options(**options)(program)
            case "continue", program:
                work = sf.continue_as_new(program)
            case "sleep", duration:
                work = sf.sleep(duration)
            case "signal", name:
                work = sf.wait_for_signal(name, key=op.get("key"), timeout=op.get("timeout"))
            case "input", question:
                work = sf.request_input(question, timeout=op.get("timeout"))
            case "checkpoint", name:
                work = sf.checkpoint(name)
            case "all", programs:
                work = asyncio.gather(*map(self._run, programs * times))
            case "timeout", duration:
                seconds = parse_duration(duration).total_seconds()
                work = asyncio.wait_for(self._begin(op["do"]), seconds)
            case "versions", operations:
                work = self._begin(operations[self.version])
            case _:
                work = self._control(op)
        return work

    async def _control(self, op: Json) -> Any:
        match next(iter(op.items())):
            case "start", program:
                await self._child.options(**op.get("options", {})).start_async(program)
            case "background", operations:
                for operation in operations * op.get("times", 1):
                    asyncio.ensure_future(self._begin(operation))  # noqa: RUF006
            case "race", operations:
                racers = [asyncio.ensure_future(self._begin(it)) for it in operations]
                await asyncio.wait(racers, return_when=asyncio.FIRST_COMPLETED)
                winner = next(racer for racer in racers if racer.done())
                for racer in () if op.get("keeps") else racers:
                    racer.cancel()
                return winner.result()
            case "try", program:
                caught = BaseException if op.get("swallows") else Exception
                try:
                    return await self._run(program)
                except caught as error:
                    return _describe(error)
            case "do", program:
                try:
                    return await self._run(program)
                finally:
                    await self._run(op.get("finally", []))
            case "throw", name:
                self.ran.append("throw")
                raise (Down if name == "Down" else Declined)("thrown")
            case "patched", name:
                return await self._begin(op["do"][await sf.patched(name)])
            case unknown:
                raise sf.Permanent(f"unknown operation {unknown}")


def _describe(error: BaseException) -> Json:
    name = "Timeout" if isinstance(error, asyncio.TimeoutError) else type(error).__name__
    fields = {"type": getattr(error, "type", None), "note": getattr(error, "note", None)}
    return {"error": name, "code": getattr(error, "data", {}).get("code"), **fields}
