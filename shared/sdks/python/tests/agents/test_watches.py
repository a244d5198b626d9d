"""The task's code changes the context while a tool runs."""

import asyncio
import threading
from typing import Any

import agents
import pydantic_ai as ai
import pytest
from langchain_core.tools import tool
from test_contexts import Cart, use
from test_langchain import Notes, graph_of

from frameworks import openai_model, pydantic_model
from harness import PATIENCE_SECONDS
from pydantic_cases import calls
from standfast import StepFailed, UsageError, current_attempt, sleep
from standfast.langgraph import durable
from standfast.testing import run_task
from world import World


@pytest.mark.parametrize("is_covered", [True, False])
def test_a_tool_stops_before_it_reads_an_unapproved_value(world: World, is_covered: bool) -> None:
    paid: list[int] = []

    async def run(_: str) -> None:
        cart, started, changed = Cart(), asyncio.Event(), asyncio.Event()

        async def charge(cart: Cart) -> None:
            started.set()
            await changed.wait()
            paid.append(cart.total)

        work = asyncio.create_task(use("charge", cart, charge, approval=True))
        await started.wait()
        cart.total, cart.lines = 900 if is_covered else 100, ["tea"]
        changed.set()
        if is_covered:
            with pytest.raises(StepFailed, match=r"other code changed `\S+total`"):
                await work
        else:
            await work

    run_task(world.task(run), {"prompt": ""}, approvals={"charge": True})
    assert paid == ([] if is_covered else [100])


@pytest.mark.parametrize("is_approved", [True, False])
def test_an_effect_is_stopped_if_its_lease_needs_approval(world: World, is_approved: bool) -> None:
    paid: list[int] = []

    async def run(_: str) -> None:
        cart, started, changed = Cart(), asyncio.Event(), asyncio.Event()

        async def charge(cart: Cart) -> None:
            started.set()
            await changed.wait()
            paid.append(cart.total)

        work = asyncio.create_task(use("charge", cart, charge, effect="irreversible"))
        await started.wait()
        cart.total = 900
        changed.set()
        await work

    if is_approved:
        handle = world.start(run, "", lease={"approve": ["irreversible"]})
        world.answer(handle, "approval", "approve")
        world.hold(handle, "uncertain_effect")
        assert "other code changed" in str(world.client.step(handle.id, "charge-1"))
    else:
        run_task(world.task(run), {"prompt": ""})
    assert paid == ([] if is_approved else [900])


@pytest.mark.parametrize("total", [100, 900])
@pytest.mark.parametrize("when", ["first step", "call", "between calls"])
def test_a_node_pays_what_was_approved(world: World, when: str, total: int) -> None:
    paid: list[int] = []

    async def run(_: str) -> None:
        cart, started, changed = Cart(), asyncio.Event(), asyncio.Event()

        async def reach(point: str) -> None:
            if point == when:
                started.set()
                await changed.wait()

        @tool(description="Looks up an order.")
        async def look() -> None:
            await reach("call")

        @tool(description="Pays.")
        async def pay(cents: int) -> None:
            paid.append(cents)

        async def node(state: Any, runtime: Any) -> None:
            await reach("first step")
            await durable(look).ainvoke({})
            await reach("between calls")
            await durable(pay).ainvoke({"cents": runtime.context.total})

        graph = graph_of(Notes, node, step={"approval": True})
        work = asyncio.create_task(graph.ainvoke({}, context=cart))
        await started.wait()
        cart.total = total
        changed.set()
        await work

    if total == 900:
        with pytest.raises(Exception, match=r"`runtime\.context\.total`.* covers that value"):
            run_task(world.task(run), {"prompt": ""}, approvals={"a": True})
    else:
        run_task(world.task(run), {"prompt": ""}, approvals={"a": True})
    assert paid == ([] if total == 900 else [100])


