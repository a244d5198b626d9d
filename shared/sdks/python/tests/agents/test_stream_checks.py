"""A guardrail that reads a model's stream is awaited, runs in a step, or is refused."""

import asyncio
import contextlib
import threading
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import agents
import openai
import pydantic_ai
import pytest
from langchain_core.output_parsers import StrOutputParser
from langchain_openai import ChatOpenAI
from langgraph.config import get_stream_writer

from frameworks import MODEL, openai_model, pydantic_model
from scripted_model import Answer
from standfast import App, UsageError, run_step, sleep, sync
from standfast.httpx import async_model_client
from standfast.langchain import create_agent
from standfast.langgraph import START, MessagesState, StateGraph, durable
from standfast.testing import crash_test, replay, run_task
from world import World

WORDS = 50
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
def test_an_awaited_check_stops_the_stream_also_after_a_crash(story: Any, stream: Any) -> None:
    task = task_of(lambda: read(stream(*story), two_steps, "awaited"))
    assert crash_test(task).output == CHECKED


def debounced(url: str, prompt: str) -> Any:
    return from_pydantic_ai(url, prompt, debounce=0.1)


def refused_before_sending(read_reply: Callable[[], Any]) -> None:
    sent = threading.Event()

    async def main() -> None:
        await read_reply()
        await run_step("send", sent.set)

    with pytest.raises(UsageError, match="await the check before you use the reply"):
        run_task(task_of(main))
    assert not sent.is_set()


@pytest.mark.parametrize("stream", STREAMS)
@pytest.mark.parametrize("mode", ["flag", "polled"])
def test_a_check_in_the_background_is_refused(story: Any, stream: Any, mode: str) -> None:
    refused_before_sending(lambda: read(stream(*story), lambda: sleep(60), mode))


@pytest.mark.parametrize("kind", ["steps", "sleep", "thread", "child"])
def test_any_work_counts_as_a_check(story: Any, kind: str) -> None:
    ended, pool = threading.Event(), ThreadPoolExecutor()
    checks: dict[str, Any] = {
        "steps": two_steps,
        "sleep": lambda: asyncio.sleep(60),
        "thread": lambda: asyncio.get_running_loop().run_in_executor(pool, ended.wait),
        "child": App().task(name="judge")(two_steps),
    }
    try:
        refused_before_sending(lambda: read(from_client(*story), checks[kind]))
    finally:
        ended.set()
        pool.shutdown()


@pytest.mark.parametrize("stream", [debounced, from_client])
def test_an_earlier_checker_cannot_be_cancelled_after_the_stream(story: Any, stream: Any) -> None:
    async def read_reply() -> None:
        deltas = asyncio.Queue[Any]()

        async def checker() -> None:
            while await deltas.get():
                await two_steps()

        checking = asyncio.create_task(checker())
        async for delta in stream(*story):
            deltas.put_nowait(delta)
        checking.cancel()

    refused_before_sending(read_reply)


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
        count = await read(stream(*story), ask, "awaited")
        await sleep(60)
        return count

    assert crash_test(task_of(child, app)).output == CHECKED


@pytest.mark.parametrize("stream", [from_pydantic_ai, from_client, from_graph])
def test_a_check_can_be_awaited_after_the_stream(story: Any, stream: Any) -> None:
    async def main() -> bool:
        count, check = 0, None
        async for _ in stream(*story):
            if (count := count + 1) == CHECKED:
                check = asyncio.create_task(two_steps())
        assert check
        await check
        await sleep(60)
        return count >= WORDS

    assert crash_test(task_of(main)).output


def test_a_check_in_the_background_is_refused_before_the_reply_s_tools(world: World) -> None:
    paid = threading.Event()
    prompt = world.model.script(Answer("word " * CHECKED, calls=[("pay", {})]), "Paid.")
    tools: Any = [agents.function_tool(lambda: paid.set(), name_override="pay")]
    agent = agents.Agent("payer", model=openai_model(world.model.url), tools=tools)
    refused_before_sending(
        lambda: read(agents.Runner.run_streamed(agent, prompt).stream_events(), two_steps)
    )
    assert not paid.is_set()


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


@pytest.mark.parametrize("mode", ["awaited", "flag"])
def test_a_check_in_a_node_is_awaited_or_refused(world: World, story: Any, mode: str) -> None:
    judge, verdict = durable(chat_model(world.model.url)), world.model.script("harmful")

    async def write(state: MessagesState) -> Any:
        chunks = durable(chat_model(story[0])).astream(story[1])
        count = await read(chunks, lambda: judge.ainvoke(verdict), mode)
        return {"messages": str(count)}

    async def main() -> int:
        return int((await graph_of(write).ainvoke({"messages": []}))["messages"][-1].text)

    if mode == "awaited":
        assert crash_test(task_of(main)).output == CHECKED
    else:
        refused_before_sending(main)


def test_a_debounced_stream_is_one_group_in_every_replay(story: Any) -> None:
    async def main() -> Any:
        return [await run_step("show", it.strip) async for it in debounced(*story)]

    assert crash_test(task_of(main)).output == [("word " * WORDS).strip()]


def test_other_branches_do_not_count_as_checks(story: Any) -> None:
    async def main() -> Any:
        async def reader() -> None:
            async for _ in from_client(*story):
                pass
            await two_steps()

        await asyncio.gather(reader(), asyncio.ensure_future(slow()))

    async def slow() -> None:
        await sleep(60)

    run_task(task_of(main))


def test_tools_that_a_reader_starts_stay_parallel(world: World) -> None:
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


def test_a_response_has_no_metadata_of_the_durable_run(world: World) -> None:
    async def main() -> Any:
        agent = pydantic_ai.Agent(pydantic_model(world.model.url))
        return (await agent.run(world.model.script("hello"))).response.metadata

    assert run_task(App().task(main), {}).output == asyncio.run(main())
