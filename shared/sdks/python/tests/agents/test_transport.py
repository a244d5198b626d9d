"""Budgets, failures and replay of plain model clients."""

import asyncio
import gzip
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from typing import Any

import anthropic
import httpx2
import openai
import pytest

import frameworks
from harness import PATIENCE_SECONDS, until
from plain_clients import APIS, KEY, USD, ask, ask_sync, connect, send
from scripted_apis import Chat
from scripted_model import Answer, Failure, Reply, output_limit
from standfast import LimitReached, TaskBlocked, UsageError, run_step, sync
from standfast.httpx import AsyncModelTransport
from standfast.httpx._records import load
from standfast.testing import run_task
from world import World

BUDGET: Any = {"limits": {"usd": 5}}
each_api = pytest.mark.parametrize("api", APIS)
each_place = pytest.mark.parametrize("in_step", [False, True])


def asking(world: World, api: str, in_step: bool = False, **fields: Any) -> Any:
    client = connect(api, world.model.url)

    async def run(prompt: str) -> Any:
        return await ask(api, client, prompt, **fields)

    retry: Any = {"backoff": "1ms"}
    return (lambda it: run_step("ask", lambda: run(it), retry=retry)) if in_step else run


def in_turn(world: World, *replies: Reply) -> str:
    remaining = list(replies)
    return world.model.script(lambda _: remaining.pop(0))


def test_a_request_outside_a_task_is_unchanged(world: World) -> None:
    prompt = world.model.script("done")
    clients = [connect("chat", world.model.url, sync=True, durable=it) for it in (False, True)]
    plain, ours = (ask_sync("chat", it, prompt, stream=True) for it in clients)
    first, second = world.model.requests[prompt]
    assert (plain, first) == (ours, second)


@each_api
@each_place
def test_a_stream_is_charged_and_emitted(world: World, api: str, in_step: bool) -> None:
    prompt = world.model.script(Answer("Wait.", [("echo", {"a": 1})], reasoning="Hm."))
    handle = world.start(asking(world, api, in_step, stream=True), prompt, lease=BUDGET)
    assert world.finish(handle) == asyncio.run(asking(world, api, stream=True)(prompt))
    assert [e["data"] for e in handle.stream() if e["type"] == "chunk"] == [
        {"type": "reasoning", "text": "Hm."},
        {"type": "text", "text": "Wait"},
        {"type": "text", "text": "."},
        {"type": "tool_call", "name": "echo"},
    ]
    assert world.spent(handle)["usd"] == USD[api]


@each_api
@each_place
def test_a_stream_that_ends_early_is_charged_and_retried(
    world: World, api: str, in_step: bool
) -> None:
    prompt = in_turn(world, Answer("half of a reply", ends_early=True), "full")
    handle = world.start(asking(world, api, in_step, stream=True), prompt, lease=BUDGET)
    assert "full" in json.dumps(world.finish(handle))
    assert world.spent(handle)["usd"] > 0.015


@each_place
@pytest.mark.parametrize(("api", "stream"), [("chat", True), ("responses", False)])
def test_a_reply_that_the_budget_cuts_is_not_returned(
    world: World, api: str, stream: bool, in_step: bool
) -> None:
    prompt = world.model.script(Answer("halffull", output_tokens=12_000))
    lease = {"limits": {"output_tokens": 10_000}}
    handle = world.start(asking(world, api, in_step, stream=stream), prompt, lease=lease)
    world.answer(handle, "limit", "grant")
    assert "full" in json.dumps(world.finish(handle))
    assert list(map(output_limit, world.model.requests[prompt])) == [10_000, None]
    assert world.spent(handle)["output_tokens"] == 22_000


@each_api
def test_a_client_does_not_wrap_limit_reached(world: World, api: str) -> None:
    async def work() -> None:
        with pytest.raises(LimitReached):
            await asking(world, api)(prompt)

    prompt = world.model.script("done")
    world.finish(world.start(lambda _: run_step("ask", work), "", lease={"limits": {"tokens": 9}}))
    assert world.model.requests[prompt] == []


@each_place
@pytest.mark.parametrize("api", ["chat", "messages"])
def test_a_rejected_request_blocks_the_task_until_a_retry(
    world: World, api: str, in_step: bool
) -> None:
    prompt = in_turn(world, Failure(401), "done")
    handle = world.start(asking(world, api, in_step), prompt, lease=BUDGET)
    with pytest.raises(TaskBlocked, match="scripted failure"):
        world.finish(handle)
    world.retry(handle)
    assert "done" in json.dumps(world.finish(handle))
    assert world.spent(handle)["usd"] == USD[api]
    assert "retry_scheduled" not in [e["type"] for e in world.client.events(handle.id)]


@each_place
def test_retry_after_delays_the_step(world: World, in_step: bool) -> None:
    client = connect("chat", world.model.url).with_options(max_retries=0 if in_step else 2)
    prompt = world.model.script(Failure(429, {"Retry-After": "50"}))

    async def work() -> Any:
        return await ask("chat", client, prompt)

    handle = world.start(lambda _: run_step("ask", work) if in_step else work(), "")
    event = next(e for e in world.client.events(handle.id) if e["type"] == "retry_scheduled")
    delay = datetime.fromisoformat(event["data"]["due"]) - datetime.fromisoformat(event["at"])
    assert delay.seconds >= 49


