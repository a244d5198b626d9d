"""Code outside the task changes an approved value that the tool also changes."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue
from typing import Any

import pytest
from pydantic_ai import Agent, RunContext
from pydantic_ai.models.test import TestModel
from test_contexts import Cart, use
from test_langchain import Notes
from test_other_writers import run
from test_watches import Meeting

from standfast._codec.warnings import warn_once
from standfast.langgraph import START, StateGraph

CARTS: dict[str, Cart] = {}


async def plain(cart: Cart, charge: Any) -> None:
    await use("charge", cart, charge, approval=True)


async def in_async_tool(cart: Cart, work: Any) -> None:
    async def charge(cart: Cart) -> None:
        await asyncio.sleep(0)
        work(cart)
        cart.total += 0

    await plain(cart, charge)


async def in_pydantic_ai(cart: Cart, work: Any) -> None:
    agent = Agent(TestModel(), deps_type=Cart)

    @agent.tool(requires_approval=True)
    def charge(ctx: RunContext[Cart]) -> None:
        work(ctx.deps)

    await agent.run("pay", deps=cart)


async def in_graph(cart: Cart, work: Any, *, is_async: bool = False) -> None:
    def charge(state: Any, runtime: Any) -> None:
        work(runtime.context)

    async def charge_later(state: Any, runtime: Any) -> None:
        await asyncio.sleep(0)
        work(runtime.context)

    builder: Any = StateGraph(Notes)
    node = charge_later if is_async else charge
    builder.add_node("charge", node, metadata={"standfast": {"approval": True}})
    await builder.add_edge(START, "charge").compile().ainvoke({}, context=cart)


async def in_async_graph(cart: Cart, work: Any) -> None:
    await in_graph(cart, work, is_async=True)


CALLERS = [plain, in_async_tool, in_pydantic_ai, in_graph, in_async_graph]


@pytest.mark.parametrize("call", CALLERS)
@pytest.mark.parametrize("is_shared", [True, False])
def test_a_thread_of_the_host(call: Any, is_shared: bool) -> None:
    meeting, carts = Meeting(), SimpleQueue[Cart]()

    def charge(cart: Cart) -> None:
        meeting.pause()
        cart.total = min(cart.total, 0)

    def change() -> None:
        meeting.wait()
        carts.get().total = 900
        meeting.wait()

    async def main() -> None:
        cart = Cart()
        carts.put(cart if is_shared else Cart())
        await call(cart, charge)

    threading.Thread(target=change).start()
    run(main, is_refused=is_shared, name=r"(cart|ctx.deps|runtime.context)\S*")


def test_a_job_that_is_already_in_a_pool() -> None:
    meeting, pool = Meeting(), ThreadPoolExecutor(1)

    def charge(cart: Cart) -> None:
        meeting.pause()
        cart.total = min(cart.total, 0)

    async def main() -> None:
        pool.submit(meeting.wait)
        pool.submit(setattr, cart := Cart(), "total", 900)
        pool.submit(meeting.wait)
        await plain(cart, charge)

    with pool:
        run(main, is_refused=True)


@pytest.mark.parametrize("call", CALLERS)
def test_a_tool_may_change_the_workers_objects_beside_its_own(call: Any) -> None:
    CARTS["a"] = Cart()

    def charge(cart: Cart) -> None:
        cart.total -= 1
        cart.more["shop"].total += 1

    async def main() -> None:
        await call(Cart(more={"shop": CARTS["a"]}), charge)

    run(main, is_refused=False)
    assert CARTS["a"].total == 101


@pytest.mark.parametrize("total", [100, 0])
def test_a_change_beyond_the_search_limit_is_reported(
    total: int, caplog: Any, monkeypatch: Any
) -> None:
    monkeypatch.setattr("standfast._agents.writers.OBJECTS_MAX", 1)
    warn_once.cache_clear()

    def charge(cart: Cart) -> None:
        cart.total = min(cart.total, total)

    async def main() -> None:
        await plain(Cart(), charge)

    run(main, is_refused=False)
    assert ("too many objects" in caplog.text) == (total == 0)
