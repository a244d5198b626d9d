"""Prices and estimates."""

import asyncio
import json
import threading
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from genai_prices import Usage

from harness import PATIENCE_SECONDS
from standfast import App, TaskError, run_step
from standfast._agents import prices, reservations, wire
from standfast._agents.metering import metering, upper_estimate
from standfast._agents.output_limits import chat_limit_parameter, longest_reply
from standfast._agents.prices import ModelName, find_price
from standfast._agents.terms import terms_of
from standfast._agents.tokens import measure, most_tokens
from standfast.testing import run_task
from standfast.usage import metered, set_fee, set_price
from world import World

VECTORS = json.loads((Path(__file__).parents[3] / "vectors/models.json").read_text())


@pytest.mark.parametrize("amount", [-1, "cheap", float("nan"), None])
def test_an_invalid_price_names_its_field(amount: Any) -> None:
    with pytest.raises(ValueError, match="`output` must be dollars per million tokens"):
        set_price("invalid", input=1, output=amount)


def test_an_override_replaces_a_listed_price() -> None:
    model = ModelName("gpt-4o-mini-2024-07-18", "unlisted", "http://127.0.0.1/v1")
    usage = Usage(input_tokens=2_000_000, cache_read_tokens=1_000_000, output_tokens=0)
    listed = find_price(model)
    assert listed and listed(usage) == Decimal("0.225")
    set_price(model.name, input=1, output=1, cache_read="0.1")
    own = find_price(model)
    assert own and own(usage) == Decimal("1.1")


def test_an_estimate_counts_bytes_only_for_new_parts() -> None:
    first = measure(["é" * 5000, {"image_url": "data:image/png;base64," + "A" * 1_000_000}])
    assert 18_000 < most_tokens(first) < 20_000
    second = first + measure(["a" * 100])
    assert 3100 <= most_tokens(second, (first, 3000)) < 3200


def test_parallel_calls_in_one_step_reserve_their_total(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reservations, "WAIT_SECONDS", 0)
    set_price("per-output", input=0, output=1_000_000)
    first_reserved = asyncio.Event()

    async def first() -> None:
        async with metered("per-output", "hello", max_output_tokens=2):
            first_reserved.set()
            await asyncio.Event().wait()

    async def both() -> None:
        running = asyncio.create_task(first())
        try:
            await first_reserved.wait()
            async with metered("per-output", "hello", max_output_tokens=2):
                pass
        finally:
            running.cancel()

    lease = {"limits": {"usd": 3}}
    handle = world.start(lambda _: run_step("both", both, cost={"usd": 0}), "", lease=lease)
    world.hold(handle, "limit")


@pytest.mark.parametrize(("error", "usd"), [(TimeoutError, 2), (ConnectionRefusedError, 0)])
def test_only_a_request_that_may_be_billed_costs_its_estimate(
    error: type[Exception], usd: int
) -> None:
    set_price("per-output", input=0, output=1_000_000)

    async def ask() -> None:
        with pytest.raises(error):
            async with metered("per-output", "hello", max_output_tokens=2):
                raise error

    @App().task(lease={"limits": {"usd": 3}})
    async def agent() -> None:
        await run_step("ask", ask, cost={"usd": 0})

    assert run_task(agent).cost.get("usd", 0) == usd


async def added_limit(model: str) -> int | None:
    async with metering([ModelName(model)], lambda: 10, None) as call:
        call.record(input_tokens=10, output_tokens=1)
        return call.added_limit


@pytest.mark.parametrize(
    ("model", "limits", "expected"),
    [
        ("gpt-4o", {"output_tokens": 16_384}, None),
        ("gpt-4o", {"output_tokens": 16_383}, 16_383),
        ("gpt-4o", {"tokens": 9010, "usd": 5}, 9000),
        ("gpt-4o", {"usd": 0.1}, 9997),
        ("gpt-3.5-turbo", {"tokens": 9000}, None),
        ("unknown", {"tokens": 100_000}, 8192),
        ("unknown", {"tokens": 200_000}, None),
        ("declared", {"tokens": 20_010}, 20_000),
    ],
)
def test_the_server_and_the_kit_add_the_largest_covered_limit(
    world: World, model: str, limits: Any, expected: int | None
) -> None:
    set_price("declared", input=1, output=1, max_output_tokens=30_000)

    async def ask(name: str) -> Any:
        return await run_step("ask", lambda: added_limit(name), cost=dict.fromkeys(limits, 0))

    task = world.task(ask, lease={"limits": limits})
    world.serve()
    assert world.finish(task.start(model)) == expected
    assert run_task(task, {"prompt": model}).output == expected


@pytest.mark.parametrize("in_one_step", [False, True])
def test_a_call_waits_for_the_headroom_of_another(
    world: World, monkeypatch: pytest.MonkeyPatch, in_one_step: bool
) -> None:
    has_all, is_waiting = threading.Event(), threading.Event()
    reserve = reservations.Share._reserve

    async def observed(share: reservations.Share) -> Any:
        if (free := await reserve(share)) is None:
            is_waiting.set()
        return free

    async def first() -> int | None:
        async with metering([ModelName("gpt-5")], lambda: 10, None) as call:
            has_all.set()
            assert await asyncio.to_thread(is_waiting.wait, PATIENCE_SECONDS)
            call.record(input_tokens=10, output_tokens=1000)
            return call.added_limit

    async def second() -> int | None:
        await asyncio.to_thread(has_all.wait, PATIENCE_SECONDS)
        return await added_limit("gpt-5")

    async def both() -> Any:
        return await asyncio.gather(first(), second())

    def step(work: Any) -> Any:
        return run_step(work.__name__, work, cost={"output_tokens": 0}, retry=1)

    def run(_: str) -> Any:
        return step(both) if in_one_step else asyncio.gather(step(first), step(second))

    monkeypatch.setattr(reservations.Share, "_reserve", observed)
    handle = world.start(run, "", lease={"limits": {"output_tokens": 50_000}})
    assert world.finish(handle) == [50_000, 49_000]