def test_a_rate_limit_does_not_repeat_the_effect_of_its_step(world: World) -> None:
    client = connect("chat", world.model.url).with_options(max_retries=0)
    prompt = world.model.script(Failure(429, {"Retry-After": "0"}))

    def run(_: str) -> Any:
        return run_step("pay", lambda: ask("chat", client, prompt), effect="irreversible")

    world.hold(world.start(run, ""), "uncertain_effect")
    assert len(world.model.requests[prompt]) == 1


@pytest.mark.parametrize(("api", "library"), [("chat", openai), ("messages", anthropic)])
@pytest.mark.parametrize("error", ["InternalServerError", "APITimeoutError"])
def test_a_client_adds_no_retries_and_no_key_is_stored(
    world: World, api: str, library: Any, error: str
) -> None:
    requests = []

    def fail(request: httpx2.Request) -> httpx2.Response:
        requests.append(request)
        if error == "APITimeoutError":
            raise httpx2.ReadTimeout("slow", request=request)
        return httpx2.Response(500, headers={"set-cookie": KEY}, json={"error": f"bad {KEY}"})

    step = {"retry": 1, "raise_on_failure": True}
    client = connect(api, world.model.url, transport=httpx2.MockTransport(fail), model_step=step)

    async def run(prompt: str) -> str:
        with pytest.raises(getattr(library, error)) as caught:
            await ask(api, client, prompt)
        return str(caught.value)

    handle = world.start(run, "hello")
    assert KEY not in json.dumps([world.finish(handle), world.client.journal(handle.id)])
    assert len(requests) == 1


HOUR = {"cache_creation_input_tokens": 1000, "cache_creation": {"ephemeral_1h_input_tokens": 1000}}
COMPACTION = {"type": "compaction", "input_tokens": 1000, "output_tokens": 0}
SEARCH = {"type": "web_search_call", "id": "w", "status": "completed", "action": {"type": "search"}}


@pytest.mark.parametrize("stream", [False, True])
@pytest.mark.parametrize(
    ("api", "answer", "usd"),
    [
        ("chat", Answer("a", fields={"service_tier": "priority"}), 0.000595),
        ("chat", Answer("a", usage={"prompt_tokens_details": {"cached_tokens": 999}}), 0.00035),
        ("responses", Answer("a", items=[SEARCH]), 0.01035),
        ("messages", Answer("a", usage={"iterations": [COMPACTION]}), 0.00345),
        ("messages", Answer("a", usage=HOUR), 0.00645),
        ("messages", Answer("a", usage={"server_tool_use": {"web_search_requests": 2}}), 0.02045),
    ],
)
def test_the_published_price_applies(
    world: World, api: str, answer: Answer, usd: float, stream: bool
) -> None:
    task = world.task(asking(world, api, stream=stream), lease=BUDGET)
    assert run_task(task, {"prompt": world.model.script(answer)}).cost["usd"] == usd


def test_an_abandoned_stream_costs_its_estimate(world: World) -> None:
    client, prompt, kept = connect("chat", world.model.url, sync=True), world.model.script("a"), []

    def work() -> None:
        kept.append(send("chat", client, prompt, stream=True, max_tokens=500))
        send("chat", client, prompt, stream=True, max_tokens=200).close()
        send("chat", client, prompt)

    handle = world.start(
        lambda _: run_step("ask", work), "", lease={"limits": {"output_tokens": 1e6}}
    )
    world.finish(handle)
    kept[0].close()
    assert world.spent(handle)["output_tokens"] == 710


def test_a_compressed_stream_can_be_split_anywhere(world: World) -> None:
    def reply(request: httpx2.Request) -> httpx2.Response:
        *events, _ = Chat(json.loads(request.content), Answer("é€"), "1").events()
        text = "".join(
            f": ping\r\ndata:{json.dumps(it, ensure_ascii=False)}\r\n\r\n" for it in events
        )
        content = (bytes([it]) for it in gzip.compress(text.encode(), 0))
        return httpx2.Response(200, headers={"content-encoding": "gzip"}, content=content)

    client = connect(
        "chat", world.model.url, sync=True, mounts={"all://": httpx2.MockTransport(reply)}
    )

    @world.app.task
    def main() -> str:
        events = send("chat", client, "hello", stream=True)
        return "".join(it.choices[0].delta.content or "" for it in events)

    run = run_task(main)
    assert (run.output, run.cost["usd"]) == ("é€", USD["chat"])


def test_a_synchronous_task_replays_its_requests(world: World) -> None:
    client, prompt = connect("chat", world.model.url, sync=True), world.model.script("done")

    async def on_own_loop() -> Any:
        async with connect("chat", world.model.url) as other:
            return await ask("chat", other, prompt)

    @world.app.task(lease=BUDGET)
    def main() -> Any:
        replies = [ask_sync("chat", client, prompt), asyncio.run(on_own_loop())]
        return sync.run_step("last", lambda: replies)

    world.serve(cache_size=0)
    first = world.finish(handle := main.start())
    world.rewind(handle, "last-1")
    assert (world.finish(handle), len(world.model.requests[prompt])) == (first, 2)


