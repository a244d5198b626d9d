"""The functions whose open tasks are in tests/fixtures/journals/python-*.json.

Each ends by waiting for the signal `resume`. Changing one invalidates its recorded journal.
"""

import asyncio
import enum
import os
from collections.abc import AsyncIterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import partial
from typing import Any, Literal

import agents
import pydantic_ai
from openai.types.responses import (
    ResponseFunctionToolCall,
    ResponseOutputMessage,
    ResponseOutputText,
)
from pydantic import BaseModel, Field
from pydantic_ai.messages import ModelMessage, ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import AgentInfo, FunctionModel

import standfast as sf
from standfast import sync
from standfast.openai_agents import Runner
from standfast.pydantic_ai import App, Durability

#: True in the deployment that records the journals.
IS_FIRST = "RECORDING" in os.environ

app = App()
agents.set_tracing_disabled(True)


def ran(value: Any) -> Any:
    attempt = sf.current_attempt()
    with open("ledger", "a") as ledger:
        ledger.write(f"{attempt.task} {attempt.step}\n")
    return value


@app.step
async def echo(value: Any, ms: int = 0) -> Any:
    await asyncio.sleep(ms / 1000)
    return ran(value)


async def resume() -> Any:
    return await echo(await sf.wait_for_signal("resume"))


@app.task
async def closures() -> Any:
    async def quote(n: int) -> Any:
        price = await sf.run_step("price", lambda: ran(10 * n))
        return [n, price, await sf.run_step("tax", partial(ran, n))]

    first = await asyncio.gather(*map(quote, range(3)))
    return [first, await resume(), await asyncio.gather(quote(4), quote(5))]


@app.task
async def combinators() -> Any:
    async def chain(n: int) -> Any:
        return await echo([await echo(n, 120 - 60 * n), "next"])

    gathered = await asyncio.gather(*map(chain, range(3)))
    calls = [echo(name, ms) for name, ms in (("slow", 300), ("fast", 0), ("middle", 150))]
    completed = [await it for it in asyncio.as_completed(calls)]
    async with asyncio.TaskGroup() as group:
        twins = [group.create_task(echo("twin")) for _ in range(2)]
    return [gathered, completed, [it.result() for it in twins], await resume()]


@app.task
async def scopes() -> Any:
    async def branch(name: str) -> Any:
        with sf.scope(name), sf.scope("inner"):
            return [await echo(name), str(await sf.uuid())]

    values = [repr(await sf.now()), await sf.random()]
    await sf.checkpoint("half")
    return [await asyncio.gather(branch("a"), branch("b")), values, await resume()]


async def outlast(value: str) -> Any:
    """Is still running when the first deployment ends."""
    if IS_FIRST:
        await asyncio.Event().wait()
    return ran(value)


unfinished = app.step(outlast)


@app.task
async def crashed() -> Any:
    closure = partial(outlast, "closure")
    first = await echo("done")
    return [
        first,
        *await asyncio.gather(unfinished("named"), sf.run_step("own", closure), resume()),
    ]


@app.task
async def child(n: int) -> Any:
    if n < 0:
        raise sf.Permanent("negative")
    return await (unfinished("child") if n == 0 else echo(n))


@app.task
async def children() -> Any:
    results = await asyncio.gather(child(1), child(2))
    try:
        await child(-1)
    except sf.ChildFailed:
        return [results, *await asyncio.gather(child(0), resume())]


@app.task
async def raced_signals() -> Any:
    async def race(signal: str, duration: str, *, cancels: bool = True) -> Any:
        wait = asyncio.create_task(sf.wait_for_signal(signal))
        timer = asyncio.create_task(sf.sleep(duration))
        done, pending = await asyncio.wait([wait, timer], return_when=asyncio.FIRST_COMPLETED)
        for task in pending if cancels else ():
            task.cancel()
        return await echo(wait.result() if wait in done else "late")

    late = [await race("never", "1ms"), await race("never", "1ms", cancels=False)]
    return [late, await race("early", "1h"), await race("early", "1h"), await race("resume", "1h")]


@app.task
async def native_timeouts() -> Any:
    first = await asyncio.wait_for(echo("in time"), 3600)
    await asyncio.sleep(0.01)
    await echo("after a native timer")
    async with asyncio.timeout(3600):
        return [first, await asyncio.wait_for(resume(), 3600)]


@app.task
async def patches() -> Any:
    kept = await sf.patched("kept")
    added = not IS_FIRST and await sf.patched("added")
    first = await echo("new" if added else "old")
    return [kept, first, await resume(), await sf.patched("later")]


@app.step
async def think(messages: list[str]) -> str:
    return str(ran(f"{len(messages)} messages of {sum(map(len, messages))} characters"))


