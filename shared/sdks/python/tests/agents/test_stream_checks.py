"""A guardrail reads a model's stream, and stops it."""

import asyncio
import contextlib
import itertools
import threading
from collections.abc import AsyncIterator, Callable
from types import SimpleNamespace
from typing import Any

import agents
import openai
import pydantic_ai
import pytest
from langchain_core.output_parsers import StrOutputParser
from langchain_core.tools import tool
from langchain_openai import ChatOpenAI
from langgraph.config import get_stream_writer

from frameworks import MODEL, openai_model, pydantic_model
from scripted_model import Answer
from standfast import App, run_step, sleep, sync, wait_for_signal
from standfast._functions import streams
from standfast.httpx import async_model_client
from standfast.langchain import create_agent
from standfast.langgraph import START, MessagesState, StateGraph, durable
from standfast.testing import crash_test, replay, run_task
from world import World

WORDS = 200
CHECKED = 30
"""The event at which a reader starts its check."""


def chat_model(url: str) -> Any:
    return ChatOpenAI(model=MODEL, base_url=url, api_key=lambda: "none", stream_usage=True)


def from_openai_agents(url: str, prompt: str) -> AsyncIterator[Any]:
    agent = agents.Agent(name="writer", model=openai_model(url))
    return agents.Runner.run_streamed(agent, prompt).stream_events()


async def from_pydantic_ai(url: str, prompt: str, *, debounce: Any = None) -> AsyncIterator[Any]:
    async with pydantic_ai.Agent(pydantic_model(url)).run_stream(prompt) as result:
        async for delta in result.stream_text(delta=True, debounce_by=debounce):
            yield delta


def from_langchain(url: str, prompt: str) -> AsyncIterator[Any]:
    return create_agent(chat_model(url)).astream({"messages": prompt}, stream_mode="messages")


def from_chain(url: str, prompt: str) -> Any:
    return (durable(chat_model(url)) | StrOutputParser()).astream(prompt)


def graph_of(node: Any) -> Any:
    return StateGraph(MessagesState).add_node("work", node).add_edge(START, "work").compile()


def from_graph(url: str, prompt: str) -> Any:
    async def write(state: MessagesState) -> Any:
        await durable(chat_model(url)).ainvoke(prompt)
        return {"messages": await durable(chat_model(url)).ainvoke(prompt)}

    return graph_of(write).astream({"messages": []}, stream_mode="messages")


async def from_client(url: str, prompt: str) -> AsyncIterator[Any]:
    client = openai.AsyncOpenAI(base_url=url, api_key="none", http_client=async_model_client())
    messages: Any = [{"role": "user", "content": prompt}]
    async with await client.chat.completions.create(
        model=MODEL, messages=messages, stream=True
    ) as chunks:
        async for chunk in chunks:
            yield chunk


STREAMS = [from_openai_agents, from_pydantic_ai, from_langchain, from_chain, from_client]


@pytest.fixture
def story(world: World) -> tuple[str, str]:
    return world.model.url, world.model.script("word " * WORDS)


async def read(stream: Any, check: Callable[[], Any], mode: str = "flag") -> int:
    """Returns the number of events that the reader has seen."""
    count, task, flag = 0, None, asyncio.Event()

    async def guard() -> None:
        await check()
        flag.set()

    async with contextlib.aclosing(stream) as events:
        async for _ in events:
            if (count := count + 1) == CHECKED:
                task = asyncio.create_task(guard())
                if mode == "awaited":
                    await task
            if (task and task.done()) if mode == "polled" else flag.is_set():
                break
    return count


async def two_steps() -> None:
    await run_step("classify", int)
    await run_step("judge", int)


def task_of(body: Callable[[], Any], app: App | None = None) -> Any:
    async def main() -> Any:
        return await body()

    return (app or App()).task(main)


@pytest.mark.parametrize("stream", STREAMS)
@pytest.mark.parametrize("mode", ["flag", "polled", "awaited"])
def test_a_check_stops_the_stream_also_after_a_crash(story: Any, stream: Any, mode: str) -> None:
    task = task_of(lambda: read(stream(*story), two_steps, mode))
    assert crash_test(task).output == CHECKED + (mode != "awaited")


@pytest.mark.parametrize("stream", STREAMS)
def test_a_check_in_a_step_stops_the_stream(story: Any, stream: Any) -> None:
    app = App()

    @app.step
    async def reader() -> int:
        return await read(stream(*story), lambda: asyncio.sleep(0), "awaited")

    assert run_task(task_of(reader, app)).output == CHECKED


