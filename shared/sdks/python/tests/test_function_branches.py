"""A task can end only when its branches have finished, were withdrawn, or wait for a signal."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import unittest
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import standfast as sf
from standfast.testing import crash_test, run_task

Work = Callable[[], Coroutine[Any, Any, Any]]


async def mail_later() -> None:
    await sf.sleep("1h")
    await sf.run_step("mail", int)


async def nested() -> None:
    asyncio.ensure_future(mail_later())  # noqa: RUF006


async def after_a_timeout() -> None:
    with contextlib.suppress(asyncio.TimeoutError):
        await asyncio.wait_for(sf.wait_for_signal("never"), 0)
    await mail_later()


async def fail() -> None:
    raise KeyError


async def cancelled() -> None:
    task = asyncio.ensure_future(mail_later())
    await sf.now()
    task.cancel()


async def with_a_cancelled_parent() -> None:
    async def parent() -> None:
        await nested()
        await sf.sleep("1h")

    with contextlib.suppress(asyncio.TimeoutError):
        await asyncio.wait_for(asyncio.ensure_future(parent()), 1)


async def lost_in_wait() -> None:
    racers = [asyncio.ensure_future(it) for it in (asyncio.wait_for(mail_later(), 9999), sf.now())]
    await asyncio.wait(racers, return_when=asyncio.FIRST_COMPLETED)


async def lost_in_as_completed() -> None:
    await next(iter(asyncio.as_completed([mail_later(), sf.now()])))


async def in_a_failed_gather() -> None:
    with contextlib.suppress(KeyError):
        await asyncio.gather(asyncio.gather(mail_later()), fail())


async def lost_in_gather() -> None:
    with contextlib.suppress(KeyError):
        await asyncio.gather(sf.sleep("1h"), fail())


async def lost_behind_a_shield() -> None:
    with contextlib.suppress(asyncio.TimeoutError):
        await asyncio.wait_for(asyncio.shield(mail_later()), 1)


async def lost_as_a_gather() -> None:
    def loser() -> Any:
        return asyncio.gather(mail_later(), asyncio.gather(mail_later()))

    await asyncio.wait([loser(), asyncio.ensure_future(sf.now())], return_when="FIRST_COMPLETED")
    await next(iter(asyncio.as_completed([loser(), sf.now()])))


async def unawaited_gather() -> None:
    asyncio.gather(asyncio.gather(mail_later()))


async def listeners() -> None:
    inbox = asyncio.Queue[Any]()

    async def listen() -> None:
        inbox.put_nowait(await asyncio.wait_for(sf.wait_for_signal("note"), 9999))

    asyncio.gather(listen(), inbox.get(), return_exceptions=True)


def leaving(work: Work, *, continues: bool = False) -> Any:
    async def job(is_first: bool = True) -> None:
        if is_first:
            asyncio.ensure_future(work())  # noqa: RUF006
            await sf.sleep("1s")
            if continues:
                await sf.continue_as_new(False)

    return sf.App().task(job)


class Branches(unittest.TestCase):
    def test_a_working_branch_fails_the_task_with_the_rewrite(self) -> None:
        works: dict[str, Work] = {
            "sleep-2": mail_later,
            "sleep-": nested,
            "sleep": after_a_timeout,
            "waiting for sleep": unawaited_gather,
            "for sleep-": in_a_failed_gather,
            "input-1": lambda: sf.request_input("Well?"),
            "the branch `sleep`": lambda: asyncio.sleep(3600),
        }
        for name, work in works.items():
            for continues in (False, True):
                refused = self.assertRaisesRegex(
                    sf.UsageError, f"{name}.*; await each asyncio task"
                )
                with self.subTest(name, continues=continues), refused:
                    run_task(leaving(work, continues=continues))

    def test_so_does_an_approval_a_thread_or_a_call_that_was_just_made(self) -> None:
        app, ended, pool = sf.App(), threading.Event(), ThreadPoolExecutor()
        self.addCleanup(pool.shutdown)
        self.addCleanup(ended.set)
        pay = app.step(name="pay", approval=True)(lambda: self.fail("it ran"))
        mail = app.step(name="mail")(lambda: self.fail("it ran"))

        async def in_thread() -> None:
            await asyncio.get_running_loop().run_in_executor(pool, ended.wait)

        works: list[Any] = [pay.aio, mail.aio, in_thread]

        @app.task
        async def job(number: int) -> None:
            asyncio.ensure_future(works[number]())  # noqa: RUF006

        for number in range(len(works)):
            self.assertRaisesRegex(
                sf.UsageError, "would end without", run_task, job, {"number": number}
            )

    def test_a_withdrawn_branch_and_a_listener_can_be_left(self) -> None:
        races = (lost_in_wait, lost_in_as_completed, lost_in_gather, lost_behind_a_shield)
        for body in (cancelled, with_a_cancelled_parent, listeners, lost_as_a_gather, *races):
            with self.subTest(body.__name__):
                self.assertEqual(crash_test(sf.App().task(body)).steps, [])
