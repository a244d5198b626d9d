"""Entrypoints, middleware and reducers see a time and random numbers that a replay repeats."""

import asyncio
import random
import time
from collections.abc import Callable
from concurrent.futures import wait
from datetime import datetime, timezone
from importlib import import_module
from typing import Annotated, Any, TypedDict
from uuid import uuid1, uuid4

import pytest
from langchain.agents.middleware import dynamic_prompt, wrap_tool_call
from langchain_core.language_models import FakeListChatModel
from langchain_core.tools import tool
from langgraph.checkpoint.base.id import uuid6
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.types import RetryPolicy, interrupt
from test_langchain import graph_of
from test_langgraph_inputs import running

from langchain_cases import THREAD, TWO_LOOKUPS, chat_model
from scripted_model import results
from standfast import App, sync
from standfast.langchain import create_agent
from standfast.langgraph import START, StateGraph, durable, entrypoint, task
from standfast.testing import After, replay, run_task
from world import World

model = durable(FakeListChatModel(responses=["Noted."]))


def draw() -> str:
    array = import_module("numpy.random").rand(2)
    return f"{uuid4()} {random.random()} {array} {time.time_ns()} {datetime.now()}"


@task
def echo(value: object) -> object:
    return value


@task
async def async_echo(value: object) -> object:
    return value


def replayed(run: Callable[[], Any], **script: Any) -> Any:
    """Returns what `run` does, which must be the same in a replay."""
    seen = []

    @App().task
    def main() -> None:
        seen.append(run())

    replay(main, run_task(main, {}, **script).journal)
    assert len(seen) > 1
    assert all(it == seen[0] for it in seen)
    return seen[0]


def test_an_entrypoint_draws_new_values_between_its_calls() -> None:
    @entrypoint()
    def graph(_: Any) -> Any:
        drawn = [draw(), draw()]
        model.invoke(drawn[0])
        futures = [echo(draw()) for _ in range(3)]
        drawn.append(draw())
        return [*drawn, *(f"{it.result()} {draw()}" for it in futures)]

    drawn = replayed(lambda: graph.invoke(1) + graph.invoke(1))
    assert len({it.split()[0] for it in drawn}) == 12


def test_an_async_entrypoint_does_too() -> None:
    @entrypoint()
    async def graph(_: Any) -> Any:
        later = async_echo(draw())
        await asyncio.gather(async_echo(draw()), model.ainvoke(draw()), async_echo(draw()))
        return [draw(), await later, draw()]

    seen = []

    @App().task
    async def main() -> None:
        seen.append(await graph.ainvoke(1))

    replay(main, run_task(main, {}).journal)
    assert seen[0] == seen[-1]


def test_a_restart_keeps_the_value_that_only_a_model_has_seen(world: World) -> None:
    chat, prompt = durable(chat_model(world.model.url)), world.model.script("Noted.")

    @entrypoint()
    def graph(_: Any) -> Any:
        chat.invoke([("system", code := draw()), ("user", prompt)])
        return code

    @world.app.task
    def main() -> Any:
        code = graph.invoke(1)
        sync.request_input("Continue?")
        return code

    handle = main.start()
    world.serve(cache_size=0)
    world.suspended(handle)
    world.answer(handle, "input", "respond", input="yes")
    assert world.finish(handle) == world.model.requests[prompt][0]["messages"][0]["content"]


def test_the_context_and_the_checkpoint_get_the_same_values() -> None:
    @entrypoint(checkpointer=InMemorySaver())
    def graph(_: Any, *, runtime: Any) -> Any:
        runtime.context["id"] = draw()
        return entrypoint.final(value=runtime.context["id"], save=draw())

    def run() -> Any:
        return graph.invoke(1, THREAD, context={"id": ""}), graph.get_state(THREAD).values

    replayed(run)


