"""A module-level context gets each of a task's changes once in a process."""

import contextlib
from typing import Any

import pytest
from test_contexts import Cart, use

from standfast import App, StepFailed
from standfast._agents import supplied
from standfast._agents.failures import Declined
from standfast.testing import replay, run_task
from world import World

CART = Cart()


def restart() -> None:
    CART.total = 100
    supplied.applied_in_process.clear()


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("step", [0, 1])
def test_it_is_restored_together_with_variables(step: int, fails: bool) -> None:
    seen = []

    @App().task
    async def main() -> None:
        count = 0

        def discount(cart: Cart) -> str:
            nonlocal count
            count, cart.total = count + step, cart.total - 20
            if fails:
                raise Declined("sold out")
            return "done"

        with contextlib.suppress(StepFailed):
            assert await use("discount", CART, discount) == "done"
        seen.append((count, CART.total))

    restart()
    journal = run_task(main, {}).journal
    CART.total = 5  # Another task has changed it.
    replay(main, journal)
    assert seen[-1] == (step, 5)
    restart()
    replay(main, journal)
    assert seen[-1] == (step, 80)


@pytest.mark.parametrize("field", ["total", "lines"])
def test_a_replay_that_resets_it_is_blocked(world: World, field: str) -> None:
    def change(cart: Cart) -> None:
        if field == "total":
            cart.total -= 20
        else:
            cart.lines.append("room")

    async def run(_: str) -> None:
        CART.total, CART.lines = 100, []
        await use("change", CART, change)
        await use("pause", None, str, approval=True)

    handle: Any = world.start(run, "")
    world.hold(handle, "approval")
    world.suspended(handle)
    world.answer(handle, "approval", "approve")
    assert "was reset since change-1" in world.hold(handle, "failures")["hold"]["message"]


def pay(cart: Cart) -> None:
    if cart.total:
        raise ConnectionError("no response")
    cart.total = 0


async def check_out(_: str) -> int:
    await use("pay", CART, pay, effect="irreversible")
    await use("pause", None, str, approval=True)
    return CART.total


@pytest.mark.parametrize("then", ["replay", "restart", "fork"])
def test_stated_changes_are_applied_once(world: World, then: str) -> None:
    restart()
    receipt = {"$value": "paid", "$python": {"changes": {"set": {"context.total": 0}}}}
    handle: Any = world.start(check_out, "")
    world.answer(handle, "uncertain_effect", "happened", receipt=receipt)
    world.hold(handle, "approval")
    world.suspended(handle)
    assert CART.total == 0
    CART.total = 5
    if then == "restart":
        restart()
    if then == "fork":
        handle = world.client.task(world.client.fork(handle.id)["id"])
    world.answer(handle, "approval", "approve")
    assert world.finish(handle) == (0 if then == "restart" else 5)
