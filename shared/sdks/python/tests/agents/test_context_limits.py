"""Changes that are hard to find, to store or to attribute."""

import asyncio
import threading
from typing import Any

import httpx
import pytest
from test_contexts import Cart, use

from harness import PATIENCE_SECONDS
from standfast import App, StepFailed, current_attempt
from standfast._agents import closures
from standfast.testing import crash_test, run_task
from world import World


@pytest.mark.parametrize("limit", ["ITEMS_MAX", "OBJECTS_MAX"])
def test_variables_beyond_the_search_limits_are_restored(limit: str, monkeypatch: Any) -> None:
    async def main() -> int:
        price = 100

        def discount() -> None:
            nonlocal price
            price -= 20

        actions: Any = [*([n] for n in range(20)), [discount]]
        await use("act", None, lambda _: actions[-1][0]())
        await use("pause", None, str)
        return price

    monkeypatch.setattr(closures, limit, 10)
    monkeypatch.setattr(closures, "_in_large_containers", {})
    assert crash_test(App().task(main)).output == 80


@pytest.mark.parametrize("setting", ["headers", "cookies"])
def test_a_changed_setting_of_a_client_is_a_warning(setting: str, caplog: Any) -> None:
    def log_in(context: Any) -> None:
        getattr(context[setting], setting)["authorization"] = "new-secret"

    async def main() -> None:
        with httpx.Client(verify=False, headers={"authorization": "old"}) as client:
            await use("look", {setting: client}, str)
            assert not caplog.text
            await use("log_in", {setting: client}, log_in)

    run_task(App().task(main))
    assert "(a Client) has changed" in caplog.text
    assert "new-secret" not in caplog.text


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
