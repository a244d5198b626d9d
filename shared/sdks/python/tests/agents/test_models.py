"""Usage, budgets, retries and streaming of model calls, with each framework."""

import asyncio
import itertools
import json
import os
import threading
from datetime import datetime
from typing import Any

import pytest

from frameworks import MODEL
from harness import PATIENCE_SECONDS
from scripted_model import Answer, Failure, Reply, output_limit, results
from standfast import TaskBlocked, run_step
from standfast.usage import set_price
from world import World

BUDGET = {"limits": {"usd": 5}}
ECHO = [("echo", {"text": "hi"})]


async def echo(text: str) -> str:
    return text


def test_an_agent_stops_at_its_budget_and_continues_after_a_grant(world: World, agent: Any) -> None:
    prompt = world.model.script(*[ECHO] * 12, "done")
    handle = world.start(agent(echo), prompt, lease={"limits": {"usd": 0.25}})
    world.hold(handle, "limit")
    calls = len(world.model.requests[prompt])
    assert 5 < calls < 13
    assert world.spent(handle)["usd"] == pytest.approx(calls * 0.02)
    world.answer(handle, "limit", "grant")
    assert world.finish(handle) == "done"
    assert world.spent(handle)["usd"] == 0.26


def test_parallel_runs_stay_parallel_under_a_budget(world: World, agent: Any) -> None:
    together = threading.Barrier(3, timeout=PATIENCE_SECONDS)

    def first(request: Any) -> Reply:
        together.wait()
        return [("echo", {"text": request["messages"][-1]["content"]})]

    prompts, run = [world.model.script(first, results) for _ in range(3)], agent(echo)
    handle = world.start(lambda _: asyncio.gather(*map(run, prompts)), "", lease=BUDGET)
    assert world.finish(handle) == prompts
    world.rewind(handle, "model-2")
    assert world.finish(handle) == prompts


def test_parallel_runs_wait_for_a_tight_budget(world: World, agent: Any) -> None:
    prompts, run = [world.model.script("done") for _ in range(6)], agent(model_step={"retry": 1})
    lease = {"limits": {"usd": 0.3}}
    handle = world.start(lambda _: asyncio.gather(*map(run, prompts)), "", lease=lease)
    assert world.finish(handle) == ["done"] * 6


def test_an_unknown_price_fails_only_under_a_dollar_limit(world: World, agent: Any) -> None:
    name = f"unlisted-{world.queue}"
    run, prompt = agent(model=name), world.model.script("done")
    handle = world.start(run, prompt, lease=BUDGET)
    with pytest.raises(TaskBlocked, match=f"`{name}` has no known price.*set_price"):
        handle.result(PATIENCE_SECONDS)
    assert world.model.requests[prompt] == []

    unlimited = world.start(run, prompt)
    world.finish(unlimited)
    events = world.client.events(unlimited.id)
    [meters] = [e["data"]["meters"] for e in events if "tokens" in e["data"].get("meters", ())]
    counts = {meter: millionths / 1_000_000 for meter, millionths in meters.items()}
    assert counts == {"tokens": 110, "input_tokens": 100, "output_tokens": 10}

    set_price(name, input=1, output=2)
    world.retry(handle)
    assert world.finish(handle) == "done"
    assert world.spent(handle)["usd"] == 0.00012


def test_a_listed_price_applies_and_an_ample_budget_adds_no_limit(world: World, agent: Any) -> None:
    prompt = world.model.script("done")
    handle = world.start(agent(model="gpt-4o", settings={}), prompt, lease=BUDGET)
    world.finish(handle)
    [request] = world.model.requests[prompt]
    assert output_limit(request) is None
    assert world.spent(handle)["usd"] == 0.00035


@pytest.mark.parametrize("stream", [False, True])
@pytest.mark.parametrize("responses_api", [False, True])
def test_a_reply_that_the_budget_cuts_is_requested_again_after_a_grant(
    world: World, agent: Any, stream: bool, responses_api: bool
) -> None:
    prompt = world.model.script(Answer("the whole reply", output_tokens=120_000))
    run = agent(model="gpt-5.2", settings={}, stream=stream, responses_api=responses_api)
    handle = world.start(run, prompt, lease={"limits": {"output_tokens": 100_000}})
    world.answer(handle, "limit", "grant")
    assert world.finish(handle) == "the whole reply"
    first, second = world.model.requests[prompt]
    name = "max_output_tokens" if responses_api else "max_completion_tokens"
    assert first == second | {name: 100_000}
    assert output_limit(second) is None
    assert world.spent(handle)["output_tokens"] == 220_000