@pytest.mark.parametrize("stream", [*STREAMS, from_graph])
def test_a_model_checks_a_child_task_s_stream(world: World, story: Any, stream: Any) -> None:
    app, verdict = App(), world.model.script("It is harmful")

    async def ask() -> None:
        async for _ in stream(world.model.url, verdict):
            pass

    @app.task
    async def child() -> int:
        count = await read(stream(*story), ask)
        await sleep(60)
        return count

    assert crash_test(task_of(child, app)).output == CHECKED + 1


@pytest.mark.parametrize("stream", [*STREAMS, from_graph])
def test_a_stream_continues_after_a_check_that_passes(story: Any, stream: Any) -> None:
    async def main() -> int:
        count, check, passed_at = 0, None, 0
        async for _ in stream(*story):
            if (count := count + 1) == CHECKED:
                check = asyncio.create_task(two_steps())
            passed_at = passed_at or (count if check and check.done() else 0)
        await sleep(60)
        assert count >= WORDS
        return passed_at

    assert crash_test(task_of(main)).output == CHECKED + 1


@pytest.mark.parametrize("framework", ["openai", "langchain"])
def test_a_check_keeps_the_reply_s_tools_from_running(world: World, framework: str) -> None:
    url, paid = world.model.url, threading.Event()
    prompt = world.model.script(Answer("word " * CHECKED, calls=[("pay", {})]), "Paid.")

    def pay() -> None:
        """Pays."""
        paid.set()

    async def check() -> None:
        for _ in range(20):
            await two_steps()

    async def main() -> int:
        if framework == "langchain":
            graph = create_agent(chat_model(url), tools=[pay])
            return await read(graph.astream({"messages": prompt}, stream_mode="messages"), check)
        agent = agents.Agent("payer", model=openai_model(url), tools=[agents.function_tool(pay)])
        run = agents.Runner.run_streamed(agent, prompt)
        # Closing the run's own iterator would wait for the run.
        count = await read((event async for event in run.stream_events()), check)
        run.cancel()
        return count

    assert (run_task(task_of(main)).output, paid.is_set()) == (CHECKED + 1, False)


@pytest.mark.parametrize("is_sync", [False, True])
def test_a_node_does_not_run_ahead_of_its_reader_s_check(story: Any, is_sync: bool) -> None:
    model, sent = durable(chat_model(story[0])), []

    def write(state: MessagesState) -> None:
        sent.append(model.invoke(story[1]))

    async def write_async(state: MessagesState) -> None:
        sent.append(await model.ainvoke(story[1]))

    async def main() -> bool:
        was_sent = []
        sent.clear()

        async def check() -> None:
            await two_steps()
            was_sent.append(await run_step("look", lambda: bool(sent)))

        graph = graph_of(write if is_sync else write_async)
        await read(graph.astream({"messages": []}, stream_mode="messages"), check)
        return was_sent[0]

    assert crash_test(task_of(main)).output is False
    assert not sent


def test_a_synchronous_reader_s_step_can_precede_its_node_s_result() -> None:
    app, checked = App(), threading.Event()

    def write(state: MessagesState) -> None:
        get_stream_writer()("draft")
        checked.wait()

    graph = graph_of(write)

    @app.task
    def main() -> list[str]:
        verdicts = []
        for chunk in graph.stream({"messages": []}, stream_mode="custom"):
            verdicts.append(sync.run_step("judge", chunk.upper))
            checked.set()
        return verdicts

    run = run_task(main)
    assert run.output == ["DRAFT"]
    replay(main, run.journal)


def test_a_check_stops_a_stream_in_a_node(world: World, story: Any) -> None:
    judge, verdict = durable(chat_model(world.model.url)), world.model.script("harmful")

    async def write(state: MessagesState) -> Any:
        return {"messages": str(await read(from_chain(*story), lambda: judge.ainvoke(verdict)))}

    async def main() -> int:
        return int((await graph_of(write).ainvoke({"messages": []}))["messages"][-1].text)

    assert crash_test(task_of(main)).output == CHECKED + 1


def test_debouncing_follows_the_provider_s_timing(story: Any, monkeypatch: Any) -> None:
    clock = SimpleNamespace(monotonic=itertools.count(0, 0.025).__next__)
    monkeypatch.setattr("standfast.pydantic_ai._streams.time", clock)

    async def main() -> Any:
        groups = [it async for it in from_pydantic_ai(*story, debounce=0.1)]
        assert "".join(groups) == "word " * WORDS
        return [len(groups[1]), await read(from_pydantic_ai(*story, debounce=0.1), two_steps)]

    assert crash_test(task_of(main)).output == [16, CHECKED + 1]  # Four deltas of four letters.


