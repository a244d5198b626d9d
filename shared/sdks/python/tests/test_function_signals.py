"""Signals reach the code once and in order, however its waits end."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import anyio

import standfast as sf
from function_harness import FunctionTest
from standfast import sync
from standfast.testing import After, crash_test

Scenario = Callable[[], Awaitable[list[Any]]]
SCENARIOS: dict[str, Scenario] = {}


def scenario(function: Scenario) -> Scenario:
    SCENARIOS[function.__name__] = function
    return function


def message() -> Coroutine[Any, Any, Any]:
    return sf.wait_for_signal("message")


async def lose(wait: Awaitable[Any]) -> asyncio.Future[Any]:
    """Races a wait against a signal that comes first."""
    tasks = [asyncio.ensure_future(wait), asyncio.ensure_future(sf.wait_for_signal("first"))]
    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    return tasks[0]


async def tagged() -> Any:
    return "message", await message()


@scenario
async def cancelled() -> list[Any]:
    (await lose(message())).cancel()
    return [await message(), await message()]


@scenario
async def dropped() -> list[Any]:
    await lose(message())
    return [await message(), await message()]


@scenario
async def dropped_and_finished_meanwhile() -> list[Any]:
    await lose(message())
    await sf.now()
    return [await message(), await message()]


@scenario
async def dropped_helper() -> list[Any]:
    await lose(tagged())
    await sf.now()
    return [await message(), await message()]


@scenario
async def dropped_timeout() -> list[Any]:
    await lose(asyncio.wait_for(message(), 3600))
    return [await message(), await message()]


@scenario
async def awaited_again() -> list[Any]:
    loser = await lose(message())
    return [await loser, await message()]


@scenario
async def awaited_again_after_another_wait() -> list[Any]:
    loser = await lose(message())
    await sf.now()
    return [await message(), await loser]


@scenario
async def raced_again_after_another_wait() -> list[Any]:
    loser = await lose(message())
    await sf.now()
    first = await message()
    [done], _ = await asyncio.wait([loser])
    return [first, done.result()]


@scenario
async def polled() -> list[Any]:
    loser = await lose(message())
    await sf.now()
    return [0 if loser.done() else None, await message()]


@scenario
async def left_in_as_completed() -> list[Any]:
    await next(iter(asyncio.as_completed([message(), sf.wait_for_signal("first")])))
    await sf.now()
    return [await message(), await message()]


@scenario
async def left_in_a_failed_gather() -> list[Any]:
    async def fail() -> None:
        await sf.wait_for_signal("first")
        await sf.now()
        raise KeyError

    with contextlib.suppress(KeyError):
        await asyncio.gather(message(), fail())
    return [await message(), await message()]


@scenario
async def gathered() -> list[Any]:
    return list(await asyncio.gather(message(), message(), sf.wait_for_signal("first")))[:2]


@scenario
async def cancelled_after_it_finished() -> list[Any]:
    task = asyncio.ensure_future(tagged())
    await sf.wait_for_signal("first")
    await sf.now()
    task.cancel()
    return [await message(), await message()]


@scenario
async def never_awaited() -> list[Any]:
    task = asyncio.ensure_future(message())
    await sf.wait_for_signal("first")
    first = await message()
    task.cancel()
    return [first, await message()]


@scenario
async def left_by_a_timeout() -> list[Any]:
    with anyio.move_on_after(0.001):
        await asyncio.wait([asyncio.ensure_future(message())])
    await sf.wait_for_signal("first")
    return [await message(), await message()]


@scenario
async def inside_an_abandoned_branch() -> list[Any]:
    async def branch() -> None:
        earlier = asyncio.ensure_future(message())
        await sf.wait_for_signal("first")
        found.put_nowait([await message(), await earlier])

    found: asyncio.Queue[list[Any]] = asyncio.Queue()
    await asyncio.wait([asyncio.ensure_future(branch())], timeout=0.001)
    return await found.get()


@scenario
async def the_later_of_two_finished_waits_first() -> list[Any]:
    earlier, later = asyncio.ensure_future(message()), asyncio.ensure_future(message())
    await sf.wait_for_signal("first")
    await sf.now()
    return [await later, await earlier]


@scenario
async def a_background_listener_keeps_its_signal() -> list[Any]:
    found = []

    async def listen() -> None:
        found.append(await message())

    listener = asyncio.ensure_future(asyncio.wait_for(listen(), 3600))
    await sf.wait_for_signal("first")
    second = await message()
    await listener
    return [*found, second]


class Signals(FunctionTest):
    def deliver(self, *handles: sf.TaskHandle[Any]) -> None:
        """Sends the signals while no worker runs, so that each reaches the oldest open wait."""
        worker = self.serve()
        for handle in handles:
            self.suspended(handle, "signal.first-1")
        self.retire(worker)
        for handle in handles:
            handle.signal("first")
            handle.signal("message", 0)
            handle.signal("message", 1)
        self.serve(cache_size=0)

    def test_no_way_of_leaving_a_wait_loses_repeats_or_reorders_a_signal(self) -> None:
        @self.app.task
        async def job(name: str) -> Any:
            self.runs.append((name, await SCENARIOS[name]()))
            await sf.sleep(0.01)  # Causes a replay.

        handles = [job.start(name) for name in SCENARIOS]
        self.deliver(*handles)
        for name, handle in zip(SCENARIOS, handles, strict=True):
            with self.subTest(name):
                self.finish(handle)
                self.assertEqual({str(it) for of, it in self.runs if of == name}, {"[0, 1]"})

    def test_the_loser_of_a_synchronous_race_returns_its_signal(self) -> None:
        @self.app.task
        def job() -> Any:
            sync.race(
                lambda: sync.wait_for_signal("message"), lambda: sync.wait_for_signal("first")
            )
            return [sync.wait_for_signal("message"), sync.wait_for_signal("message")]

        self.deliver(handle := job.start())
        self.assertEqual(self.finish(handle), [0, 1])

    def test_a_returned_signal_does_not_reach_a_wait_for_other_senders(self) -> None:
        @self.app.task
        async def job() -> Any:
            (await lose(message())).cancel()
            with self.assertRaises(sf.Expired):
                await sf.wait_for_signal("message", by="service:bank", timeout=0.05)
            return [await message(), await message()]

        self.deliver(handle := job.start())
        self.assertEqual(self.finish(handle), [0, 1])


async def inbox(is_hoisted: bool, cancels: bool, works: bool) -> list[Any]:
    """Races two names until `stop` arrives."""
    found: list[Any] = []
    stop = asyncio.ensure_future(sf.wait_for_signal("stop"))
    while "stop" not in found:
        tasks = [stop, asyncio.ensure_future(message())]
        done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        found += [task.result() for task in done]
        for task in pending - {stop if is_hoisted else None} if cancels else ():
            task.cancel()
        if works:
            await sf.sleep(0.01)
        if not is_hoisted:
            stop = asyncio.ensure_future(sf.wait_for_signal("stop"))
    return found


class Order(FunctionTest):
    FORMS = tuple(itertools.product([False, True], repeat=3))

    def test_racing_waits_get_signals_of_different_names_in_the_order_of_sending(self) -> None:
        task = self.app.task(inbox)
        worker, handles = self.serve(), [task.start(*form) for form in self.FORMS]
        for handle in handles:
            self.suspended(handle, "signal.message-1")
        self.retire(worker)
        for name, payload in [("message", 1), ("message", 2), ("message", 3), ("stop", "stop")]:
            for handle in handles:
                handle.signal(name, payload)
        self.serve(cache_size=0)
        for form, handle in zip(self.FORMS, handles, strict=True):
            with self.subTest(form):
                self.assertEqual(self.finish(handle), [1, 2, 3, "stop"])

    def test_the_kit_keeps_that_order_too(self) -> None:
        @self.app.task
        async def late(form: list[bool]) -> list[Any]:
            await sf.sleep("1h")
            return await inbox(*form)

        signals = {"message": [After(n, n) for n in (1, 2, 3)], "stop": [After(4, "stop")]}
        for form in self.FORMS:
            with self.subTest(form):
                run = crash_test(late, {"form": list(form)}, signals=signals)
                self.assertEqual(run.output, [1, 2, 3, "stop"])
