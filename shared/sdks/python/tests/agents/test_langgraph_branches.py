"""A branch of a thread does not repeat the effects that it has left behind."""

import contextlib
from typing import Any
from unittest import mock

import pytest
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.types import Command, interrupt
from test_langchain import Notes, graph_of, paying
from test_langgraph_resumes import no_delays, repeating, without_options

from langchain_cases import THREAD
from standfast import App
from standfast.langgraph import START, StateGraph
from standfast.langgraph._scopes import Scope, drive
from standfast.testing import replay, run_task
from world import World

YES: Any = Command(resume="yes")


def run(code: Any, *, is_refused: bool = False) -> None:
    main, refusal = App().task(code), pytest.raises(Exception, match="repeat_effects")
    with refusal if is_refused else contextlib.nullcontext():
        replay(main, run_task(main, {}).journal)


def shop(paid: list[int]) -> Any:
    pay = paying(paid)

    def node(state: Any) -> None:
        if "ask" in state["notes"]:
            interrupt("Pay?")
        if state["notes"]:
            pay.invoke({"cents": 1})

    return graph_of(Notes, node, checkpointer=InMemorySaver(), interrupts="return")


@pytest.mark.parametrize("how", ["latest", "named", "no input", "next turn", "paused"])
def test_a_branch_before_an_earlier_turn_is_refused(how: str) -> None:
    graph, order = shop(paid := list[int]()), {"notes": ["pay"]}

    def main() -> None:
        graph.invoke({"notes": []}, THREAD)
        old = graph.get_state(THREAD).config
        graph.invoke(order, THREAD)
        if how == "paused":
            graph.invoke({"notes": ["ask"]}, old)
        else:
            branch = graph.update_state(old, order, START)
        if how == "next turn":
            graph.invoke({"notes": []}, THREAD)
        input = {"no input": None, "paused": YES}.get(how, order)
        graph.invoke(input, branch if how == "named" else THREAD)

    run(main, is_refused=True)
    assert paid == [1]


@pytest.mark.parametrize("age", [0, 1])
def test_only_a_branch_needs_the_option_and_only_once(age: int) -> None:
    graph, order = shop(paid := list[int]()), {"notes": ["pay"]}

    def main() -> None:
        graph.invoke(order, THREAD)
        graph.update_state([*graph.get_state_history(THREAD)][age].config, order, START)
        graph.invoke(order, repeating(THREAD) if age else THREAD)
        graph.invoke(order, THREAD)

    run(main)
    assert paid == [1, 1, 1]


@pytest.mark.parametrize("is_nested", [False, True])
def test_another_task_notices_a_branch_made_outside_a_task(world: World, is_nested: bool) -> None:
    graph = (nested if is_nested else shop)(paid := list[int]())

    async def invoke(is_resumed: str) -> None:
        await graph.ainvoke(YES if is_resumed else {"notes": ["pay"]}, THREAD)

    main = world.task(invoke)
    world.serve()
    world.finish(first := main.start(""))
    line = graph.get_state(THREAD).tasks[0].state if is_nested else THREAD
    graph.update_state([*graph.get_state_history(line)][1].config, {"notes": []}, START)
    second = main.start("yes" if is_nested else "")
    assert first.id in world.hold(second, "failures")["hold"]["message"]
    assert paid == [1]


def nested(paid: list[int], *, is_parallel: bool = False, is_called: bool = False) -> Any:
    """Its subgraph pays 1, and then 2 after an interrupt."""
    pay = paying(paid)
    builder: Any = StateGraph(Notes)
    builder.add_node("a", lambda _: {"notes": [pay.invoke({"cents": 1})]}).add_edge(START, "a")
    builder.add_node("b", lambda _: interrupt("More?") and pay.invoke({"cents": 2}) and None)
    inner = builder.add_edge(START if is_parallel else "a", "b").compile()

    def call(state: Any) -> Any:
        return inner.invoke(state)

    node = call if is_called else inner
    return graph_of(Notes, node, checkpointer=InMemorySaver(), interrupts="return")


