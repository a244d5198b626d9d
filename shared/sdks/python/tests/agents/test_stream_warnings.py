"""A stream reports the background work that it overtakes, and no other."""

import asyncio
import contextlib
import logging
import queue
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import openai
import pytest
from langchain_core.tools import tool
from test_stream_checks import (
    CHECKED,
    STREAMS,
    WORDS,
    chat_model,
    from_chain,
    from_client,
    graph_of,
    read,
    task_of,
    two_steps,
)

from frameworks import MODEL
from scripted_model import ScriptedModel
from standfast import App, run_step, sleep, wait_for_signal
from standfast.httpx import model_client
from standfast.langchain import create_agent
from standfast.langgraph import durable
from standfast.testing import crash_test, run_task

WARNING = "stream did not wait for"


@pytest.fixture(scope="module")
def model() -> Iterator[ScriptedModel]:
    with ScriptedModel() as model:
        yield model
        model.shutdown()


@pytest.fixture
def story(model: ScriptedModel) -> tuple[str, str]:
    return model.url, model.script("word " * WORDS)


def node_of(body: Callable[[], Any]) -> Any:
    async def work(state: Any) -> Any:
        return {"messages": str(await body())}

    async def main() -> Any:
        return (await graph_of(work).ainvoke({"messages": []}))["messages"][-1].text

    return task_of(main)


async def feed(stream: Any, check: Callable[[], Any], timeout: float | None = None) -> int:
    """Reads a stream beside a checker that was started before it."""
    count, counts, flag = 0, asyncio.Queue[int](), asyncio.Event()

    async def checker() -> None:
        while await asyncio.wait_for(counts.get(), timeout) < CHECKED:
            pass
        await check()
        flag.set()

    task = asyncio.create_task(checker())
    async with contextlib.aclosing(stream) as events:
        async for _ in events:
            counts.put_nowait(count := count + 1)
            if flag.is_set():
                break
    task.cancel()
    return count


@pytest.mark.parametrize("stream", STREAMS)
@pytest.mark.parametrize("kind", ["signal", "sleep", "steps"])
def test_an_earlier_checker(story: Any, stream: Any, kind: str, caplog: Any) -> None:
    checks: Any = {"signal": lambda: wait_for_signal("verdict"), "sleep": lambda: asyncio.sleep(60)}
    count = run_task(task_of(lambda: feed(stream(*story), checks.get(kind, two_steps)))).output
    assert caplog.text.count(WARNING) == (count >= WORDS) == (kind != "steps")


@pytest.mark.parametrize("timeout", [None, 600])
def test_an_earlier_checker_in_a_node(story: Any, timeout: Any, caplog: Any) -> None:
    def checked(seconds: int) -> Any:
        return node_of(lambda: feed(from_chain(*story), lambda: asyncio.sleep(seconds), timeout))

    assert crash_test(checked(0)).output == str(CHECKED + 1)
    assert WARNING not in caplog.text
    run_task(checked(600))
    assert caplog.text.count(WARNING) == 1


@pytest.mark.parametrize("place", [task_of, node_of])
@pytest.mark.parametrize("kind", ["poll", "timer", "future", "heartbeat", "unrelated"])
def test_a_checker_without_a_queue(story: Any, place: Any, kind: str, caplog: Any) -> None:
    async def main() -> None:
        count, due = 0, asyncio.Future[None]()

        async def poll() -> None:
            while count < CHECKED:
                await (sleep if (kind, place) == ("timer", task_of) else asyncio.sleep)(600)

        async def wait() -> None:
            await due
            await asyncio.sleep(600)

        async def heartbeat() -> None:
            await asyncio.sleep(600)

        checkers = {"poll": poll, "timer": poll, "heartbeat": heartbeat}
        task = asyncio.create_task(checkers.get(kind, wait)())
        async for _ in from_chain(*story):
            if (count := count + 1) == CHECKED and kind == "future":
                due.set_result(None)
        task.cancel()

    run_task(place(main))
    assert caplog.text.count(WARNING) == (kind in ("poll", "timer", "future"))


@pytest.mark.parametrize("place", [task_of, node_of])
@pytest.mark.parametrize("is_outside", [False, True])
@pytest.mark.parametrize("kind", ["poll", "future", "simple", "unrelated"])
def test_a_thread_with_any_wait(
    story: Any, place: Any, is_outside: bool, kind: str, caplog: Any
) -> None:
    deltas, simple, due = list[Any](), queue.SimpleQueue[None](), Future[None]()
    running, ended = threading.Lock(), threading.Event()

    def poll() -> None:
        while not ended.wait(600):
            deltas.clear()

    def check() -> None:
        due.result() if kind == "future" else simple.get()
        with running:
            pass

    thread = threading.Thread(target=poll if kind == "poll" else check, daemon=True)

    async def main() -> None:
        if not thread.ident:
            thread.start()
        async for delta in from_chain(*story):
            deltas.append(delta)
            if len(deltas) == CHECKED and kind != "unrelated":
                due.set_result(None) if kind == "future" else simple.put(None)

    with running:
        if is_outside:
            thread.start()
        run_task(place(main))
    ended.set()
    simple.put(None)
    thread.join()
    assert caplog.text.count(WARNING) == (kind != "unrelated")