@app.task
async def shared_arguments() -> Any:
    messages = ["Be brief. " * 120]
    for _ in range(3):
        messages.append(await think(messages))
    await resume()
    return [*messages[1:], await think(messages)]


class Color(enum.Enum):
    RED = "red"


class Approved(BaseModel):
    kind: Literal["approved"] = "approved"
    by: str
    note: str | None = None
    tags: list[str] = Field(default_factory=list)


class Denied(BaseModel):
    reason: str = Field(alias="why")
    retry_at: datetime | None = None


@dataclass
class Order:
    sizes: set[int]
    due: date
    price: Decimal
    verdict: Approved | Denied
    color: Color = Color.RED
    wait: timedelta = timedelta(seconds=90)
    pair: tuple[int, bytes] = (1, b"\x00\xff")


@app.step
async def review(order: Order, at: datetime, options: dict[int, float]) -> Order:
    ran(None)
    return order


@app.step
async def decide(previous: Approved | Denied) -> Approved | Denied:
    ran(None)
    return Denied(why="late") if isinstance(previous, Approved) else Approved(by="bo")


@app.task
async def values() -> Any:
    at = datetime(2026, 3, 1, 12, 30, tzinfo=UTC)
    order = Order({8, 1, 16}, date(2026, 3, 2), Decimal("1.10"), Approved(by="ana"))
    order = await review(await review(order, at, {1: 2.0}), at, {})
    denied = await decide(order.verdict)
    approved = await decide(denied)
    await echo({"untyped": [approved, {3, 9}, at]})
    await resume()
    order = await review(order, at, {2: 0.5})
    return [sorted(order.sizes), repr([*vars(order).values()][1:]), repr([denied, approved])]


class OutOfStock(sf.Permanent):
    def __init__(self, item: str) -> None:
        super().__init__(f"no {item}")
        self.item = item


@app.step(retry=1, raise_on_failure=True)
async def fail(is_permanent: bool) -> None:
    raise ran(OutOfStock("lamp") if is_permanent else ValueError("bad value"))


@app.task
async def errors() -> Any:
    seen = []
    for is_permanent in (True, False):
        try:
            await fail(is_permanent)
        except sf.StepFailed as error:
            seen.append(await echo([error.type, str(error)]))
    try:
        await sf.wait_for_signal("never", timeout="1ms")
    except sf.Expired:
        return [seen, await resume()]


@app.task
def synchronous() -> Any:
    def branch(n: int) -> Any:
        return [echo.blocking(n, 100 - 50 * n), sync.run_step("own", lambda: ran(-n))]

    results = sync.parallel(*(partial(branch, n) for n in range(3)))
    early = sync.race(lambda: sync.wait_for_signal("early"), lambda: sync.sleep("1h"))
    return [results, early, echo.blocking(sync.wait_for_signal("resume"))]


def look_up(order: str) -> str:
    return str(ran(f"order {order} was delivered"))


def reply(messages: list[ModelMessage], _: AgentInfo) -> ModelResponse:
    if ran(len(messages)) == 1:
        return ModelResponse([ToolCallPart("look_up", {"order": "17"}, "call-1")])
    return ModelResponse([TextPart(f"{len(messages)} messages")])


assistant = pydantic_ai.Agent(FunctionModel(reply), tools=[look_up], capabilities=[Durability()])


@app.task
async def pydantic_agent() -> Any:
    first = await assistant.run("Where is my order?")
    second = await assistant.run(await resume(), message_history=first.all_messages())
    return [first.output, second.output]


class ScriptedModel(agents.Model):
    async def get_response(self, system_instructions: Any, input: Any, *_: Any, **__: Any) -> Any:
        item: Any = ResponseFunctionToolCall(
            type="function_call", call_id="call-1", name="look_up", arguments='{"order": "17"}'
        )
        if ran(len(input)) > 1:
            text = ResponseOutputText(
                type="output_text", text=f"{len(input)} items", annotations=[]
            )
            item = ResponseOutputMessage(
                type="message", id="m", role="assistant", status="completed", content=[text]
            )
        return agents.ModelResponse([item], agents.Usage(), None)

    def stream_response(self, *_: Any, **__: Any) -> AsyncIterator[Any]:
        raise NotImplementedError


@app.task
async def openai_agent() -> Any:
    agent = agents.Agent("support", model=ScriptedModel(), tools=[agents.function_tool(look_up)])
    first = await Runner.run(agent, "Where is my order?")
    question: Any = {"role": "user", "content": await resume()}
    second = await Runner.run(agent, [*first.to_input_list(), question])
    return [first.final_output, second.final_output]


def serve() -> None:
    app.run(concurrency=32)
