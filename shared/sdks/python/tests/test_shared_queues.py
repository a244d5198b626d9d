"""A queue's consumer runs outside the task that gave it a job, so it cannot make its calls."""

import asyncio
import contextvars
import dataclasses
import queue
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from function_harness import FunctionTest
from harness import PATIENCE_SECONDS
from standfast import TaskBlocked, wait_for_signal


@dataclasses.dataclass
class Job:
    run: Callable[[], Any]
    done: Any


async def consume(jobs: "asyncio.Queue[Job]") -> None:
    while True:
        job = await jobs.get()
        try:
            job.done.set_result(await job.run())
        except Exception as error:
            job.done.set_exception(error)


async def submit(jobs: "asyncio.Queue[Job]", run: Callable[[], Any]) -> Any:
    await jobs.put(Job(run, done := asyncio.get_running_loop().create_future()))
    return await done


class SharedQueues(FunctionTest):
    def assert_refused(self, handle: Any) -> None:
        with self.assertRaisesRegex(TaskBlocked, "has put in a queue"):
            handle.result(PATIENCE_SECONDS)

    def test_the_hosts_coroutine_cannot_make_a_tasks_call(self) -> None:
        jobs = asyncio.Queue[Job]()

        @self.app.task
        async def queuing() -> Any:
            consumer = contextvars.Context().run(asyncio.create_task, consume(jobs))
            try:
                return await submit(jobs, lambda: self.echo("lost"))
            finally:
                consumer.cancel()

        self.serve()
        self.assert_refused(queuing.start())
        self.assertEqual(self.runs, [])

    def test_a_tasks_consumer_makes_only_its_own_calls(self) -> None:
        jobs = asyncio.Queue[Job]()

        @self.app.task
        async def hosting() -> None:
            consumer = asyncio.create_task(consume(jobs))
            await submit(jobs, lambda: self.echo("first"))
            await wait_for_signal("go")
            await submit(jobs, lambda: self.echo("last"))
            consumer.cancel()

        @self.app.task
        async def queuing() -> Any:
            return await submit(jobs, lambda: self.echo("lost"))

        self.serve()
        self.suspended(host := hosting.start(), "signal.go-1")
        self.assert_refused(queuing.start())
        host.signal("go")
        self.finish(host)
        self.assertEqual(self.runs, ["first", "last"])

    def test_the_hosts_thread_makes_only_the_hosts_calls(self) -> None:
        jobs = queue.Queue[Any]()
        note = self.app.step(name="note")(lambda value: self.runs.append(value))

        def serve() -> None:
            for value, done in iter(jobs.get, None):
                try:
                    done.set_result(note(value))
                except Exception as error:
                    done.set_exception(error)

        def send(value: str) -> None:
            jobs.put((value, done := Future[None]()))
            done.result(PATIENCE_SECONDS)

        threading.Thread(target=serve).start()
        self.addCleanup(jobs.put, None)
        sending = self.app.task(send)
        self.serve()
        self.assert_refused(sending.start("lost"))
        send("host")
        self.assertEqual(self.runs, ["host"])

    def test_tasks_can_share_a_pool_of_resources(self) -> None:
        pool = asyncio.Queue[dict[str, str]]()
        pool.put_nowait({"host": "a"})

        @self.app.task
        async def borrowing() -> Any:
            server = await pool.get()
            try:
                return await self.echo(server["host"])
            finally:
                pool.put_nowait(server)

        self.serve()
        handles = [borrowing.start() for _ in range(3)]
        self.assertEqual([self.finish(it) for it in handles], ["a"] * 3)