def test_middleware_draws_the_same_values_around_parallel_tools(world: World) -> None:
    prompts: list[str] = []

    @tool
    def lookup(order: str) -> str:
        """Finds an order."""
        return order

    def stamp(request: Any, handler: Any) -> Any:
        before, reply = draw(), handler(request)
        return reply.model_copy(update={"content": f"{before} {draw()}"})

    def instruct(_: Any) -> str:
        prompts.append(draw())
        return prompts[-1]

    layers: Any = [dynamic_prompt(instruct), wrap_tool_call(stamp)]
    agent = create_agent(chat_model(world.model.url), [lookup], middleware=layers)
    question = world.model.script(TWO_LOOKUPS, results)

    def run() -> Any:
        prompts.clear()
        return [it.text for it in agent.invoke({"messages": question})["messages"]] + prompts

    assert len(set(texts := replayed(run))) == len(texts) == 7


class Stamped(TypedDict):
    stamps: Annotated[list[str], lambda old, new: [*old, *(draw() for _ in new)]]


def test_a_reducer_draws_the_same_values_after_parallel_nodes_and_a_subgraph() -> None:
    def add(state: Stamped) -> Any:
        return {"stamps": [""]}

    builder = StateGraph(Stamped).add_node("inner", graph_of(Stamped, add)).add_node("last", add)
    for name in "abc":
        builder.add_node(name, add).add_edge(START, name)
    graph: Any = builder.add_edge(START, "inner").add_edge([*"abc", "inner"], "last").compile()
    stamps = replayed(lambda: graph.invoke({"stamps": []})["stamps"])
    assert len(set(stamps)) == len(stamps) == 5


def test_a_router_takes_its_recorded_branch() -> None:
    class State(TypedDict):
        taken: int

    builder, names = StateGraph(State), [f"n{number}" for number in range(40)]
    for number, name in enumerate(names):
        builder.add_node(name, lambda _, number=number: {"taken": number})
    graph: Any = builder.add_conditional_edges(START, lambda _: random.choice(names)).compile()
    replayed(lambda: graph.invoke({"taken": -1}))


SLOW: Any = {"fakes": {"echo": After("10s")}}


def test_the_clock_moves_when_the_code_reads_a_result() -> None:
    @entrypoint()
    def graph(_: Any) -> Any:
        start, slow = time.time(), echo(1)
        wait([slow])
        unread = time.time()
        slow.result()
        return [unread - start, time.time() - start]

    assert replayed(lambda: graph.invoke(1), **SLOW) == [0, 10]


def test_the_clock_of_async_code_moves_with_a_sleep_and_a_result() -> None:
    @entrypoint()
    async def graph(_: Any) -> Any:
        start = time.time()
        await asyncio.sleep(0.01)
        slept = time.time()
        await echo(1)
        return [slept - start, time.time() - start]

    async def main() -> Any:
        return await graph.ainvoke(1)

    assert run_task(App().task(main), {}, **SLOW).output == pytest.approx([0.01, 10], abs=1e-4)


def test_the_clock_moves_with_the_answer_to_an_interrupt() -> None:
    @entrypoint()
    def graph(start: float) -> Any:
        interrupt("Continue?")
        return time.time() - start

    assert replayed(lambda: graph.invoke(time.time()), inputs=[After("1h", "yes")]) == 3600


def test_a_retry_draws_new_values() -> None:
    ids = []

    @entrypoint(retry_policy=RetryPolicy(initial_interval=0, jitter=False))
    def graph(_: Any) -> None:
        ids.append(uuid4())
        if len(ids) == 1:
            raise ConnectionError

    run_task(running(graph, 1), {})
    assert len(set(ids)) == 2


def test_a_tasks_clock_does_not_move_the_checkpoint_ids_of_its_process() -> None:
    graph = entrypoint()(lambda _: 1)
    run_task(running(graph, 1), {}, now=datetime(2200, 1, 1, tzinfo=timezone.utc))
    assert uuid6().time <= uuid1().time


def test_a_node_sees_real_values() -> None:
    graph = graph_of(dict, lambda _: {"id": str(uuid4())})
    main = App().task(name="main")(lambda: graph.invoke({}))
    assert run_task(main, {}).output != run_task(main, {}).output
