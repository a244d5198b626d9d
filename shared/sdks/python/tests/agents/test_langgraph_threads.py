"""A replay keeps a run's checkpoints in one thread."""

import itertools
import time
from typing import Any

import pytest
from langchain_core.utils.uuid import uuid7
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.types import interrupt
from test_langchain import Notes, graph_of

from standfast import App
from standfast.testing import crash_test, replay, run_task
from world import World


def thread(id: object) -> Any:
    return {"configurable": {"thread_id": str(id)}}


def noting(saver: InMemorySaver) -> Any:
    return graph_of(Notes, lambda _: {"notes": ["seen"]}, checkpointer=saver)


def test_a_thread_that_langchain_has_named_is_the_same_in_a_replay() -> None:
    graph, ids = noting(saver := InMemorySaver()), list[str]()

    @App().task
    def main() -> str:
        ids.append(id := str(uuid7()))
        for _ in range(2):
            graph.invoke({}, thread(id))
        return id

    run = run_task(main, {})
    replay(main, run.journal)
    assert ids == [run.output] * 2 and [*saver.storage] == [run.output]


def test_langchains_ids_keep_their_order_and_time() -> None:
    @App().task
    def main() -> list[str]:
        ids = [uuid7() for _ in range(3)]
        assert ids == sorted({*ids}) and {it.version for it in ids} == {7}
        assert ids[0].int >> 80 == time.time_ns() // 1_000_000
        dated = uuid7(nanoseconds=5_000_000)
        assert dated.int >> 80 == 5 and dated.version == 7
        return [str(it) for it in (*ids, dated)]

    crash_test(main, {})
    assert uuid7() != uuid7()


@pytest.mark.parametrize("operation", ["load", "save", "delete"])
def test_a_record_is_not_used_for_another_thread(operation: str) -> None:
    graph, numbers = noting(InMemorySaver()), itertools.count()
    if operation == "load":
        graph.invoke({}, thread(0))

    @App().task
    def main() -> None:
        if operation == "delete":
            graph.checkpointer.delete_thread(str(next(numbers)))
        else:
            graph.invoke({}, thread(next(numbers)))

    journal = run_task(main, {}).journal
    with pytest.raises(Exception, match=f"`thread.{operation}` belongs to another thread"):
        replay(main, journal)


def test_a_node_that_starts_over_may_use_another_new_thread(world: World) -> None:
    saver, numbers = InMemorySaver(), itertools.count()
    inner = graph_of(Notes, lambda _: {"notes": [interrupt("Note?")]}, checkpointer=saver)
    outer = graph_of(Notes, lambda _: inner.invoke({}, thread(next(numbers))))

    async def run(prompt: str) -> Any:
        return await outer.ainvoke({})

    handle = world.start(run, "")
    world.suspended(handle)
    world.answer(handle, "input", "respond", input="yes")
    assert world.finish(handle) == {"notes": ["yes"]}
    assert [id for id, it in saver.storage.items() if it[""]] == [str(next(numbers) - 1)] != ["0"]
