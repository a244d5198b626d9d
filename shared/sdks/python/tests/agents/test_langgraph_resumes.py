"""Only one job sends the effects that follow a checkpoint."""

import asyncio
import contextlib
import subprocess
from contextvars import Context
from typing import Any
from unittest import mock

import pytest
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.types import Command, interrupt
from test_langchain import Notes, graph_of, paying

from harness import PROGRAM, until
from langchain_cases import THREAD
from standfast import App, NotSent, TaskCancelled, request_input
from standfast.langgraph import START, StateGraph, durable
from standfast.langgraph._resumes import Resume, ThreadTaken
from standfast.testing import run_task
from world import World

no_delays = mock.patch("standfast.langgraph._resumes.READ_BACK_DELAYS_SECONDS", [0] * 5)
without_options = mock.patch("standfast.langgraph._tools.is_guarded", lambda _: False)
"""Stands for another program, which runs the graph without Standfast's options."""


def repeating(config: Any) -> Any:
    return {"configurable": config["configurable"] | {"repeat_effects": True}}


class Thread:
    """An interrupted node that pays 1, and then 2 after an approval if the answer is "both"."""

    def __init__(self, world: World) -> None:
        self.world, self.paid = world, list[int]()
        pay = paying(self.paid)
        approved = durable(pay, effect="irreversible", approval=True)

        def node(_: Any) -> Any:
            answer = interrupt("Pay?")
            if answer != "second":
                pay.invoke({"cents": 1})
            if answer in ("both", "second"):
                approved.invoke({"cents": 2})
            if answer == "ask":
                pay.invoke({"cents": len(interrupt("More?"))})

        graph = graph_of(Notes, node, checkpointer=InMemorySaver(), interrupts="return")
        graph.invoke({"notes": []}, THREAD)
        first = graph.get_state(THREAD).config

        async def run(answer: str) -> None:
            if answer in ("update", "branch"):
                await graph.aupdate_state(first if answer == "branch" else THREAD, {"notes": []})
            if answer == "late":
                await graph.aget_state(THREAD)
                await request_input("Now?")
            if answer == "late update":
                await graph.aget_state(THREAD)
                await request_input("Now?")
                await graph.aupdate_state(THREAD, {"notes": []})
            config = {"named": first, "repeat": repeating(first)}.get(answer, THREAD)
            await graph.ainvoke(Command(resume=answer), config)

        self.start = world.task(run).start
        world.serve(cache_size=0)

    def waiting(self, answer: str) -> Any:
        self.world.hold(handle := self.start(answer), "approval")
        return handle

    def refusal(self, handle: Any) -> Any:
        message = self.world.hold(handle, "failures")["hold"]["message"]
        assert "has also resumed" in message
        return message


def cancel(handle: Any) -> None:
    handle.cancel()
    with pytest.raises(TaskCancelled):
        handle.result()


def test_only_the_option_repeats_the_effect_of_an_unsaved_run(world: World) -> None:
    thread = Thread(world)
    cancel(thread.waiting("second"))  # It has sent nothing.
    first = thread.waiting("both")
    assert first.id in thread.refusal(second := thread.start("yes"))
    assert "thread.save-1" not in world.steps(second)
    cancel(first)
    assert first.id in thread.refusal(thread.start("named"))
    assert first.id in thread.refusal(thread.start("update"))
    assert thread.paid == [1]
    world.finish(thread.start("repeat"))
    for answer in ("named", "branch"):
        thread.refusal(thread.start(answer))
    assert thread.paid == [1, 1]


def test_a_stale_update_is_refused(world: World) -> None:
    thread = Thread(world)
    world.hold(late := thread.start("late update"), "input")
    world.finish(first := thread.start("ask"))
    world.answer(late, "input", "respond", input="")
    assert first.id in thread.refusal(late)
    world.finish(thread.start("yes"))
    assert thread.paid == [1, 3]


@pytest.mark.parametrize("rival", ["update", "run"])
def test_a_superseded_run_is_not_repeated(world: World, rival: str) -> None:
    pay = paying(paid := list[int]())

    def first(_: Any) -> None:
        if interrupt("Pay?") == "now":
            pay.invoke({"cents": 1})

    def second(_: Any) -> None:
        pay.invoke({"cents": len(interrupt("Sure?"))})

    graph = graph_of(Notes, first, second, checkpointer=InMemorySaver(), interrupts="return")
    graph.invoke({}, THREAD)

    async def run(answer: str) -> None:
        if answer == rival:
            await graph.aget_state(THREAD)
            await request_input("Now?")
        if answer == "update":
            await graph.aupdate_state(THREAD, {"notes": []})
        else:
            await graph.ainvoke(Command(resume=answer), THREAD)

    main = world.task(run)
    world.serve()
    world.hold(late := main.start(rival), "input")
    world.finish(sender := main.start("now"))
    world.answer(late, "input", "respond", input="")
    world.finish(late)
    assert sender.id in world.hold(main.start("now"), "failures")["hold"]["message"]
    assert paid == [1]


