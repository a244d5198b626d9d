"""Changes that are hard to find, to store or to attribute."""

import asyncio
import threading
from typing import Any

import pytest
from test_contexts import Cart, use

from harness import PATIENCE_SECONDS
from standfast import App, StepFailed, current_attempt
from standfast.testing import crash_test, run_task
from world import World


def test_the_variables_of_a_function_in_a_large_container_are_restored() -> None:
    async def main() -> int:
        price = 100

        def discount() -> None:
            nonlocal price
            price -= 20

        actions: Any = [*([n] for n in range(2000)), [discount]]
        await use("act", None, lambda _: actions[-1][0]())
        await use("pause", None, str)
        return price

    assert crash_test(App().task(main)).output == 80


def test_a_threads_change_during_the_tasks_code_is_not_repeated(world: World) -> None:
    async def run(_: str) -> Any:
        cart, started, loop = Cart(), asyncio.Event(), asyncio.get_running_loop()
        both = threading.Barrier(2, timeout=PATIENCE_SECONDS)

        def add(cart: Cart) -> None:
            if current_attempt().number > 1:
                cart.lines.append("tea")
            if current_attempt().number == 1:
                loop.call_soon_threadsafe(started.set)
                both.wait()
                cart.lines.append("tea")
                both.wait()
                raise OSError("reset")

        work = asyncio.create_task(use("add", cart, add, retry={"backoff": "1ms"}))
        await started.wait()
        both.wait()
        cart.total += 1
        both.wait()
        await work
        return cart.lines

    with pytest.raises(StepFailed, match="add-1 and the task's code ran together"):
        run_task(world.task(run), {"prompt": ""})
