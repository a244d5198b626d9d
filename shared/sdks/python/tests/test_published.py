"""Published values and callbacks, on a real server and in the test kit."""

import asyncio
import json
import os
import subprocess
import sys
import urllib.error
import urllib.request
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Any

from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, PROGRAM, until
from standfast import (
    Expired,
    Permanent,
    ResultTimeout,
    StandfastError,
    StepFailed,
    UsageError,
    acting_for,
    callback,
    continue_as_new,
    publish,
    run_step,
    set_labels,
    sleep,
    sync,
    wait_for_signal,
)
from standfast.testing import EXPIRE, After, crash_test, replay, run_task


@dataclass
class Delivery:
    day: date


def post(url: str, body: Any) -> int:
    headers = {"Content-Type": "application/json"}
    request = urllib.request.Request(url, json.dumps(body).encode(), headers)
    try:
        with urllib.request.urlopen(request) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        with error:
            return error.code


class PublishedTest(FunctionTest):
    def test_values_follow_a_fork_and_a_rewind(self) -> None:
        @self.app.task(labels={"old": "1"})
        async def order() -> None:
            await publish("status", Delivery(date(2030, 1, 2)))
            await wait_for_signal("go")
            await set_labels({"stage": "done", "old": None})
            await publish("status", False)

        self.serve(cache_size=0)
        handle, first = order.start(), {"status": {"day": "2030-01-02"}}
        self.assertEqual(handle.wait_published("status", PATIENCE_SECONDS), first["status"])
        for timeout in 0, 0.05:
            self.assertRaises(ResultTimeout, handle.wait_published, "other", timeout)
        changes = handle.watch_published()
        self.assertEqual(next(changes), first)
        handle.signal("go")
        self.assertEqual(list(changes), [{"status": False}])
        self.assertRaisesRegex(StandfastError, "has ended", handle.wait_published, "other")
        run = crash_test(order, signals={"go": [None]})
        self.assertEqual((run.published, run.labels), (handle.published(), {"stage": "done"}))
        self.assertEqual(self.client.get(handle.id)["labels"], run.labels)
        fork = self.client.task(self.client.fork(handle.id, "publish.status-1"))
        self.rewind(handle, "signal.go-1")
        for it in handle, fork:
            self.suspended(it, "signal.go-1")
            self.assertEqual(it.published(), first)
            self.assertEqual(self.client.get(it.id)["labels"], {"old": "1"})
            it.signal("go")
            self.finish(it)

    def test_a_synchronous_task_continues_and_cleans_up(self) -> None:
        @self.app.task
        def job(number: int) -> None:
            hook = sync.callback()
            sync.publish(f"url{number}", hook.url)
            if number == 1:
                sync.continue_as_new(2)
            try:
                hook.result()
            finally:
                sync.publish("status", "stopped")

        self.serve()
        handle = job.start(1)
        url = handle.wait_published("url2", PATIENCE_SECONDS)
        self.assertEqual(post(handle.published()["url1"], 1), 410)
        until("the wait", handle.holds)
        handle.cancel()
        self.assertEqual(handle.wait_published("status", PATIENCE_SECONDS), "stopped")
        self.assertEqual(post(url, 1), 410)
        run = run_task(job, {"number": 1}, cancel="1h")
        self.assertEqual(run.published.keys(), handle.published().keys())

    def test_a_kill_a_check_and_a_new_release(self) -> None:
        env = os.environ | {"STANDFAST_URL": self.server.url, "STANDFAST_TOKEN": self.server.token}
        program = [
            sys.executable,
            str(Path(__file__).with_name("publishing_worker.py")),
            self.queue,
        ]

        def deploy(text: str) -> Any:
            process = subprocess.Popen([*program, text], env=env)
            self.addCleanup(process.wait)
            self.addCleanup(process.kill)
            return process

        first = deploy("one")
        with acting_for(tenant="acme", user="u-1717"):
            handle = self.client.start_function(
                "released", queue=self.queue, wait_for_handlers=True
            )
        url = handle.wait_published("url", PATIENCE_SECONDS)
        self.suspended(handle, "callback-1.wait")
        first.kill()
        command = [PROGRAM, "check", "--", *program, "two"]
        check = subprocess.run(command, env=env, capture_output=True, text=True)
        self.assertEqual([post(url, it) for it in ("a", "a", "b")], [200, 200, 409])
        deploy("two")
        self.assertEqual(self.finish(handle), "a")
        self.assertEqual(handle.published(), {"before": "one", "url": url, "after": "two"})
        self.assertEqual(check.returncode, 0, check.stdout + check.stderr)

    def test_mistakes_are_reported(self) -> None:
        @self.app.task
        async def wrong(how: str) -> None:
            if how == "step":
                await run_step("inner", lambda: publish("a", 1))
            elif how == "size":
                await publish("a", "x" * 70_000)
            else:
                self.addCleanup(publish("a", 1).close)
                await sleep("1h")
                self.fail("it waited first")

        self.assertRaisesRegex(StepFailed, "cannot be recorded", run_task, wrong, {"how": "step"})
        self.assertRaisesRegex(Permanent, "64 KiB", run_task, wrong, {"how": "size"})
        self.assertRaisesRegex(UsageError, "a-1 was never", run_task, wrong, {"how": "await"})

    def test_parallel_callbacks_accept_early_bodies(self) -> None:
        @self.app.step(effect="irreversible")
        def ask(url: str, day: int) -> None:
            self.runs.append(post(url, {"day": f"2030-01-0{day}"}))

        async def one(day: int) -> int:
            hook = await callback(result_type=Delivery)
            await ask.aio(hook.url, day)
            await sleep(0.01)
            first, second = await asyncio.gather(hook.result(), hook.result())
            assert first == second == await hook.result()
            return first.day.day

        @self.app.task
        async def many() -> list[int]:
            await self.echo(0)
            return list(await asyncio.gather(*map(one, (1, 2, 3))))

        self.serve(cache_size=0)
        handle = many.start()
        self.assertEqual(self.finish(handle), [1, 2, 3])
        replay(many, handle.id)
        self.rewind(handle, "echo-1")
        self.assertEqual(self.finish(handle), [1, 2, 3])
        self.assertEqual(self.runs.count(200), 3)

    def test_a_callback_outlives_a_cancelled_wait_until_its_timeout(self) -> None:
        @self.app.task
        async def remind(timeout: float, interval: float) -> Any:
            hook = await callback(timeout=timeout)
            await publish("url", hook.url)
            try:
                return await asyncio.wait_for(hook.result(), interval)
            except asyncio.TimeoutError:
                await publish("reminded", True)
            except Expired:
                return "expired"
            return await hook.result()

        late, short = {"timeout": 600, "interval": 0.2}, {"timeout": 0.05, "interval": 600}
        self.assertEqual(crash_test(remind, late, callbacks=[After(60, 5)]).output, 5)
        self.assertEqual(run_task(remind, short, callbacks=[EXPIRE]).output, "expired")
        self.serve(cache_size=0)
        handle, expired = remind.start(**late), remind.start(**short)
        handle.wait_published("reminded", PATIENCE_SECONDS)
        post(handle.published()["url"], 5)
        self.assertEqual((self.finish(handle), self.finish(expired)), (5, "expired"))
        self.assertEqual(post(expired.published()["url"], 5), 410)

    def test_an_abandoned_callback_ends_with_its_task(self) -> None:
        @self.app.task
        async def impatient(rounds: int) -> None:
            hook = await callback()
            with self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(hook.result(), 0.1)
            if rounds:
                await continue_as_new(rounds - 1)

        crash_test(impatient, {"rounds": 1})
        self.serve()
        self.finish(impatient.start(1))