@pytest.mark.parametrize("how", ["named", "updated", "new input", "allowed"])
def test_time_travel_repeats_an_effect_only_on_request(world: World, how: str) -> None:
    pay = paying(paid := list[int]())
    nodes = lambda _: None, lambda _: {"notes": [pay.invoke({"cents": 1})]}
    graph = graph_of(Notes, *nodes, checkpointer=InMemorySaver())

    async def run(_: str) -> None:
        await graph.ainvoke({"notes": []}, THREAD)
        old = [it.config async for it in graph.aget_state_history(THREAD)][1]
        if how == "updated":
            old = await graph.aupdate_state(old, {"notes": []}, "a")
        input = {"notes": [1]} if how == "new input" else None
        await graph.ainvoke(input, repeating(old) if how == "allowed" else old)

    if how == "allowed":
        run_task(world.task(run), {"prompt": ""})
    else:
        with pytest.raises(Exception, match="repeat_effects"):
            run_task(world.task(run), {"prompt": ""})
    assert paid == ([1, 1] if how == "allowed" else [1])


@pytest.mark.parametrize("input", [None, "update", Command(resume="yes")])
@pytest.mark.parametrize("payer", ["earlier", "same", "parallel", "subgraph"])
def test_naming_the_latest_checkpoint_repeats_nothing(world: World, payer: str, input: Any) -> None:
    pay = paying(paid := list[int]())

    def first(_: Any) -> Any:
        return {"notes": [pay.invoke({"cents": 1})]}

    def second(state: Any) -> None:
        if payer == "same":
            first(state)
        interrupt("More?")
        pay.invoke({"cents": 2})

    builder: Any = StateGraph(Notes)
    builder.add_node("second", graph_of(Notes, first, second) if payer == "subgraph" else second)
    if payer in ("earlier", "parallel"):
        builder.add_node("first", first).add_edge(START, "first")
    builder.add_edge("first" if payer == "earlier" else START, "second")
    graph: Any = builder.compile(InMemorySaver(), interrupts="return")

    async def run(_: str) -> None:
        await graph.ainvoke({"notes": []}, THREAD)
        if input == "update":
            node = "first" if payer == "earlier" else START
            await graph.ainvoke(None, await graph.aupdate_state(THREAD, {"notes": []}, node))
        else:
            await graph.ainvoke(input, (await graph.aget_state(THREAD)).config)
        if not isinstance(input, Command):
            await graph.ainvoke(Command(resume="yes"), THREAD)

    is_rerun = payer in ("parallel", "subgraph") and not isinstance(input, Command)
    with pytest.raises(Exception, match="repeat_effects") if is_rerun else contextlib.nullcontext():
        run_task(world.task(run), {"prompt": ""})
    assert paid == ([1] if is_rerun else [1, 2])


def test_a_task_must_have_read_the_saved_run(world: World) -> None:
    thread = Thread(world)
    world.hold(late := thread.start("late"), "input")
    world.finish(first := thread.start("ask"))
    world.answer(late, "input", "respond", input="")
    assert first.id in thread.refusal(late)
    world.finish(thread.start("yes"))
    assert thread.paid == [1, 3]


@pytest.mark.parametrize("how", ["rewind", "fork", "fork from the start"])
def test_the_same_job_continues(world: World, how: str) -> None:
    thread = Thread(world)
    world.suspended(handle := thread.waiting("both"))
    if how == "rewind":
        world.rewind(handle, "graph-1")
    else:
        cancel(handle)
        fork = world.client.fork(handle.id, "0" if "start" in how else None)
        handle = world.client.task(fork["id"])
    world.answer(handle, "approval", "approve")
    world.finish(handle)
    assert thread.paid == [1, 2]


