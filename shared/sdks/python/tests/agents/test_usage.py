"""Prices and estimates."""

import asyncio
from decimal import Decimal
from typing import Any

import pytest
from genai_prices import Usage

from standfast import App, run_step
from standfast._agents.prices import ModelName, find_price
from standfast._agents.tokens import measure, most_tokens
from standfast.testing import run_task
from standfast.usage import metered, set_price
from world import World


@pytest.mark.parametrize("amount", [-1, "cheap", float("nan"), None])
def test_an_invalid_price_names_its_field(amount: Any) -> None:
    with pytest.raises(ValueError, match="`output` must be dollars per million tokens"):
        set_price("invalid", input=1, output=amount)


def test_an_override_replaces_a_listed_price() -> None:
    model = ModelName("gpt-4o-mini", "unlisted", "http://127.0.0.1/v1")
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


def test_parallel_calls_in_one_step_reserve_their_total(world: World) -> None:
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
