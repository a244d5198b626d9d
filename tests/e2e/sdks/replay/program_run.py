"""Takes one program through its life: starts it, signals it, ends it and judges the outcome."""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

from grammar import REFUSALS, Program
from oracle import Row, executions, violations
from program_workers import RETRY, Workers
from server import Api

STATES = {"return": "completed", "cancel": "cancelled", "deadline": "failed", "refusal": "blocked"}
ENDS = tuple(STATES.values())


class Run:
    def __init__(self, program: Program, name: str, api: Api, workers: Workers) -> None:
        self.program, self.name, self.api, self.workers = program, name, api, workers
        self.random = Random(name)
        self.task = ""
        self.entries: list[Row] = []
        self.stored_gate: Row | None = None

    @property
    def rows(self) -> list[Row]:
        return self.workers.ledger.rows[self.name]

    async def judge(self, patience: float) -> list[str]:
        """Returns the violations."""
        plan: dict[str, Any] = {"function": self.program.dialect, "retry": RETRY}
        plan["input"] = {"seed": self.program.seed, "run": self.name}
        if self.program.ending == "deadline":
            plan["deadline"] = {"in": f"{self.random.randint(500, 8000)}ms", "then": "fail"}
        self.task = (await self.api.request("/tasks", plan))["id"]
        self.workers.tasks.add(self.task)
        drains = [node for node in self.program.body.walk() if node.kind == "drain"]
        async with asyncio.TaskGroup() as group:
            parties = [group.create_task(self.send(node.style, node.limit)) for node in drains]
            parties.append(group.create_task(self.end()))
            ends = [group.create_task(it) for it in (self.ended(), self.stall(patience))]
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            for task in parties + ends:
                task.cancel()
        self.workers.tasks.remove(self.task)
        state = await self.state()
        self.entries = await self.api.journal(self.task)
        steps = await self.api.steps(self.task)
        for step in steps:
            if re.fullmatch(r"main~cleanup-\d+", step["id"]):
                self.entries += (await self.api.journal(self.task, step["id"]))[len(self.entries) :]
        self.workers.ledger.read()
        found = list(violations(self.program, self.rows, self.entries, self.stored_gate))
        if state != STATES[self.program.ending]:
            result = await self.api.request(f"/tasks/{self.task}/result?wait_ms=0")
            unsettled = {it["id"]: it["state"] for it in steps if it["state"] != "succeeded"}
            found.append(
                f"{state if state in ENDS else 'stuck'}: {result.get('error')}; {unsettled}"
            )
            await self.post("stop", {})
        elif self.program.ending == "refusal":
            found += await self.judge_refusal()
        return list(dict.fromkeys(found))

    async def judge_refusal(self) -> list[str]:
        """The program must have stopped at its last construct, and before that had any effect."""
        style = self.program.body.children[-1].style
        error = (await self.api.request(f"/tasks/{self.task}/result?wait_ms=0"))["error"]["message"]
        await self.post("stop", {})
        found = [f"effect: {it['label']} ran" for it in self.rows if "effect" in str(it["label"])]
        is_reached = any(row["kind"] == "refusing" for row in self.rows)
        if not is_reached or REFUSALS[self.program.dialect][style] not in error:
            found.append(f"refusal: `{style}` ended with {error}")
        return found

    async def state(self) -> str:
        return str((await self.api.request(f"/tasks/{self.task}"))["state"])

    async def ended(self) -> None:
        path = f"/tasks/{self.task}/result?wait_ms=30000"
        while (await self.api.request(path))["status"] == "pending":
            pass
        while await self.state() not in ENDS:
            await asyncio.sleep(0.2)

    async def stall(self, patience: float) -> None:
        """Returns after `patience` seconds in which no step ran and no execution got further."""
        furthest = 0
        with contextlib.suppress(TimeoutError):
            while True:
                async with asyncio.timeout(patience):
                    await self.until(lambda rows: progress(rows) > furthest)  # noqa: B023
                furthest = progress(self.rows)

    async def until(self, condition: Callable[[list[Row]], Any]) -> Any:
        return await self.workers.ledger.until(self.name, condition)

    async def post(self, action: str, body: Any) -> None:
        # The task may have ended.
        await self.api.request(f"/tasks/{self.task}/{action}", body, tolerate=409)

    async def send(self, name: str, waits: int) -> None:
        """Sends most signals soon after a wait begins, when they compete with its timers.

        The program ends by reading signals until it gets number `waits` or a later one. Branches
        that it abandoned may take up to `waits` of those.
        """
        for number in range(2 * waits + 1):
            if self.random.random() < 0.8:
                await self.until(partial(has_asked, name, number))
            if number < waits:
                await asyncio.sleep(self.random.choice([0, 0.03, 0.1, 0.25, 0.5]))
            payload = {"signal": name, "number": number}
            await self.post("signals", {"name": name, "payload": payload})

    async def end(self) -> None:
        """Lets the program end once another process must replay all of it, or cancels it sooner."""
        if self.program.ending == "refusal":
            return
        if self.program.ending == "cancel" and self.random.random() < 0.7:
            await self.until(bool)
            await asyncio.sleep(self.random.uniform(0, 1.5))
        else:
            await self.until(gates)
            journal = f"/tasks/{self.task}/steps/main/journal"
            while "signal.gate-1" not in (await self.api.request(journal)).get("open", []):
                await asyncio.sleep(0.2)
            self.workers.ledger.read()
            self.stored_gate = gates(self.rows)[-1]
            await self.workers.outlive(self.stored_gate["pid"])
        if self.program.ending == "cancel":
            await self.post("stop", {})
        elif self.program.ending == "return":
            await self.post("signals", {"name": "gate", "payload": "open"})


def progress(rows: list[Row]) -> int:
    return max(map(len, executions(rows)), default=0) + sum(row["kind"] == "ran" for row in rows)


def has_asked(signal: str, times: int, rows: list[Row]) -> bool:
    return any(sum(row["label"] == signal for row in it) > times for it in executions(rows))


def gates(rows: list[Row]) -> list[Row]:
    return [row for trace in executions(rows) for row in trace if row["kind"] == "gate"]