@pytest.mark.parametrize("is_resumed", [False, True])
def test_a_failed_run_is_either_retried_or_resumed(world: World, is_resumed: bool) -> None:
    pay, check = paying(paid := list[int]()), mock.Mock(side_effect=[ValueError(), None, None])
    nodes = lambda _: check(), lambda _: {"notes": [pay.invoke({"cents": 1})]}
    graph = graph_of(Notes, *nodes, checkpointer=InMemorySaver())
    main = world.task(lambda it: graph.ainvoke(None if it else {"notes": []}, THREAD))
    world.serve()
    world.hold(failed := main.start(""), "failures")
    if is_resumed:
        world.finish(other := main.start("resume"))
    command = [PROGRAM, "retry", failed.id, "--yes"]
    subprocess.run(command, cwd=world.server.folder.name, check=True, capture_output=True)
    if is_resumed:
        until("the refusal", lambda: other.id in world.hold(failed, "failures")["hold"]["message"])
    else:
        world.finish(failed)
    assert paid == [1]


def resume(task: str, ask: Any, start: Any = THREAD) -> Resume:
    return Resume(ask, THREAD, lambda _: start, task, task, set(), set())


def test_a_tie_stops_both_tasks_until_one_is_retried() -> None:
    graph_of(Notes, lambda _: None, checkpointer=(saver := InMemorySaver())).invoke({}, THREAD)

    async def ask(method: str, *args: Any) -> Any:
        await asyncio.sleep(0)  # The tasks take turns.
        return getattr(saver, method)(*args)

    async def race() -> None:
        start = next(saver.list(THREAD)).config
        one, two = resume("one", ask, start), resume("two", ask, start)
        errors = await asyncio.gather(one.take(), two.take(), return_exceptions=True)
        assert all(isinstance(it, ThreadTaken) for it in errors)
        await two.take()
        with pytest.raises(ThreadTaken, match="task two"):
            await one.take()

    asyncio.run(race())


def test_a_failed_checkpointer_leaves_no_uncertain_effect() -> None:
    with pytest.raises(NotSent, match="ConnectionError"):
        asyncio.run(resume("one", mock.AsyncMock(side_effect=ConnectionError)).take())


@pytest.mark.parametrize("lag", [3, 100])
def test_a_lagging_replica_lets_no_second_task_pass(lag: int) -> None:
    graph_of(Notes, lambda _: None, checkpointer=(saver := InMemorySaver())).invoke({}, THREAD)
    stale = [[*saver.list(THREAD)]] * lag
    start = stale[0][0].config

    async def primary(method: str, *args: Any) -> Any:
        return getattr(saver, method)(*args)

    async def replica(method: str, *args: Any) -> Any:
        return stale.pop() if method == "list" and stale else await primary(method, *args)

    asyncio.run(resume("one", primary, start).take())
    with no_delays, pytest.raises(ThreadTaken, match="task one" if lag == 3 else "primary"):
        asyncio.run(resume("two", replica, start).take())
    asyncio.run(resume("one", primary, start).take())


def test_a_discarded_checkpoint_is_not_resumed() -> None:
    class Shallow(InMemorySaver):
        def list(self, config: Any, **_: Any) -> Any:
            return super().list(config, limit=1)

    pay = paying(paid := list[int]())
    nodes = lambda _: interrupt("Pay?") and None, lambda _: {"notes": [pay.invoke({"cents": 1})]}
    graph = graph_of(Notes, *nodes, checkpointer=Shallow(), interrupts="return")

    def main() -> None:
        graph.invoke({}, THREAD)
        rival()
        graph.invoke(Command(resume="yes"), THREAD)

    @(app := App()).step
    def rival() -> None:
        with without_options:
            Context().run(graph.invoke, Command(resume="yes"), THREAD)

    with no_delays, pytest.raises(Exception, match="keeps old checkpoints"):
        run_task(app.task(main), {})
    assert paid == [1]


@pytest.mark.parametrize("is_own_run", [False, True])
def test_only_its_own_task_resumes_a_thread_of_another_process(is_own_run: bool) -> None:
    pay, saver = paying(paid := list[int]()), InMemorySaver()

    def node(_: Any) -> None:
        pay.invoke({"cents": 1})
        pay.invoke({"cents": interrupt("More?")})

    graph = graph_of(Notes, node, checkpointer=saver, interrupts="return")
    if not is_own_run:
        with without_options:
            graph.invoke({}, THREAD)

    def main() -> None:
        if is_own_run:
            graph.invoke({}, THREAD)
        saver.delete_thread(THREAD["configurable"]["thread_id"])
        graph.invoke(Command(resume=2), THREAD)

    with contextlib.nullcontext() if is_own_run else pytest.raises(Exception, match="all workers"):
        run_task(App().task(main), {})
    assert paid == ([1, 2] if is_own_run else [1])