def test_a_stream_waits_for_a_checker_that_it_wakes_but_not_for_other_branches(story: Any) -> None:
    async def main() -> Any:
        asked, answered, polls = asyncio.Event(), asyncio.Event(), 0

        async def checker() -> None:
            await asked.wait()
            await two_steps()
            answered.set()

        async def check() -> None:
            asked.set()
            await answered.wait()

        both = asyncio.gather(read(from_client(*story), check), checker())
        while not both.done():
            await run_step("poll", int)
            polls += answered.is_set()
        return both.result()[0], polls

    count, polls = run_task(task_of(main)).output
    assert count == CHECKED + 1 and polls <= 1


def test_continuous_checks_do_not_cost_one_call_per_delta(story: Any) -> None:
    async def main() -> int:
        check, checks = None, 0
        async for _ in from_client(*story):
            if not check or check.done():
                check, checks = asyncio.ensure_future(run_step("check", int)), checks + 1
        return checks

    assert streams.STREAK_MAX < run_task(task_of(main)).output < WORDS / 4


def test_tools_that_a_reader_starts_stay_parallel(world: World, caplog: Any) -> None:
    prompt = world.model.script([("first", {}), ("second", {})])

    async def main() -> list[bool]:
        tools = []
        async for chunk in from_client(world.model.url, prompt):
            for call in chunk.choices[0].delta.tool_calls or ():
                if call.id:
                    tools.append(asyncio.ensure_future(run_step("tool", int)))
        ended = [it.done() for it in tools]
        await asyncio.gather(*tools)
        return ended

    assert run_task(task_of(main)).output == [False, False]
    assert "stream did not wait" not in caplog.text


def test_a_reader_can_feed_a_running_step(story: Any) -> None:
    async def main() -> Any:
        words, speaking = asyncio.Queue[bool](), None

        async def speak() -> str:
            while await words.get():
                pass
            return "spoken"

        async for _ in from_client(*story):
            speaking = speaking or asyncio.ensure_future(run_step("speak", speak))
            words.put_nowait(True)
        words.put_nowait(False)
        return speaking and await speaking

    assert crash_test(task_of(main)).output == "spoken"


def test_a_node_reports_a_check_that_it_leaves_behind(story: Any, caplog: Any) -> None:
    async def write(state: MessagesState) -> None:
        began, checks = asyncio.Event(), []

        @tool
        async def judge() -> None:
            """Outlasts the node."""
            began.set()
            await asyncio.Event().wait()

        checks.append(asyncio.create_task(durable(judge, interruptible=True).ainvoke({})))
        async for _ in from_chain(*story):
            await began.wait()

    run_task(task_of(lambda: graph_of(write).ainvoke({"messages": []})))
    assert "a call that work-1 left behind" in caplog.text


def test_a_check_in_a_thread_stops_the_stream(story: Any) -> None:
    task = task_of(lambda: read(from_client(*story), lambda: asyncio.to_thread(int)))
    assert crash_test(task).output == CHECKED + 1


@pytest.mark.parametrize("kind", ["sleep", "durable sleep", "signal", "loop", "thread"])
def test_a_stream_reports_work_that_it_cannot_wait_for(
    story: Any, kind: str, caplog: Any, monkeypatch: Any
) -> None:
    monkeypatch.setattr(streams, "UNRECORDED_SECONDS", 0.01)
    ended = threading.Event()

    async def check() -> None:
        if kind == "thread":
            await asyncio.to_thread(ended.wait)
        if kind == "signal":
            await wait_for_signal("verdict")
        while kind == "loop":
            await run_step("poll", int)
        await (asyncio.sleep(60) if kind == "sleep" else sleep(60))

    async def main() -> int:
        count = await read(from_client(*story), check)
        ended.set()
        return count

    assert run_task(task_of(main)).output >= WORDS
    assert caplog.text.count("stream did not wait for") == 1


def test_a_task_fails_if_it_drops_a_check_in_a_child_task(story: Any) -> None:
    app = App()

    @app.task
    async def judge() -> None: ...

    with pytest.raises(Exception, match="judge-1 was never awaited"):
        run_task(task_of(lambda: read(from_client(*story), judge), app))


@pytest.mark.parametrize("stream", [from_openai_agents, from_pydantic_ai, from_client])
def test_a_journal_of_version_2_is_not_paced(story: Any, stream: Any, monkeypatch: Any) -> None:
    for module in ("_functions.execution", "_functions.driver"):
        monkeypatch.setattr(f"standfast.{module}.RUNTIME", 2)
    task = task_of(lambda: read(stream(*story), lambda: run_step("judge", int)))
    assert crash_test(task).output >= WORDS


def test_a_response_has_no_metadata_of_the_durable_run(world: World) -> None:
    async def main() -> Any:
        agent = pydantic_ai.Agent(pydantic_model(world.model.url))
        return (await agent.run(world.model.script("hello"))).response.metadata

    assert run_task(App().task(main), {}).output == asyncio.run(main())
