"""A worker inside an application: signals, logging, threads and direct calls."""

from __future__ import annotations

import asyncio
import contextlib
import io
import logging
import multiprocessing
import multiprocessing.pool
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest import mock

import standfast as sf
from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, until
from standfast.testing import run_task

app = sf.App()


@app.step
def double(n: int) -> int:
    return 2 * n


def double_in_helper(n: int) -> int:
    return double(n)


class Hosting(FunctionTest):
    def launch(self, mode: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            [sys.executable, Path(__file__).with_name("hosting_app.py"), mode],
            env={
                **os.environ,
                "STANDFAST_URL": self.server.url,
                "STANDFAST_TOKEN": self.server.token,
            },
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.addCleanup(process.kill)
        return process

    def logger(self, level: int, form: str = "%(message)s") -> tuple[logging.Logger, io.StringIO]:
        logger, output = logging.getLogger(f"shop.{self.queue}"), io.StringIO()
        handler = logging.StreamHandler(output)
        handler.setFormatter(logging.Formatter(form))
        logger.addHandler(handler)
        logger.setLevel(level)
        logger.propagate = False
        return logger, output

    def stored(self, handle: sf.TaskHandle[Any], step: str) -> list[str]:
        attempts = range(1, self.client.step(handle.id, step)["attempt"] + 1)
        return "".join(self.client.logs(handle.id, step, attempt=n) for n in attempts).splitlines()

    def is_cleaned_up(self, handle: sf.TaskHandle[Any]) -> bool:
        states = {step["id"]: step["state"] for step in self.client.steps(handle.id)}
        return states.get("main~cleanup-1") == "succeeded"

    def test_serve_leaves_signals_to_a_host_and_drains(self) -> None:
        processes = {mode: self.launch(mode) for mode in ("host", "alone")}
        for mode, expected in (("host", "True\nTrue False\n"), ("alone", "True\n")):
            handle = self.client.start("outlast_signal", {}, queue=mode, wait_for_handlers=True)
            self.assertEqual(handle.result(PATIENCE_SECONDS), "drained")
            output, errors = processes[mode].communicate(timeout=PATIENCE_SECONDS)
            self.assertEqual(output, expected)
            line = r"worker py-\w+ is serving alone\n" if mode == "alone" else ""
            self.assertRegex(errors, rf"\A{line}\Z")
            self.assertEqual(processes[mode].returncode, 0)

    def test_a_loop_that_closes_hands_its_attempts_back(self) -> None:
        began = asyncio.Event()

        @self.app.step
        async def forever() -> None:
            began.set()
            await asyncio.Event().wait()

        @self.app.task
        async def job() -> None:
            await forever()

        async def host() -> asyncio.Task[None]:
            serving = asyncio.create_task(self.app.serve())
            await asyncio.wait_for(began.wait(), PATIENCE_SECONDS)
            return serving

        handle = job.start()
        with self.assertNoLogs("standfast", logging.WARNING):
            asyncio.run(host())
        charged = [self.client.step(handle.id, id)["charged"] for id in ("main", "forever-1")]
        self.assertEqual(charged, [0, 0])

    def test_each_line_is_logged_once_with_its_task(self) -> None:
        logger, output = self.logger(logging.INFO)

        @self.app.step
        def pack() -> None:
            with ThreadPoolExecutor() as pool:
                pool.submit(logger.info, "packed").result()

        @self.app.task
        async def job() -> None:
            attempt = sf.current_attempt()
            try:
                logger.info("received %d", 1)
                logger.debug("detail")
                await pack.aio()
                await sf.sleep("20ms")
                attempt.log("waited")
                await sf.sleep("20ms")
            finally:
                logger.warning("done")

        for cache_size in (0, 10):
            worker, handle = self.serve(cache_size=cache_size), job.start()
            self.finish(handle)
            self.retire(worker)
            logger.info("host")
            name, id = logger.name, handle.id
            self.assertEqual(
                output.getvalue().splitlines()[-4:],
                [f"[{id}/main] received 1", f"[{id}/pack-1] packed", f"[{id}/main] done", "host"],
            )
            self.assertEqual(
                self.stored(handle, "main"),
                [f"INFO {name}: received 1", "waited", f"WARNING {name}: done"],
            )
            self.assertEqual(self.stored(handle, "pack-1"), [f"INFO {name}: packed"])
        self.assertEqual(len(output.getvalue().splitlines()), 8)

    def test_a_cleanup_repeats_neither_the_tasks_logs_nor_its_error(self) -> None:
        logger, output = self.logger(logging.INFO)
        reported: list[str] = []

        @self.app.middleware
        def report(call: sf.CallInfo) -> Iterator[None]:
            try:
                yield
            except Exception as error:
                reported.append(repr(error))
                raise

        class Desk:
            @self.app.step(cleanup=True)
            async def release(self) -> None:
                logger.info("released")

        @self.app.task(on_failure="fail", retry=1)
        async def job(fails: bool) -> None:
            logger.info("booked")
            await self.echo(1)
            if fails:
                logger.info("failing")
                raise KeyError
            try:
                await sf.wait_for_signal("go")
            finally:
                logger.info("leaving")
                await Desk().release()

        self.serve()
        failing = job.start(True)
        until("the cleanup", lambda: self.is_cleaned_up(failing))
        cancelled = job.start(False)
        self.suspended(cancelled, "signal.go-1")
        cancelled.cancel()
        until("the cleanup", lambda: self.is_cleaned_up(cancelled))
        lines = [line.split()[-1] for line in output.getvalue().splitlines()]
        self.assertEqual(lines, ["booked", "failing", "booked", "leaving", "released"])
        self.assertEqual(reported, ["KeyError()"])

    def test_info_is_stored_without_configuration_and_the_host_does_not_see_it(self) -> None:
        logger, output = self.logger(logging.NOTSET, "%(standfast_step)s %(message)s")
        logger.addFilter(lambda record: "secret" not in record.getMessage())

        @self.app.task
        def job() -> None:
            logger.info("mine")
            logger.warning("secret")
            logger.warning("shown")
            logging.getLogger("standfast").info("the SDK's own")
            logging.getLogger("asyncio").handle(
                logger.makeRecord("asyncio", logging.INFO, asyncio.__file__, 1, "url", (), None)
            )

        mine = [f"INFO {logger.name}: mine", f"WARNING {logger.name}: shown"]
        for capture_logs, expected in ((True, mine), (False, [])):
            worker, handle = self.serve(capture_logs=capture_logs), job.start()
            self.finish(handle)
            self.retire(worker)
            self.assertEqual(self.stored(handle, "main"), expected)
        self.assertEqual(output.getvalue(), "main shown\n" * 2)
        self.assertFalse(logger.isEnabledFor(logging.INFO))

    def test_a_shared_pool_refuses_the_tasks_calls_and_serves_the_hosts(self) -> None:
        pool, inside, release = ThreadPoolExecutor(1), threading.Event(), threading.Event()
        self.addCleanup(pool.shutdown)

        @self.app.step(approval=True)
        def pay() -> bool:
            self.runs.append("paid")
            return sf.in_task()

        look = self.app.step(name="look")(sf.in_task)

        @self.app.task
        def job() -> None:
            pool.submit(inside.set)  # The task starts the pool's thread.
            release.wait(PATIENCE_SECONDS)
            with contextlib.suppress(sf.UsageError):
                pool.submit(pay).result()

        self.serve()
        handle = job.start()
        self.assertTrue(inside.wait(PATIENCE_SECONDS))
        self.assertIs(pool.submit(look).result(), False)
        with self.assertRaisesRegex(sf.UsageError, "outside a task"):
            pool.submit(pay).result()
        self.assertIs(pool.submit(pay.function).result(), False)
        release.set()
        self.assertIn("`pay` was called from a thread", str(self.blocked(handle)))
        self.assertEqual(self.runs, ["paid"])

    def test_no_way_of_losing_the_context_runs_a_step_unrecorded(self) -> None:
        fork = multiprocessing.get_context("fork")
        threads, processes = multiprocessing.pool.ThreadPool(1), fork.Pool(1)
        self.addCleanup(threads.terminate)
        self.addCleanup(processes.terminate)
        detached = self.app.task(name="detached")(lambda: None)

        def in_thread(work: Callable[[], object]) -> None:
            thread = threading.Timer(0, work)
            thread.start()
            thread.join()

        def in_callback() -> None:
            future: Future[None] = Future()
            future.add_done_callback(lambda _: double(1))
            threads.apply(future.set_result, [None])

        def in_executor() -> None:
            with ProcessPoolExecutor(1, fork) as pool:
                pool.submit(double_in_helper, 1).result()

        ways: dict[str, Callable[[], object]] = {
            "thread": lambda: in_thread(lambda: double(1)),
            "nested": lambda: in_thread(lambda: in_thread(lambda: double(1))),
            "start": lambda: in_thread(detached.start),
            "callback": in_callback,
            "thread_pool": lambda: threads.map(double, [1]),
            "process_pool": lambda: list(processes.imap(double_in_helper, [1])),
            "process_executor": in_executor,
        }
        for name, way in ways.items():
            with self.subTest(name), mock.patch("threading.excepthook"):
                with self.assertRaisesRegex(sf.UsageError, "cannot be recorded"):
                    run_task(self.app.task(name=name)(way))

    def test_a_steps_threads_have_its_attempt_but_cannot_skip_a_guard(self) -> None:
        pay = self.app.step(name="pay", effect="irreversible")(lambda: None)

        def work() -> int:
            sf.current_attempt().cost(usd=1)
            with self.assertRaisesRegex(sf.UsageError, "move the call to the task"):
                pay()
            return double(2)

        @self.app.step
        def outer() -> int:
            with ThreadPoolExecutor() as pool:
                return pool.submit(work).result()

        job = self.app.task(name="job")(lambda: outer())
        run = run_task(job)
        self.assertEqual((run.output, run.cost), (4, {"usd": 1}))
