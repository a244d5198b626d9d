"""The hook around steps and tasks, and the context variables that reach them."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import sqlite3
import tempfile
import threading
import unittest
from collections.abc import AsyncIterator, Iterator
from contextvars import ContextVar
from typing import Any

import standfast as sf
from function_harness import FunctionTest
from harness import PATIENCE_SECONDS
from standfast import sync
from standfast.testing import run_task

tenant = ContextVar("tenant", default="nobody")


class OnServer(FunctionTest):
    def test_waiting_eviction_and_replay_are_not_reported_as_errors(self) -> None:
        ends: list[tuple[str, str]] = []

        @self.app.middleware
        def report(call: sf.CallInfo) -> Iterator[None]:
            try:
                yield
            except Exception as error:
                ends.append((call.name, repr(error)))
                raise
            ends.append((call.name, "ok"))

        @self.app.task(retry=1)
        async def async_job() -> None:
            await self.echo(1)
            try:
                await sf.sleep("20ms")
            except asyncio.CancelledError:
                raise RuntimeError("a framework's wrapper") from None
            raise KeyError("real")

        @self.app.task
        def sync_job() -> None:
            sync.sleep("20ms")

        self.serve(cache_size=0)
        self.blocked(async_job.start())
        self.finish(sync_job.start())
        self.assertEqual(
            ends, [("echo", "ok"), ("async_job", "KeyError('real')"), ("sync_job", "ok")]
        )

    def test_context_variables_reach_local_retried_and_queued_steps(self) -> None:
        @self.app.step(retry={"max_attempts": 2, "backoff": "1ms"})
        def read(fails: bool = False) -> str:
            if fails and sync.current_attempt().number == 1:
                raise ConnectionError
            found = tenant.get()
            tenant.set("changed by a step")
            return found

        @self.app.task
        async def job(name: str) -> list[str]:
            tenant.set(name)
            beyond_local_limit = await asyncio.gather(*(read.aio() for _ in range(18)))
            return sorted({*beyond_local_limit, await read.aio(True), tenant.get()})

        self.serve()
        handles = {name: job.start(name) for name in ("acme", "globex")}
        for name, handle in handles.items():
            self.assertEqual(self.finish(handle), [name])

    def test_a_timeout_cancels_the_coroutine_of_a_synchronous_wrapper(self) -> None:
        ended = threading.Event()

        @self.app.middleware
        def watch(call: sf.CallInfo) -> Iterator[None]:
            try:
                yield
            except asyncio.CancelledError:
                if call.kind == "step":
                    ended.set()
                raise

        @self.app.task
        async def job() -> None:
            await sf.run_step("wait", lambda: asyncio.Event().wait(), timeout=0.2, retry=1)

        self.serve()
        self.blocked(job.start())
        self.assertTrue(ended.wait(PATIENCE_SECONDS))


class InKit(unittest.TestCase):
    def setUp(self) -> None:
        self.app = sf.App()

    def test_a_transaction_is_on_the_steps_thread_and_ends_with_its_attempt(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        connect = functools.partial(sqlite3.connect, f"{folder.name}/db")
        reader = connect()
        self.addCleanup(reader.close)
        reader.execute("create table rows (value)")

        @self.app.middleware
        def transaction(call: sf.CallInfo) -> Iterator[None]:
            if sqlite3.Connection not in call.needs.values():
                yield
                return
            # A connection refuses to work on another thread.
            with contextlib.closing(connect()) as db, db:
                call.inject(db=db, unused=1)
                yield

        @self.app.step
        def flaky(db: sqlite3.Connection = sf.INJECTED) -> None:
            db.execute("insert into rows values (?)", [number := sync.current_attempt().number])
            if number == 1:
                raise ConnectionError

        @self.app.step
        async def insert(is_storable: bool, db: sqlite3.Connection = sf.INJECTED) -> Any:
            db.execute("insert into rows values (?)", [str(is_storable)])
            return None if is_storable else object()

        @self.app.task
        async def job() -> None:
            await flaky.aio()
            await insert(True)
            await insert(False)

        self.assertRaises(sf.StepFailed, run_task, job)
        self.assertEqual(reader.execute("select * from rows").fetchall(), [(2,), ("True",)])

    def test_both_kinds_of_middleware_nest_around_every_kind_of_code(self) -> None:
        events: list[str] = []

        @self.app.middleware
        def outer(call: sf.CallInfo) -> Iterator[None]:
            token = tenant.set(call.kind)
            events.append(f"<{call.step}{dict(call.arguments) or ''}")
            yield
            events.append(">")
            tenant.reset(token)

        @self.app.middleware
        async def inner(call: sf.CallInfo) -> AsyncIterator[None]:
            token, task = tenant.set(f"{tenant.get()} {call.name}"), asyncio.current_task()
            yield
            self.assertIs(asyncio.current_task(), task)
            tenant.reset(token)

        @self.app.step
        def blocking(n: int) -> str:
            return tenant.get()

        @self.app.step
        async def awaiting() -> str:
            return tenant.get()

        async def read() -> str:
            return tenant.get()

        @self.app.task
        def sync_job() -> list[str]:
            return [tenant.get(), blocking(1), awaiting.blocking()]

        @self.app.task
        async def async_job() -> list[str]:
            return [tenant.get(), await sf.run_step("closure", lambda: read())]

        self.assertEqual(
            run_task(sync_job).output, ["task sync_job", "step blocking", "step awaiting"]
        )
        self.assertEqual("".join(events), "<main<blocking-1{'n': 1}><awaiting-1>>")
        self.assertEqual(run_task(async_job).output, ["task async_job", "step closure"])

    def test_an_error_can_be_replaced_but_not_swallowed(self) -> None:
        @self.app.middleware
        def classify(call: sf.CallInfo) -> Iterator[None]:
            try:
                yield
            except KeyError as error:
                raise sf.Permanent("classified") from error

        self.app.middleware(lambda call: contextlib.suppress(Exception))

        @self.app.step
        def blocking() -> None:
            raise KeyError

        @self.app.step
        async def awaiting() -> None:
            raise KeyError

        for step in (blocking, awaiting):
            job = self.app.task(name=f"call_{step.name}")(functools.partial(lambda s=step: s()))
            with self.assertRaisesRegex(sf.StepFailed, "classified"):
                run_task(job)

    def test_mistakes_fail_on_the_first_run(self) -> None:
        @self.app.step
        def save(db: Any = sf.INJECTED) -> None: ...

        job = self.app.task(name="job")(lambda: save())
        with self.assertRaisesRegex(sf.StepFailed, "nothing supplied the INJECTED parameter `db`"):
            run_task(job)

        async def never_yields(call: sf.CallInfo) -> None: ...

        with self.assertRaisesRegex(TypeError, "yields once"):
            self.app.middleware(never_yields)

        @self.app.middleware
        def only_steps(call: sf.CallInfo) -> Iterator[None]:
            if call.kind == "step":
                yield

        with self.assertRaisesRegex(sf.UsageError, "only_steps did not yield"):
            run_task(job)