def test_metered_always_has_a_limit_and_reports_a_reply_that_its_default_cuts(world: World) -> None:
    async def ask(model: str) -> int:
        async with metered(model, "hello") as call:
            assert call.max_output_tokens
            call.record(input_tokens=1, output_tokens=min(call.max_output_tokens, 12_000))
            return call.max_output_tokens

    task = world.task(lambda it: run_step("ask", lambda: ask(it)), lease={"limits": {"usd": 5}})
    assert run_task(task, {"prompt": "gpt-4o"}).output == 16_384
    world.serve()
    with pytest.raises(TaskError, match="pass `max_output_tokens`"):
        world.finish(task.start("claude-sonnet-4-5"))


HOUR = {"system": [{"text": "…", "cache_control": {"type": "ephemeral", "ttl": "1h"}}]}


@pytest.mark.parametrize(
    ("model", "settings", "usd"),
    [
        ("gpt-5", {}, "0.01125"),
        ("gpt-5", {"openai_service_tier": "priority"}, "0.0225"),
        ("gpt-5", {"extra_body": {"n": 3}}, "0.03125"),
        ("gpt-5", {"tools": [{"type": "web_search"}], "max_tool_calls": 2}, "0.03125"),
        ("gpt-audio", {"modalities": ["text", "audio"]}, "0.096"),
        ("claude-sonnet-4-5", {}, "0.01875"),
        ("claude-sonnet-4-5", HOUR, "0.021"),
    ],
)
def test_an_estimate_covers_the_options_of_a_request(model: str, settings: Any, usd: str) -> None:
    name = ModelName(model, terms=terms_of(settings))
    assert upper_estimate([name], 1000, 1000)["usd"] == Decimal(usd)


@pytest.mark.parametrize(
    ("name", "tokens", "parameter"),
    [
        ("openai/o3-mini", 100_000, "max_completion_tokens"),
        ("ft:gpt-4o-mini:acme", 16_384, "max_completion_tokens"),
        ("us.anthropic.claude-opus-4-20250514-v1:0", 32_000, "max_tokens"),
        ("gpt-oss-20b", None, "max_tokens"),
    ],
)
def test_a_family_is_recognised_behind_a_prefix(name: str, tokens: int, parameter: str) -> None:
    model = ModelName(name)
    assert (longest_reply(model), chat_limit_parameter(model)) == (tokens, parameter)


def test_the_sdks_agree_on_the_longest_replies() -> None:
    expected = VECTORS["max_output_tokens"]
    assert {name: longest_reply(ModelName(name)) for name in expected} == expected


@pytest.fixture
def fees(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(prices, "_fees", {})
    for tool, usd in VECTORS["fees"].items():
        set_fee(tool, usd)


def _cost_of(model: str, tool: Any, **usage: Any) -> float:
    async def ask() -> None:
        async with metered(model, {"tools": [tool]}, max_output_tokens=2000) as call:
            call.record(input_tokens=1000, output_tokens=1000, **usage)

    @App().task(lease={"limits": {"usd": 5}})
    async def agent() -> None:
        await run_step("ask", ask)

    return run_task(agent).cost["usd"]


@pytest.mark.parametrize("tool", VECTORS["paid_tools"], ids=lambda tool: tool["type"])
def test_a_dollar_limit_needs_the_fee_of_a_hosted_tool(tool: Any) -> None:
    with pytest.raises(Exception, match="has no known fee"):
        _cost_of("gpt-4o", tool)


@pytest.mark.usefixtures("fees")
def test_fees_are_reserved_and_estimated_unless_the_calls_are_reported() -> None:
    tool = {"type": "image_generation", "max_uses": 2}
    name = ModelName("gpt-4o", terms=terms_of({"tools": [tool]}))
    assert upper_estimate([name], 1000, 1000)["usd"] == Decimal("0.4125")
    assert _cost_of("gpt-4o", tool) == 0.4125
    assert _cost_of("gpt-4o", tool, hosted=[]) == 0.0125


def test_searches_are_charged_for_a_model_with_its_own_price() -> None:
    set_price("searching", input=0, output=0)
    assert _cost_of("searching", {"type": "web_search"}, web_searches=2) == 0.02


def test_a_stream_reports_its_hosted_calls() -> None:
    response: Any = {}
    block = {"type": "server_tool_use", "name": "code_execution"}
    wire.MESSAGES.collect(response, {"type": "content_block_start", "content_block": block})
    assert wire.MESSAGES.hosted(response) == ["code_execution"]


@pytest.mark.usefixtures("fees")
@pytest.mark.parametrize("case", VECTORS["prices"], ids=lambda case: case["name"])
def test_the_sdks_agree_on_a_price(case: Any) -> None:
    async def ask() -> None:
        async with metered(case["response"]["model"], "") as call:
            getattr(wire, case["api"].upper()).record(call, case["response"])

    @App().task
    async def agent() -> None:
        await run_step("ask", ask)

    assert run_task(agent).cost["usd"] == case["usd"]
