"""Tasks whose clock readings, random numbers and module-level context an old journal repeats.

Each passes what it has seen to a step, so a replay that sees anything else is a mismatch. Run this
file with a released SDK on `PYTHONPATH` to record `old_journals.json`.
"""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, TypedDict
from uuid import uuid4

import agents
import anyio
import pydantic_ai as ai
from langgraph.graph import START
from pydantic import BaseModel, Field

from frameworks import openai_model, pydantic_model
from scripted_model import ScriptedModel
from standfast import App, Task, sleep
from standfast.langgraph import StateGraph
from standfast.testing import run_task

FIXTURE = Path(__file__).with_name("old_journals.json")
CART: list[str] = []

Case = Callable[[str, str], Awaitable[Any]]


class Ticket(BaseModel):
    id: str = Field(default_factory=lambda: uuid4().hex)


class State(TypedDict):
    text: str


def draws() -> list[Any]:
    numbers = random.random(), random.randrange(10**9), random.sample(range(99), 3)
    return [*numbers, uuid4().hex, Ticket().id]


def add(ctx: ai.RunContext[list[str]]) -> str:
    ctx.deps.append("lamp")
    return "added"


async def readings(url: str, prompt: str) -> Any:
    now = asyncio.get_running_loop().time
    start = now()
    with anyio.fail_after(600):
        seen = [now() - start for _ in range(3)]
        await sleep("1s")
    await asyncio.wait_for(asyncio.sleep(0.01), 600)
    return [*seen, now() - start]


async def deadlines(url: str, prompt: str) -> Any:
    loop = asyncio.get_running_loop()
    start, seen = loop.time(), []
    for deadline in (start + 600, start + 0.5, start - 1):
        with anyio.CancelScope(deadline=deadline) as scope:
            await asyncio.sleep(0.9)
        seen += [scope.cancelled_caught, loop.time() - start]
    loop.call_at(loop.time() + 0.1, (event := asyncio.Event()).set)
    await event.wait()
    return [*seen, loop.time() - start]


async def pydantic_draws(url: str, prompt: str) -> Any:
    agent, seen = ai.Agent(pydantic_model(url), deps_type=list, tools=[add]), draws()

    @agent.instructions
    async def instructions() -> str:
        seen.extend(draws())
        return "Be brief."

    async def branch() -> Any:
        own = draws()
        await agent.run(prompt, deps=[])
        return own

    async with agent.run_stream(prompt, deps=[]) as stream:
        await stream.get_output()
    return [await asyncio.gather(branch()), await asyncio.to_thread(draws), await branch(), seen]


async def openai_draws(url: str, prompt: str) -> Any:
    async def instructions(context: Any, agent: Any) -> str:
        seen.extend(draws())
        return "Be brief."

    tool = agents.function_tool(lambda: "added", name_override="add")
    agent = agents.Agent("clerk", instructions=instructions, model=openai_model(url), tools=[tool])
    seen = draws()
    await agents.Runner.run(agent, prompt)
    async for _ in agents.Runner.run_streamed(agent, prompt).stream_events():
        pass
    return seen


async def graph_draws(url: str, prompt: str) -> Any:
    seen, graph = draws(), StateGraph(State)
    graph.add_node("shout", lambda state: {"text": state["text"].upper()})
    graph.add_edge(START, "shout")
    return [seen, await graph.compile().ainvoke({"text": "lamp"})]


async def module_context(url: str, prompt: str) -> Any:
    await ai.Agent(pydantic_model(url), deps_type=list, tools=[add]).run(prompt, deps=CART)
    return CART


CASES: list[Case] = [readings, deadlines, pydantic_draws, openai_draws, graph_draws, module_context]


def task_of(app: App, case: Case, url: str) -> Task[[str], Any]:
    @app.step
    def note(seen: Any) -> None: ...

    @app.task(name=case.__name__)
    async def main(prompt: str) -> None:
        await note.aio(await case(url, prompt))
        await sleep("1h")

    return main


def record() -> None:
    model, journals = ScriptedModel(), {}
    for case in CASES:
        given = {"prompt": model.script([("add", {})], "Done.")}
        journals[case.__name__] = run_task(task_of(App(), case, model.url), given).journal
    FIXTURE.write_text(json.dumps(journals, separators=(",", ":")) + "\n")


if __name__ == "__main__":
    record()
