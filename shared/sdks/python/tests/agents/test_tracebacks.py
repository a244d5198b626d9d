"""The traceback of a blocked task leads to the application's code."""

from __future__ import annotations

from pathlib import Path

import pytest
from langchain_core.tools import tool
from test_langchain import agent_of

import standfast
from pydantic_cases import calls
from standfast import TaskError
from world import World


def test_a_tools_exception_shows_its_line_and_step_before_the_frameworks_frames(
    world: World,
) -> None:
    @tool(description="Tracks an order.")
    async def track() -> str:
        return {"order": "17"}["ordr"]

    async def run(prompt: str) -> None:
        await agent_of(world, track).ainvoke({"messages": prompt})

    handle = world.start(run, world.model.script(calls("track"), "done"))
    with pytest.raises(TaskError) as blocked:
        handle.result(timeout=60)
    lines = (blocked.value.traceback or "").splitlines()
    assert any('["ordr"]' in it for it in lines[:11]), "`explain` shows only the first lines"
    assert any("step `track-1`" in it for it in lines)
    # Each of the chained tracebacks may end in the SDK.
    sdk = f"{Path(standfast.__file__).parent}/"
    assert sum(sdk in it for it in lines) <= 2