def test_a_check_after_the_first_tool_call(model: ScriptedModel, caplog: Any) -> None:
    prompt = model.script([("first", {"text": "word " * WORDS}), ("second", {})])
    run_task(task_of(lambda: read(from_client(model.url, prompt), two_steps)))
    assert caplog.text.count(WARNING) == 1


@contextlib.contextmanager
def threaded(kind: str) -> Iterator[Callable[[], Any]]:
    """Yields a function for each delta. The check outlasts the stream."""
    deltas, running = queue.Queue[None](), threading.Lock()

    def check() -> None:
        if kind in ("fed", "unrelated"):
            deltas.get()
        with running:
            pass

    thread = threading.Thread(target=check)
    if kind in ("fed", "unrelated"):
        thread.start()
    with ThreadPoolExecutor(1) as pool, running:
        actions: dict[str, Callable[[], Any]] = {
            "fed": lambda: deltas.put(None),
            "started": lambda: None if thread.ident else thread.start(),
            "pool": lambda: pool.submit(check),
            "joined": lambda: pool.submit(int).result(),
        }
        try:
            yield actions.get(kind, int)
        finally:
            deltas.put(None)


def blocking_stream(source: str, url: str, prompt: str) -> Any:
    if source == "client":
        client = openai.OpenAI(base_url=url, api_key="none", http_client=model_client())
        messages: Any = [{"role": "user", "content": prompt}]
        return client.chat.completions.create(model=MODEL, messages=messages, stream=True)
    if source == "agent":
        return create_agent(chat_model(url)).stream({"messages": prompt}, stream_mode="messages")
    return durable(chat_model(url)).stream(prompt)


@pytest.mark.parametrize("place", ["client", "agent", "node", "async node", "async task"])
@pytest.mark.parametrize("kind", ["fed", "started", "pool", "joined", "unrelated"])
def test_a_checker_in_a_thread(story: Any, place: str, kind: str, caplog: Any) -> None:
    def reader(state: Any = None) -> None:
        with threaded(kind) as notify:
            for _ in blocking_stream(place, *story):
                notify()

    async def async_reader() -> None:
        with threaded(kind) as notify:
            async for _ in from_chain(*story):
                notify()

    tasks = {
        "node": task_of(lambda: graph_of(reader).ainvoke({"messages": []})),
        "async node": node_of(async_reader),
        "async task": task_of(async_reader),
    }
    run_task(tasks.get(place) or App().task(reader))
    assert caplog.text.count(WARNING) == (kind not in ("joined", "unrelated"))


@pytest.mark.parametrize(
    ("place", "stream"), [(node_of, from_chain), *((task_of, it) for it in STREAMS)]
)
def test_ordinary_background_work_is_not_reported(
    story: Any, place: Any, stream: Any, caplog: Any
) -> None:
    async def main() -> None:
        deltas = asyncio.Queue[Any]()

        async def display() -> None:
            while True:
                await deltas.get()

        async def reader() -> None:
            async for delta in stream(*story):
                deltas.put_nowait(delta)

        others = [asyncio.create_task(display()), asyncio.create_task(asyncio.sleep(600))]
        await asyncio.gather(reader(), reader())
        for task in others:
            task.cancel()

    run_task(place(main))
    assert WARNING not in caplog.text


@pytest.mark.parametrize("place", [task_of, node_of])
def test_a_step_that_waits_for_its_stream(story: Any, place: Any, monkeypatch: Any) -> None:
    reported = [threading.Event()]  # The list hides it from the search for channels.

    def notice(record: logging.LogRecord) -> bool:
        if "stream is still waiting for" in record.getMessage():
            reported[0].set()
        return True

    def speak() -> None:
        """Outlasts the stream's patience."""
        assert reported[0].wait(60)

    def check() -> Any:
        return run_step("speak", speak) if place is task_of else durable(tool(speak)).ainvoke({})

    monkeypatch.setattr(logging.getLogger("standfast"), "filters", [notice])
    for module in ("_functions.streams", "langgraph._pacing"):
        monkeypatch.setattr(f"standfast.{module}.STALL_SECONDS", 0.01)
    assert int(run_task(place(lambda: read(from_chain(*story), check))).output) == CHECKED + 1


@pytest.mark.parametrize("kind", [queue.Queue, asyncio.Queue])
def test_a_checker_behind_a_queue_of_the_worker(story: Any, kind: Any, caplog: Any) -> None:
    unchecked = kind()

    async def reader() -> None:
        async for delta in from_chain(*story):
            unchecked.put_nowait(delta)

    run_task(App().task(reader))
    assert "the reader of a queue outside the task" in caplog.text
