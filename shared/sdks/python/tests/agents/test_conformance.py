"""Pydantic AI's own suite for durable execution engines."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from pydantic_ai import Agent
from pydantic_ai.durable_exec.conformance import DurableEngineSuite, EngineRun
from pydantic_ai.exceptions import UserError

from standfast import TaskHandle, now
from standfast.pydantic_ai import Durability
from world import World

ENDING = "now-1"


class Engine:
    """Recovers a run by rewinding its task, which makes the worker replay the journal."""

    name = "Standfast"

    def __init__(self, world: World) -> None:
        self._world = world
        self._outputs: list[str | BaseException] = []

    def durability(self) -> Durability[None]:
        return Durability()

    async def run(self, agent: Agent[None, str], prompt: str) -> EngineRun:
        async def main(prompt: str) -> None:
            try:
                self._outputs.append((await agent.run(prompt)).output)
            except UserError as error:
                self._outputs.append(error)
            await now()  # A last call, to which a rewind keeps the whole run.

        self._handle: TaskHandle[Any] = self._world.start(main, prompt)
        return await self._finish()

    async def recover(self, run: EngineRun, *, after: int | None = None) -> EngineRun:
        self._world.rewind(self._handle, ENDING if after is None else run.units[after])
        return await self._finish()

    async def _finish(self) -> EngineRun:
        await asyncio.to_thread(self._world.finish, self._handle)
        steps = self._world.steps(self._handle)
        del steps[ENDING]
        units = [id for id, status in steps.items() if status == "succeeded"]
        failed = [id for id in steps if id not in units]
        [output], self._outputs = self._outputs, []
        return EngineRun(self._handle.id, output, units, failed=failed)


class TestStandfast(DurableEngineSuite):
    @pytest.fixture
    def anyio_backend(self) -> str:
        return "asyncio"

    @pytest.fixture
    def engine(self, world: World) -> Engine:
        return Engine(world)
