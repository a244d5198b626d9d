"""A graph's own code can read what a replay does not repeat, so what it passes on is compared."""

import dataclasses
import itertools
import threading
from importlib import import_module
from typing import Annotated, Any, TypedDict
from unittest.mock import patch
from uuid import UUID

import pytest
from langchain.agents.middleware import after_model, wrap_model_call
from langchain_core.messages import AIMessage
from test_langchain import Notes, graph_of

from langchain_cases import chat_model
from standfast import App, request_input, sync
from standfast.langchain import create_agent
from standfast.langgraph import START, StateGraph, entrypoint, task
from standfast.testing import ReplayMismatch, replay, run_task
from world import World


@dataclasses.dataclass
class Ticket:
    id: object
    lock: object = dataclasses.field(default_factory=threading.Lock)


count = itertools.count().__next__

DRAWS: dict[str, Any] = {
    "uuid": lambda: UUID(int=count()),
    "large integer": lambda: 2**100 + count(),
    "record with a live object": lambda: Ticket(count()),
    "array": lambda: import_module("numpy").full(2, count()),
}


@task
def create(id: object) -> str:
    return str(id)


def running(graph: Any, input: Any) -> Any:
    @App().task
    def main() -> None:
        graph.invoke(input)

    return main


def assert_mismatch(main: Any, step: str) -> None:
    journal = run_task(main, {}).journal
    with pytest.raises(ReplayMismatch, match=step):
        replay(main, journal)


@pytest.mark.parametrize("draw", DRAWS)
def test_an_entrypoints_draw_is_a_changed_argument(draw: str) -> None:
    assert_mismatch(running(entrypoint()(lambda _: create(DRAWS[draw]()).result()), 1), "create-1")


def test_a_restart_blocks_the_task_instead_of_using_two_ids(world: World) -> None:
    @entrypoint()
    def graph(_: Any) -> Any:
        return [create(id := str(count())).result(), id]

    @world.app.task
    def main() -> Any:
        ids = graph.invoke(1)
        sync.request_input("Continue?")
        return ids

    handle = main.start()
    world.serve(cache_size=0)
    world.suspended(handle)
    world.answer(handle, "input", "respond", input="yes")
    assert "create-1" in str(world.hold(handle, "replay_mismatch"))


def test_a_draw_in_a_task_repeats() -> None:
    new_id = task(lambda: str(count()), name="new_id")

    @entrypoint()
    def graph(_: Any) -> Any:
        assert create(id := new_id().result()).result() == id

    replay(main := running(graph, 1), run_task(main, {}).journal)


def test_a_reducers_draw_is_a_changed_input() -> None:
    class State(TypedDict):
        ids: Annotated[list[str], lambda old, _: [*old, str(count())]]

    assert_mismatch(running(graph_of(State, *[lambda _: {"ids": []}] * 2), {"ids": []}), "[ab]-1")


def test_a_middlewares_draw_is_a_changed_input(world: World) -> None:
    drawing: Any = wrap_model_call(name="drawing")(lambda request, handler: AIMessage(str(count())))
    layers: Any = [drawing, after_model(name="check")(lambda state, runtime: None)]
    agent = create_agent(chat_model(world.model.url), middleware=layers)
    assert_mismatch(running(agent, {"messages": "Hello"}), "check")


def test_live_objects_and_parallel_edits_are_no_change() -> None:
    class State(TypedDict):
        shared: list[Any]

    builder = StateGraph(State)
    for name in "abc":
        builder.add_node(name, lambda state: state["shared"].append(1)).add_edge(START, name)
    graph: Any = builder.compile()

    @App().task
    def main() -> None:
        graph.invoke({"shared": [threading.Lock(), {"x", "y"}]})

    replay(main, run_task(main, {}).journal)


@pytest.mark.parametrize("where", ["nowhere", "graph", "node"])
def test_a_deployment_may_change_only_editable_fields(world: World, where: str) -> None:
    def deploy(prompt: str, editable: list[str]) -> Any:
        step = {"editable": editable} if where == "node" and editable else None
        settings = {"editable": editable} if where == "graph" else {}
        graph = graph_of(Notes, lambda _: {}, step=step, **settings)
        world.app = App(world.server.url, world.server.token, queue=world.queue, build=prompt)

        @world.app.task
        async def main() -> Any:
            await graph.ainvoke({"notes": [prompt]})
            return await request_input("Continue?")

        world.serve(cache_size=0)
        return main

    handle = deploy("old", []).start()
    world.hold(handle, "input")
    world.stop_workers()
    deploy("new", ["notes"])
    world.answer(handle, "input", "respond", input="yes")
    if where == "nowhere":
        assert "args.notes" in str(world.hold(handle, "replay_mismatch"))
    else:
        assert world.finish(handle) == "yes"


def test_an_old_journal_has_no_inputs_to_compare() -> None:
    main = running(entrypoint()(lambda _: create(count()).result()), 1)
    with (
        patch("standfast._functions.driver.RUNTIME", 4),
        patch("standfast._functions.execution.RUNTIME", 4),
    ):
        journal: Any = run_task(main, {}).journal
    replay(main, journal | {"runtime": 4})