def test_a_thread_keeps_its_receipt_and_blocks_the_task(world: World) -> None:
    paid: list[int] = []

    async def run(_: str) -> Any:
        cart, changed, loop = Cart(), threading.Event(), asyncio.get_running_loop()
        started: Any = asyncio.Event()

        def charge(cart: Cart) -> str:
            paid.append(cart.total)
            loop.call_soon_threadsafe(started.set)
            changed.wait(PATIENCE_SECONDS)
            return "receipt"

        async def change() -> None:
            await started.wait()
            cart.total = 900
            changed.set()

        branch = asyncio.create_task(change())
        receipt = await use("charge", cart, charge, approval=True, effect="irreversible")
        branch.cancel()
        return receipt

    world.answer(handle := world.start(run, ""), "approval", "approve")
    assert "other code changed" in str(world.hold(handle, "failures"))
    world.rewind(handle, "charge-1")
    world.answer(handle, "approval", "approve")
    assert (world.finish(handle), paid) == ("receipt", [100])


@pytest.mark.parametrize("kind", ["pydantic_ai", "not_durable", "openai_agents"])
@pytest.mark.parametrize("author", ["itself", "sibling", "branch", "both"])
def test_a_tool_in_the_tasks_code_pays_what_was_approved(
    world: World, kind: str, author: str
) -> None:
    paid: list[int] = []

    @world.app.step
    async def pay(total: int) -> None:
        paid.append(total)

    async def run(prompt: str) -> None:
        cart, url = Cart(), world.model.url

        async def charge() -> None:
            await sleep("2h")
            cart.lines.append(len(cart.lines))
            await pay(cart.total)

        async def discount() -> None:
            cart.total = 80

        async def branch() -> None:
            await sleep("1h")
            if author == "branch":
                cart.total = 900
            if author == "both":
                cart.lines.append("gold")

        work: Any
        if kind == "openai_agents":
            tools: Any = [
                agents.function_tool(it, needs_approval=it is charge) for it in (charge, discount)
            ]
            work = agents.Runner.run(
                agents.Agent("a", model=openai_model(url), tools=tools), prompt
            )
        else:
            tool = ai.Tool(charge, requires_approval=True, durable=kind != "not_durable")
            work = ai.Agent(pydantic_model(url), tools=[tool, discount]).run(prompt)
        await asyncio.gather(work, branch())

    turn = calls("charge", "discount") if author == "sibling" else calls("charge")
    input = {"prompt": world.model.script(turn, "done")}
    if changed := {"branch": "total", "both": "lines"}.get(author):
        with pytest.raises(UsageError, match=rf"other code changed `cart\.{changed}`"):
            run_task(world.task(run), input, approvals={"charge": True})
    else:
        run_task(world.task(run), input, approvals={"charge": True})
    assert paid == {"itself": [100], "sibling": [80], "branch": [], "both": []}[author]


@pytest.mark.parametrize("coincides", [True, False])
def test_a_threads_change_during_the_tasks_code_is_not_repeated(
    world: World, coincides: bool
) -> None:
    async def run(_: str) -> Any:
        cart, started, loop = Cart(), asyncio.Event(), asyncio.get_running_loop()
        both = threading.Barrier(2, timeout=PATIENCE_SECONDS)

        def add(cart: Cart) -> None:
            if not coincides or current_attempt().number > 1:
                cart.lines.append("tea")
            if current_attempt().number == 1:
                loop.call_soon_threadsafe(started.set)
                both.wait()
                if coincides:
                    cart.lines.append("tea")
                both.wait()
                raise OSError("reset")

        work = asyncio.create_task(use("add", cart, add, retry={"backoff": "1ms"}))
        await started.wait()
        both.wait()
        cart.total += 1
        both.wait()
        await work
        return cart.lines

    if coincides:
        with pytest.raises(StepFailed, match="add-1 and the task's code ran together"):
            run_task(world.task(run), {"prompt": ""})
    else:
        assert run_task(world.task(run), {"prompt": ""}).output == ["tea"]
