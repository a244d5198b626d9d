"""What closures and methods change in their task's data is there in every replay."""

from __future__ import annotations

import asyncio
import contextlib
import io
import json
import threading
import unittest
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import standfast as sf
from function_harness import FunctionTest
from standfast import sync
from standfast.testing import crash_test, replay, run_task

app = sf.App()


@dataclass
class Mailer:
    sent: list[Any] = field(default_factory=list)
    requests: int = 0
    connection: Any = None

    @app.step
    async def send(self, to: str) -> str:
        self.requests += 1
        await asyncio.sleep(0)
        self.sent.append(to)
        return to.upper()

    @app.step(effect="irreversible")
    def post(self, to: str) -> None:
        self.connection = self.connection or threading.Lock()
        self.requests += 1

    @app.step
    def look(self, to: str) -> str:
        return to


SERVICES = {"mail": Mailer()}


def outcome(function: Any) -> Any:
    """Returns the task's result, which no crash may change."""
    return crash_test(app.task(name=f"task{len(app._handlers)}")(function)).output


class OwnData(unittest.TestCase):
    def test_closures_change_containers_variables_and_arguments(self) -> None:
        async def job() -> Any:
            names, table, total = ["ana"], dict[str, int](), 0

            async def count() -> None:
                nonlocal total
                total += len(names)

            await sf.run_step("load", lambda: names.extend(["bob"]))
            await sf.run_step("count", lambda: count())
            await sf.run_step("note", partial(table.update, {"a": 1}))
            await sf.run_step("clear", names.reverse)
            await sf.sleep("1h")
            return [names, table, total]

        self.assertEqual(outcome(job), [["bob", "ana"], {"a": 1}, 2])

    def test_a_module_s_object_is_added_as_a_copy_with_or_without_a_crash(self) -> None:
        async def job() -> Any:
            chosen: list[Any] = [1]
            await sf.run_step("choose", lambda: chosen.append({"mail": SERVICES["mail"]}))
            await sf.sleep("1h")
            (mailer := chosen[1]["mail"]).sent.append("mine")
            return [len(chosen), mailer is SERVICES["mail"], "mine" in SERVICES["mail"].sent]

        self.assertEqual(outcome(job), [2, False, False])

    def test_a_failed_closure_keeps_the_changes_of_its_last_attempt(self) -> None:
        def job() -> Any:
            tries: list[int] = []

            def fail() -> None:
                tries.append(number := sync.current_attempt().number)
                raise OSError if number == 1 else sf.Permanent("no")

            with contextlib.suppress(sf.StepFailed):
                sync.run_step("fail", fail)
            sync.sleep("1h")
            return tries

        self.assertEqual(outcome(job), [2])

    def test_parallel_methods_and_the_task_s_own_code_change_an_instance_once(self) -> None:
        async def job() -> Any:
            mailer, replies = Mailer(), []

            async def one(to: str) -> None:
                replies.append(await mailer.send(to))
                mailer.requests += 10

            await asyncio.gather(*map(one, "abc"))
            await mailer.post.aio("d")
            await sf.sleep("1h")
            return [mailer.requests, sorted(mailer.sent), sorted(replies)]

        self.assertEqual(outcome(job), [34, [*"abc"], [*"ABC"]])

    def test_closures_with_overlapping_variables_change_each_once(self) -> None:
        async def add(*lists: list[int]) -> None:
            await asyncio.sleep(0)
            for items in lists:
                items.append(1)

        async def job() -> Any:
            left, right = list[int](), list[int]()
            closures = partial(add, left), partial(add, right), partial(add, left, right)
            await asyncio.gather(*(sf.run_step("add", it) for it in closures))
            await sf.sleep("1h")
            return [left, right]

        self.assertEqual(outcome(job), [[1, 1]] * 2)

    def test_the_changes_of_synchronous_branches_are_not_taken_for_a_step_s(self) -> None:
        def job() -> Any:
            mailer = Mailer()
            sync.parallel(*(lambda to=to: mailer.sent.append(mailer.look(to)) for to in "abcd"))
            sync.sleep("1h")
            return sorted(mailer.sent)

        self.assertEqual(outcome(job), [*"abcd"])

    def test_the_worker_s_objects_are_neither_stored_nor_restored(self) -> None:
        @app.task
        async def shared() -> None:
            mailer = SERVICES["mail"]
            await mailer.send("secret")
            await sf.run_step("add", lambda: mailer.sent.append(object()))

        SERVICES["mail"] = Mailer()
        journal = run_task(shared).journal
        replay(shared, journal)
        self.assertEqual(len(SERVICES["mail"].sent), 2)
        self.assertNotIn("changes", json.dumps(journal))

    def test_a_change_that_cannot_be_stored_fails_the_first_run(self) -> None:
        async def job(is_file: bool) -> None:
            held, file = list[object](), io.StringIO()
            await sf.run_step("own", lambda: file.write("x") if is_file else held.append(object()))

        task = sf.App().task(job)
        for is_file, name in ((True, "file"), (False, "held")):
            with self.assertRaisesRegex(sf.StepFailed, f"cannot be recorded.*`{name}"):
                run_task(task, {"is_file": is_file})


class OnServer(FunctionTest):
    def test_a_cached_task_gets_the_changes_of_a_step_that_was_retried(self) -> None:
        @self.app.task
        async def job() -> list[int]:
            tries: list[int] = []

            async def flaky(number: int) -> None:
                tries.append(number)
                if sf.current_attempt().number <= number:
                    raise OSError

            retry: Any = {"backoff": "10ms"}
            await asyncio.gather(
                *(sf.run_step("own", partial(flaky, n), retry=retry) for n in (0, 1, 2))
            )
            await sf.sleep(0.01)
            return sorted(tries)

        for size in (0, 10):
            worker = self.serve(cache_size=size)
            self.assertEqual(self.finish(job.start()), [0, 1, 2])
            self.retire(worker)