@pytest.mark.parametrize("how", ["resumed", "no input", "updated", "allowed"])
@pytest.mark.parametrize("checkpoint", ["older", "parallel", "latest"])
def test_a_subgraph_checkpoint_repeats_an_effect_only_on_request(checkpoint: str, how: str) -> None:
    graph = nested(paid := list[int](), is_parallel=checkpoint == "parallel")

    def main() -> None:
        graph.invoke({"notes": []}, THREAD)
        history = [*graph.get_state_history(graph.get_state(THREAD).tasks[0].state)]
        config = history[checkpoint == "older"].config
        if how == "updated":
            graph.update_state(config, {"notes": []}, "a" if checkpoint == "latest" else START)
        config = {"updated": THREAD, "allowed": repeating(config)}.get(how, config)
        if "__interrupt__" in graph.invoke(None if how == "no input" else YES, config):
            graph.invoke(YES, THREAD)

    is_refused = how == "no input" or (checkpoint != "latest" and how != "allowed")
    run(main, is_refused=is_refused)
    assert sorted(paid) == ([1] if is_refused else [1, 2] if checkpoint == "latest" else [1, 1, 2])


@pytest.mark.parametrize("method", ["get_state", "get_state_history", "update_state"])
def test_a_task_can_read_a_subgraph_before_its_parent(method: str) -> None:
    with without_options:
        (graph := nested([])).invoke({"notes": []}, THREAD)
    config = graph.get_state(THREAD).tasks[0].state

    def main() -> None:
        if method == "update_state":
            graph.update_state(config, {}, "a")
        states = graph.get_state_history(config) if "history" in method else None
        assert (next(states) if states else graph.get_state(config)).values["notes"]

    run(main)


def test_a_subgraph_that_a_node_calls_is_covered() -> None:
    graph = nested(paid := list[int](), is_called=True)

    def main() -> None:
        graph.invoke({"notes": []}, THREAD)
        history = [*graph.get_state_history(graph.get_state(THREAD).tasks[0].state)]
        graph.invoke(YES, history[1].config)

    run(main, is_refused=True)
    assert paid == [1]


def test_collecting_an_abandoned_run_adds_no_step_to_another_task() -> None:
    def abandon() -> None:
        next(stream := shop([]).stream({"notes": []}, THREAD))
        stream.close()

    def collect() -> None:
        drive(discard.call_args.args[0].aclose())

    with mock.patch.object(Scope, "discard") as discard:
        with mock.patch.object(Scope, "is_caller", return_value=False):
            run_task(App().task(abandon), {})
    assert "thread.save" not in str(run_task(App().task(collect), {}).journal)


class LatestOnly(InMemorySaver):
    """Like the shallow checkpointers, it returns the latest checkpoint for any ID."""

    def get_tuple(self, config: Any) -> Any:
        return next(self.list(config), None)

    def list(self, config: Any, **_: Any) -> Any:
        fields = {"checkpoint_ns": "", **config["configurable"], "checkpoint_id": None}
        return super().list({"configurable": fields}, limit=1)


@pytest.mark.parametrize("how", ["updated", "run", "named", "latest", "allowed"])
def test_time_travel_needs_a_checkpointer_with_history(how: str) -> None:
    pay, order = paying(paid := list[int]()), {"notes": ["pay"]}

    def node(state: Any) -> None:
        if state["notes"]:
            pay.invoke({"cents": 1})

    graph = graph_of(Notes, node, checkpointer=LatestOnly())

    def main() -> None:
        graph.invoke({"notes": []}, THREAD)
        old = graph.get_state(THREAD).config
        graph.invoke(order, THREAD)
        if how in ("run", "named"):
            graph.invoke(order if how == "named" else {"notes": []}, old)
        else:
            configs = {"latest": graph.get_state(THREAD).config, "allowed": repeating(old)}
            graph.update_state(configs.get(how, old), order, START)
        graph.invoke(order, THREAD)

    with no_delays:
        run(main, is_refused=(is_refused := how not in ("latest", "allowed")))
    assert paid == ([1] if is_refused else [1, 1])