def test_a_response_without_usage_costs_its_estimate(world: World, agent: Any) -> None:
    lease = {"limits": {"tokens": 10_000}}
    handle = world.start(agent(model="no-usage"), world.model.script("done"), lease=lease)
    world.finish(handle)
    assert world.spent(handle)["tokens"] > 1000


def test_an_agent_inside_a_step_is_metered(world: World, agent: Any) -> None:
    run, prompt = agent(echo), world.model.script(ECHO, results)
    handle = world.start(lambda text: run_step("whole", lambda: run(text)), prompt, lease=BUDGET)
    assert world.finish(handle) == "hi"
    assert (list(world.steps(handle)), world.spent(handle)["usd"]) == (["whole-1"], 0.04)


@pytest.mark.parametrize("stream", [False, True])
def test_only_standfast_retries_and_honours_retry_after(
    world: World, agent: Any, stream: bool
) -> None:
    replies = [Failure(500), Failure(429, {"Retry-After": "50"})]
    handle = world.start(agent(stream=stream), world.model.script(lambda _: replies.pop(0)))
    events = (e for e in world.client.events(handle.id) if e["type"] == "retry_scheduled")
    [second] = itertools.islice(events, 1, 2)
    delay = datetime.fromisoformat(second["data"]["due"]) - datetime.fromisoformat(second["at"])
    assert (replies, delay.seconds >= 49) == ([], True)


def test_a_rejected_request_blocks_the_task_until_a_retry(world: World, agent: Any) -> None:
    replies: list[Reply] = [Failure(401), "done"]
    prompt = world.model.script(lambda _: replies.pop(0))
    handle = world.start(agent(), prompt)
    with pytest.raises(TaskBlocked, match="scripted failure"):
        handle.result(PATIENCE_SECONDS)
    assert len(world.model.requests[prompt]) == 1
    world.retry(handle)
    assert world.finish(handle) == "done"


@pytest.mark.parametrize("stream", [False, True])
def test_a_truncated_response_is_charged_and_not_retried(
    world: World, agent: Any, stream: bool
) -> None:
    prompt = world.model.script("")
    handle = world.start(agent(stream=stream), prompt, lease=BUDGET, retry=1)
    with pytest.raises(TaskBlocked):
        handle.result(PATIENCE_SECONDS)
    assert len(world.model.requests[prompt]) == 1
    assert world.spent(handle)["usd"] >= 0.02


def test_deltas_are_streamed_to_clients(world: World, agent: Any) -> None:
    prompt = world.model.script(ECHO, "It is done.")
    handle = world.start(agent(echo, stream=True), prompt, lease=BUDGET)
    assert world.finish(handle) == "It is done."
    thought = {"type": "reasoning", "text": "Thinking."}
    assert [(e["step"], e["data"]) for e in handle.stream() if e["type"] == "chunk"] == [
        ("model-1", thought),
        ("model-1", {"type": "tool_call", "name": "echo"}),
        ("model-2", thought),
        *(("model-2", {"type": "text", "text": text}) for text in ("It i", "s do", "ne.")),
    ]
    assert world.spent(handle)["usd"] == 0.04


def test_a_late_turn_stores_no_more_than_an_early_one(world: World, agent: Any) -> None:
    turns = 200 if os.environ.get("STANDFAST_TEST_LONG") == "1" else 20
    calls = ([("echo", {"text": f"{n:03}" * 300})] for n in range(turns))
    prompt = world.model.script(*calls, "done")
    handle = world.start(agent(echo), prompt, lease={"limits": {"usd": 100}})
    assert world.finish(handle, 600) == "done"
    world.rewind(handle, f"model-{turns + 1}")
    assert world.finish(handle, 600) == "done"
    assert len(world.model.requests[prompt]) == turns + 2
    for name, number in itertools.product(("model", "echo"), (3, turns)):
        step = world.client.step(handle.id, f"{name}-{number}")
        assert len(json.dumps([step["input"], step["output"]])) < 2500
    assert world.client.step(handle.id, "model-2")["input"] == {"model": MODEL, "prompt": prompt}
