"""The function runtime, and the API of the test kit."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import itertools
import json
import sys
import tempfile
import time
import unittest
from collections.abc import AsyncIterator, Callable
from datetime import datetime, timedelta
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any

from typing_extensions import assert_type

import standfast as sf
from standfast import sync
from standfast._durations import parse_duration
from standfast.testing import (
    EXPIRE,
    After,
    Cancel,
    Modify,
    Reject,
    ReplayMismatch,
    TaskStuck,
    UnusedScript,
    crash_test,
    replay,
    run_handler,
    run_task,
)

app = sf.App()
names = (f"task{number}" for number in itertools.count())


def task(function: Callable[..., Any]) -> sf.Task[..., Any]:
    return app.task(name=next(names))(function)


@app.step
async def double(n: int) -> int:
    sf.current_attempt().cost(usd=0.1)
    return n * 2


@app.step(effect="irreversible", approval={"expires": "1d"})
def pay(amount: Decimal) -> Decimal:
    return amount


class Runtime(unittest.TestCase):
    def test_outside_a_task_an_unguarded_step_is_a_plain_function(self) -> None:
        self.assertEqual(assert_type(asyncio.run(double(2)), int), 4)
        self.assertEqual(assert_type(double.blocking(2), int), 4)
        self.assertEqual(assert_type(pay.function(Decimal(1)), Decimal), 1)
        self.assertEqual(run_handler(double, {"n": 2}).cost, {"usd": 0.1})
        self.assertTrue(inspect.iscoroutinefunction(double))
        self.assertEqual(list(inspect.signature(double).parameters), ["n"])

    def test_slow_code_before_a_timeout_adds_no_call(self) -> None:
        async def flow() -> int:
            asyncio.get_running_loop().call_later(3600, int)
            time.sleep(0.1)
            return await asyncio.wait_for(double(1), 3600)

        entries = run_task(task(flow)).journal["entries"]
        self.assertEqual([entry["step"] for entry in entries], ["double-1"])

    def test_asyncio_combinators_survive_crashes(self) -> None:
        async def twice(n: int) -> int:
            return await double(await double(n))

        async def flow() -> list[int]:
            found = list(await asyncio.gather(twice(1), twice(2)))
            found += sorted([await c for c in asyncio.as_completed([double(5), double(6)])])
            return [*found, await asyncio.to_thread(double.blocking, 7)]

        self.assertEqual(crash_test(task(flow)).output, [4, 8, 10, 12, 14])

    if sys.version_info >= (3, 11):

        def test_a_task_group_cancels_its_other_calls(self) -> None:
            async def flow() -> None:
                with contextlib.suppress(Exception):
                    async with asyncio.TaskGroup() as group:
                        group.create_task(sf.sleep("9d"))
                        group.create_task(pay.aio(Decimal(1)))

            entries = crash_test(task(flow)).journal["entries"]
            self.assertEqual([e["status"] for e in entries], ["expired", "cancelled"])

    def test_synchronous_branches_overlap_and_race(self) -> None:
        def branch(n: int) -> int:
            sync.sleep(timedelta(hours=n))
            return double.blocking(n)

        def flow() -> list[int]:
            winner = sync.race(partial(branch, 9), partial(branch, 1))
            return [winner, *sync.parallel(partial(branch, 3), partial(branch, 2))]

        run = crash_test(task(flow))
        self.assertEqual((run.output, run.elapsed), ([2, 6, 4], timedelta(hours=4)))
        self.assertEqual(run.cost, {"usd": 0.3})

    def test_short_non_durable_waits_do_not_disturb_replay(self) -> None:
        async def stream() -> AsyncIterator[int]:
            await asyncio.sleep(0.005)
            yield await double(1)
            await asyncio.to_thread(int)
            yield await double(2)

        async def collect() -> list[int]:
            return [n async for n in stream()]

        async def flow() -> Any:
            return await asyncio.gather(collect(), sf.sleep("1h"))

        self.assertEqual(crash_test(task(flow)).output, [[2, 4], None])

    def test_discarded_code_runs_no_steps(self) -> None:
        async def flow() -> None:
            try:
                await sf.sleep(1)
            except BaseException:
                await double(0)
            finally:
                await double(1)

        def blocking() -> None:
            try:
                sync.sleep(1)
            finally:
                double.blocking(1)

        for function in (flow, blocking):
            self.assertEqual(crash_test(task(function)).steps, [("double", {"n": 1})])

    def test_calls_beyond_the_open_limit_are_held_back(self) -> None:
        async def flow() -> int:
            return len(await asyncio.gather(*(sf.sleep(1) for _ in range(1001))))

        run = run_task(task(flow))
        self.assertEqual((run.output, run.elapsed), (1001, timedelta(seconds=2)))

    def test_misuse_is_explained(self) -> None:
        forgotten = []

        async def nested() -> None:
            await sf.run_step("outer", lambda: double(1))

        async def unencodable() -> None:
            await sf.call("double", {"n": object()})

        async def forgets() -> None:
            forgotten.append(double(1))

        async def impersonates() -> Any:
            return {"$continued_as": "another"}

        for function, message in [
            (nested, "inside step outer-1"),
            (unencodable, r"cannot encode args\.n"),
            (forgets, "double-1 was never awaited"),
            (impersonates, "reserved field"),
        ]:
            self.assertRaisesRegex(sf.StandfastError, message, run_task, task(function))
        forgotten[0].close()
        self.assertRaisesRegex(sf.UsageError, "inside a running", sf.sleep, 1)
        self.assertRaisesRegex(ValueError, "another task or step", app.step, double.function)
        self.assertRaisesRegex(TypeError, "unknown option 'retries'", double.options, retries=1)
        self.assertRaisesRegex(TypeError, "needs an `effect`", double.options, undo=double)


class Kit(unittest.TestCase):
    def test_approvals_signals_and_input_are_scripted(self) -> None:
        def flow() -> list[Any]:
            found: list[Any] = [sync.wait_for_signal("go"), sync.request_input("Which?")]
            for _ in range(4):
                try:
                    found.append(str(pay(Decimal(5)) + 1))
                except sf.Rejected as error:
                    found.append(error.note)
                except sf.Expired:
                    found.append(sync.now().day)
            return found

        answers = [True, Modify({"amount": 2}), Reject("no"), EXPIRE]
        run = crash_test(task(flow), approvals={pay: answers}, signals={"go": [0]}, inputs=["a"])
        self.assertEqual(run.output, [0, "a", "6", "3", "no", 2])
        self.assertEqual(len(run.effects), 2)
        self.assertRaisesRegex(TaskStuck, "signal.go-1", run_task, task(flow))

    def test_unknown_approvals_are_rejected(self) -> None:
        flow = task(lambda: pay(Decimal(5)))
        unknown: list[Any] = ["reject", "expire", {"reject": "no"}, Reject, {"modify": {}}, None, 1]
        for answer in unknown:
            for answers in (answer, [True, answer]):
                with self.subTest(answers), self.assertRaisesRegex(TypeError, "True, False, Rej"):
                    run_task(flow, approvals={pay: answers})
        self.assertRaises(sf.Rejected, run_task, flow, approvals={pay: False})

    def test_durations_have_the_grammar_of_the_server(self) -> None:
        minutes = {"5 minutes": 5, "1h 30m": 90, "1.5h": 90, "1w": 10080, "60000ms": 1}
        for text, expected in {**minutes, "PT5M": 5, "P1DT1H": 1500}.items():
            self.assertEqual(parse_duration(text), timedelta(minutes=expected))
        for text in ("", "5", "1 month", "30m1h", "1.h", "P", "P1M", "P1DT"):
            self.assertRaisesRegex(ValueError, "invalid duration", parse_duration, text)

    def test_fakes_are_retried_like_steps(self) -> None:
        @task
        async def flow(raises: bool = False) -> int:
            return await double.options(raise_on_failure=raises)(1)

        self.assertEqual(run_task(flow, fakes={double: [OSError(), 7]}).output, 7)
        self.assertEqual(run_task(flow, fakes={"double-1": lambda n: -n}).output, -1)
        self.assertRaises(TaskStuck, run_task, flow, fakes={double: OSError()})
        with self.assertRaises(sf.StepFailed):
            run_task(flow, {"raises": True}, fakes={double: OSError()})

    def test_child_tasks_share_the_clock_across_continuations(self) -> None:
        @task
        async def child(n: int) -> int:
            await sf.sleep(n)
            return n

        async def flow(total: int = 0) -> Any:
            total += sum(await asyncio.gather(child(1), child(2)))
            if total < 6:
                await sf.continue_as_new(total)
            await child.start_async(total)
            return [str(await sf.uuid()), await sf.random()]

        run = crash_test(task(flow))
        self.assertEqual((run.started, run.elapsed.seconds), ([(child.name, {"n": 6})], 4))

    def test_the_crash_test_finds_non_determinism(self) -> None:
        counter = itertools.count()

        async def argument() -> None:
            await double(next(counter))

        async def result() -> int:
            return await double(1) + next(counter)

        self.assertRaisesRegex(ReplayMismatch, "double-1", crash_test, task(argument))
        self.assertRaisesRegex(AssertionError, "changed the result", crash_test, task(result))

    def test_replay_checks_new_code_against_a_saved_journal(self) -> None:
        version = "original"

        @task
        async def flow() -> None:
            if version == "inserted" or (version == "patched" and await sf.patched("wait")):
                await sf.sleep(1)
            if version != "removed":
                await double(2 if version == "changed" else 1)

        with tempfile.TemporaryDirectory() as directory:
            saved = Path(directory) / "journal.json"
            saved.write_text(json.dumps(run_task(flow).journal))
            for version in ("inserted", "removed", "changed"):
                with self.subTest(version):
                    self.assertRaisesRegex(ReplayMismatch, "double-1", replay, flow, saved)
            version = "patched"
            replay(flow, saved)
        self.assertEqual(crash_test(flow).elapsed.seconds, 1)

    def test_patched_is_decided_per_scope_and_is_true_outside_a_task(self) -> None:
        @task
        async def flow() -> None:
            for name in "aab":
                with sf.scope(name):
                    self.assertTrue(await sf.patched("v2"))

        markers = [entry["step"] for entry in crash_test(flow).journal["entries"]]
        self.assertEqual(markers, ["a.patched.v2-1", "b.patched.v2-1"])
        asyncio.run(flow.function())
        self.assertIs(sync.patched("v2"), True)

    def test_misspelled_fakes_and_approvals_are_rejected(self) -> None:
        flow = task(lambda: sync.call("remote"))
        with self.assertWarnsRegex(UnusedScript, "'pay-2' in `approvals`"):
            run_task(flow, fakes={"remote": 1}, approvals={"pay-2": True})
        with self.assertRaisesRegex(ValueError, "`fakes` has 'remtoe'"):
            run_task(flow, fakes={"remtoe": 1})
        with self.assertRaisesRegex(ValueError, "`approvals` has 'pya'"):
            run_task(flow, fakes={"remote": 1}, approvals={"pya": True})

    def test_a_synchronous_task_calls_starts_and_loses_children(self) -> None:
        child = task(lambda n: 2 // n)

        def flow() -> Any:
            with self.assertRaises(sf.ChildFailed) as caught:
                child(0)
            child.start(3)
            return [caught.exception.task, *sync.parallel(partial(child, 1), partial(child, 2))]

        run = run_task(task(flow))
        self.assertEqual(run.output[1:], [2, 1])
        self.assertIn(run.output[0], run.journal["entries"][0]["message"])
        self.assertEqual(run.started, [(child.name, {"n": 3})])

    def test_delayed_answers_race_native_timers_in_skipped_time(self) -> None:
        @task
        async def flow() -> list[Any]:
            await asyncio.sleep(3600)
            found = []
            for call in (partial(pay.aio, Decimal(1)), partial(double, 1), partial(wait, "go")):
                with contextlib.suppress(asyncio.TimeoutError):
                    found.append(str(await asyncio.wait_for(call(), 600)))
            return found

        def run(delay: str, signal: str) -> tuple[Any, int, int]:
            run = crash_test(
                flow,
                approvals={pay: After(delay, True)},
                fakes={double: After(delay, 7)},
                signals={"go": [After(signal, "sent")]},
            )
            return run.output, len(run.effects), run.elapsed // timedelta(minutes=1)

        wait = sf.wait_for_signal
        self.assertEqual(run("9m", "80m"), (["1", "7", "sent"], 1, 80))
        with self.assertWarnsRegex(UnusedScript, "'go' in `signals`"):
            self.assertEqual(run("11m", "1d"), ([], 0, 90))

    def test_a_cancellation_reaches_a_real_step_and_reports_refused_calls(self) -> None:
        stopped = []

        async def hang() -> None:
            try:
                await asyncio.Event().wait()
            finally:
                stopped.append(True)

        @task
        async def flow() -> None:
            try:
                await sf.run_step("hang", hang)
            finally:
                await double(1)

        with self.assertRaisesRegex(AssertionError, "cleanup failed.*double"):
            run_task(flow, cancel=0.3)
        self.assertEqual(stopped, [True])

    def test_slow_fakes_overlap_and_time_out_in_skipped_time(self) -> None:
        def minutes(fake: Any, **options: Any) -> float:
            calls = [partial(double.options(**options).blocking, n) for n in (1, 1, 2)]
            run = run_task(task(lambda: sync.parallel(*calls)), fakes={double: fake})
            return run.elapsed / timedelta(minutes=1)

        self.assertEqual(minutes(After("1m", 0)), 1)
        self.assertEqual(minutes(After("3d", 0), timeout="4d"), 3 * 24 * 60)
        self.assertEqual(minutes([0, 0, After("1h"), 0], timeout={"heartbeat": "59s"}), 1)
        with self.assertRaisesRegex(TaskStuck, "timed out"):
            minutes(After("1m", 0), timeout={"total": "30s"})

    def test_a_task_fails_by_its_own_options(self) -> None:
        nap = task(lambda hours: sync.sleep(3600 * hours) or 1 / 0)
        late = nap.options(deadline=datetime.now() + timedelta(hours=2), retry=1)
        self.assertEqual(run_task(late, {"hours": 1}, check=False).status, "blocked")
        self.assertRaisesRegex(sf.TaskFailed, "deadline", run_task, late, {"hours": 3})
        run = run_task(late.options(on_failure="fail"), {"hours": 1}, check=False)
        self.assertEqual((run.status, type(run.error)), ("failed", ZeroDivisionError))
        stuck = task(asyncio.Event().wait).options(timeout="1ms", retry=1)
        self.assertRaisesRegex(TaskStuck, "exceeded its `timeout`", run_task, stuck)

    def test_an_uncertain_effect_is_checked_instead_of_repeated(self) -> None:
        sent: list[str] = []

        def send(key: str) -> int:
            sent.append(key)
            raise OSError

        def book() -> int:
            return sync.current_attempt().effect("book", "checkable", 1, send, check=sent.count)

        run = run_task(task(lambda: sync.run_step("book", book)))
        self.assertEqual((run.output, len(sent)), (1, 1))

    def test_a_step_can_add_steps(self) -> None:
        def adds() -> None:
            sync.current_attempt().add_step({"id": "more", "uses": "double", "args": {"n": 2}})

        run = run_task(task(lambda: sync.run_step("adds", adds)))
        self.assertEqual(run.steps, [("adds", None), ("double", {"n": 2})])

    def test_conditions_and_limit_keys_are_whole_expressions(self) -> None:
        echo = task(lambda text: text).options(complete_when="input.text.startsWith('t')")
        self.assertEqual(run_task(echo, {"text": "text"}).output, "text")
        self.assertRaisesRegex(TaskStuck, "is false", run_task, echo, {"text": "other"})
        limited = double.options(concurrency={"max": 1, "key": "${{ args.n % 2 }}"}).blocking
        flow = task(lambda: sync.parallel(*(partial(limited, n) for n in (1, 2, 3))))
        self.assertEqual(run_task(flow, fakes={double: After("1m", 0)}).elapsed.seconds, 120)

    def test_draining_lets_a_running_step_finish(self) -> None:
        flow = task(lambda: [double.blocking(n) for n in (1, 2)])
        for cancel, seconds in ((Cancel("10s"), 10), (Cancel("10s", "drain"), 60)):
            run = run_task(flow, fakes={double: After("1m", 0)}, cancel=cancel)
            self.assertEqual((run.status, run.elapsed.seconds), ("cancelled", seconds))
            self.assertEqual(run.steps, [("double", {"n": 1})])

    def test_the_server_rejects_invalid_options_and_answers(self) -> None:
        flow = task(lambda: sync.request_input("How many?", result_type=int))
        with self.assertRaisesRegex(sf.ApiError, "limit"):
            run_task(flow.options(lease={"limit": {"usd": 1}}))
        self.assertRaisesRegex(AssertionError, "not accept 'x'", run_task, flow, inputs=["x"])
        self.assertRaises(sf.Skipped, run_task, flow, inputs=[Reject("no")])

    def test_steps_and_tasks_of_other_apps_need_fakes(self) -> None:
        other = sf.App(name="other").task(name="elsewhere")(lambda n: n)
        flow = task(lambda: [other(1), sync.call("http", {"url": "https://example.test"})])
        run = crash_test(flow, fakes={other: After("1h", 5), "http-1": [{"status": 200}]})
        self.assertEqual((run.output, run.elapsed.seconds), ([5, {"status": 200}], 3600))
        self.assertRaisesRegex(TaskStuck, "no task elsewhere", run_task, flow)
        self.assertRaisesRegex(TaskStuck, "no step http", run_task, flow, fakes={other: 5})
        self.assertRaises(sf.ChildFailed, run_task, flow, fakes={other: OSError()})

    def test_the_run_includes_children_and_earlier_generations(self) -> None:
        async def work() -> None:
            attempt = sf.current_attempt()
            attempt.cost(usd=1, tokens=5)
            attempt.log("line")
            attempt.emit("chunk")
            await attempt.source("crm", "2")

        child = task(lambda: sync.run_step("work", work))

        async def flow(last: bool = False) -> None:
            await child()
            if not last:
                await sf.continue_as_new(True)

        run = crash_test(task(flow))
        self.assertEqual((run.cost, run.sources), ({"usd": 2, "tokens": 10}, {"crm": "2"}))
        self.assertEqual((run.logs, run.chunks), (["line"] * 2, ["chunk"] * 2))

    def test_a_crash_uses_no_retry_and_takes_no_time(self) -> None:
        flow = task(lambda: [double.blocking(1), sync.now().isoformat()]).options(retry=1)
        self.assertEqual(crash_test(flow).output, [2, "2030-01-01T00:00:00+00:00"])

    def test_a_decision_against_a_step_that_never_asks_fails_the_test(self) -> None:
        with self.assertRaisesRegex(AssertionError, "ran without asking"):
            run_task(task(lambda: double.blocking(1)), approvals={double: False})