def test_a_replay_matches_reordered_requests_and_allows_new_instructions(world: World) -> None:
    client, styles = connect("responses", world.model.url), ["brief", "long"]
    prompt = world.model.script(lambda request: request["instructions"])

    async def run(_: str) -> Any:
        calls = (send("responses", client, prompt, instructions=it) for it in styles)
        replies = [it.output_text for it in await asyncio.gather(*calls)]
        await run_step("last", lambda: None)
        return replies

    handle = world.start(run, "")
    assert world.finish(handle) == ["brief", "long"]
    styles.reverse()
    world.rewind(handle, "last-1")
    assert world.finish(handle) == ["long", "brief"]
    styles[:] = "briefer", "longer"
    world.rewind(handle, "last-1")
    assert world.finish(handle) == ["brief", "long"]


def test_a_stored_stream_is_small_and_readable_and_an_edit_is_noticed(world: World) -> None:
    text = "word" * 200
    world.finish(
        handle := world.start(asking(world, "chat", stream=True), world.model.script(text))
    )
    stored = world.client.step(handle.id, "model-1")["output"]
    assert len(json.dumps(stored)) < 3000
    assert stored["response"]["content"].pop() == {"type": "text", "text": text}
    with pytest.raises(UsageError, match="cannot be edited"):
        load(stored)


def test_a_cancellation_interrupts_a_request(world: World) -> None:
    is_over = threading.Event()
    prompt = world.model.script(lambda _: str(is_over.wait(2 * PATIENCE_SECONDS)))
    handle = world.start(asking(world, "messages"), prompt, lease=BUDGET)
    until("the request", lambda: world.model.requests[prompt])
    handle.cancel()
    until("the charge", lambda: world.spent(handle).get("usd", 0) > 0.015)
    is_over.set()
    assert len(world.model.requests[prompt]) == 1


def test_threads_are_metered_in_a_step_and_refused_in_a_task(world: World) -> None:
    client, prompt = connect("messages", world.model.url, sync=True), world.model.script("done")

    def work() -> None:
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda it: send("messages", client, it), [prompt] * 2))

    task = world.app.task(work)
    world.finish(handle := world.start(lambda _: run_step("ask", work), "", lease=BUDGET))
    assert world.spent(handle)["usd"] == 2 * USD["messages"]
    with pytest.raises(TaskBlocked, match=r"sync\.parallel"):
        world.finish(task.start())
    assert len(world.model.requests[prompt]) == 2


def test_requests_that_cannot_be_covered_stop_the_task(world: World) -> None:
    client, blocking = (
        connect("chat", world.model.url),
        connect("messages", world.model.url, sync=True),
    )
    cases = {
        "generations cannot be metered": lambda it: client.images.generate(prompt=it),
        "`background`": asking(world, "responses", in_step=True, background=True),
        "no known price": asking(world, "messages", model="unlisted"),
        "use the async client": lambda it: send("messages", blocking, it),
    }
    tasks = {message: world.task(run, lease=BUDGET) for message, run in cases.items()}
    world.serve()
    for message, task in tasks.items():
        with pytest.raises(TaskBlocked, match=message):
            world.finish(task.start("hello"))


@pytest.mark.parametrize("stream", [False, True])
def test_nothing_is_counted_twice_under_an_adapter(
    world: World, agent: Any, monkeypatch: pytest.MonkeyPatch, stream: bool
) -> None:
    monkeypatch.setattr(frameworks, "client", lambda url: connect("chat", url))
    handle = world.start(agent(stream=stream), world.model.script("done"), lease=BUDGET)
    assert (world.finish(handle), world.spent(handle)["usd"]) == ("done", 0.02)
    chunks = [e["data"] for e in handle.stream() if e["type"] == "chunk"]
    assert chunks.count({"type": "text", "text": "done"}) == stream


@pytest.mark.parametrize("status", [200, 400])
def test_all_headers_but_credentials_are_stored(world: World, status: int) -> None:
    kept = {"x-gateway-cost": "0.1", "idempotency-key": "k", "x-ratelimit-limit-tokens": "9"}
    secret = {"set-cookie": "a", "x-auth-token": "b", "x-echo": KEY, "x-via": "Bearer 12345678"}
    headers = kept | secret | {"x-long": "x" * 20_000}
    transport = httpx2.MockTransport(lambda _: httpx2.Response(status, headers=headers, json={}))

    async def run(_: str) -> Any:
        async with httpx2.AsyncClient(transport=AsyncModelTransport(transport)) as client:
            url = f"{world.model.url}/models"
            return dict((await client.get(url, headers={"x-api-key": KEY})).headers)

    seen = run_task(world.task(run), {"prompt": ""}).output
    assert seen.items() >= kept.items()
    assert seen.keys().isdisjoint(secret)
    assert ("x-long" in seen) == (status == 200)
