"""A limit that stops a model call says nothing about the effect of the step around it."""

from typing import Any

import pytest

import frameworks
from harness import until
from plain_clients import ask, connect
from standfast import current_attempt
from standfast._agents.failures import model_failure
from standfast.testing import TaskStuck, run_task
from world import World

BUDGET: Any = {"limits": {"usd": 0.001}}


def paying(world: World, before: Any, after: Any, sent: list[str]) -> Any:
    @world.app.step(effect="irreversible", retry={"backoff": "1ms"})
    async def pay(prompt: str) -> None:
        if before:
            await before()
        sent.append(prompt)
        if after:
            await after(prompt)

    return pay


def assert_uncertain(world: World, handle: Any) -> None:
    def holds() -> list[str]:
        return [it["hold"]["reason"] for it in handle.holds()]

    until("the attempt to end", lambda: set(holds()) - {"limit"}, 10)
    if "limit" in holds():
        world.client.change_lease(handle.id, "renew", {"limits": {"usd": 5}})
    assert holds() == ["uncertain_effect"]


@pytest.mark.parametrize("client", ["chat", "messages", *frameworks.FRAMEWORKS])
def test_a_budget_after_the_effect_does_not_send_it_again(world: World, client: str) -> None:
    async def model(prompt: str) -> Any:
        if build := frameworks.FRAMEWORKS.get(client):
            return await build(frameworks.Spec(world.model.url))(prompt)
        return await ask(client, connect(client, world.model.url), prompt)

    sent: list[str] = []
    pay, prompt = paying(world, None, model, sent), world.model.script("done")
    assert_uncertain(world, world.start(pay, prompt, lease=BUDGET))
    assert sent == [prompt]
    with pytest.raises(TaskStuck, match="uncertain"):
        run_task(world.task(pay, lease=BUDGET), {"prompt": prompt})


def test_a_rate_limit_of_the_provider_does_not_send_it_again(world: World) -> None:
    async def model(_: str) -> None:
        raise model_failure("RateLimitError", "slow down", permanent=False, retry_after=0)

    sent: list[str] = []
    assert_uncertain(world, world.start(paying(world, None, model, sent), "x"))
    assert sent == ["x"]


def test_an_explicit_reservation_still_means_not_sent(world: World) -> None:
    sent: list[str] = []
    pay = paying(world, lambda: current_attempt().reserve(usd=1), None, sent)
    handle = world.start(pay, "x", lease=BUDGET)
    world.hold(handle, "limit")
    world.client.change_lease(handle.id, "renew", {"limits": {"usd": 5}})
    world.finish(handle)
    assert sent == ["x"]
