"""Turns in combination with the SDK's other features, on a server and in the test kit."""

from __future__ import annotations

import functools
import unittest
from collections.abc import Iterator
from datetime import date
from typing import Any

from pydantic import BaseModel

import standfast as sf
from function_harness import FunctionTest
from harness import PATIENCE_SECONDS
from standfast.testing import (
    After,
    ReplayMismatch,
    TaskStuck,
    UnusedScript,
    crash_test,
    replay,
    run_task,
)


class Booking(BaseModel):
    day: date


class Trip(BaseModel):
    bookings: list[Booking] = []
    tags: set[str] = set()


class NamedTrip(Trip):
    name: str = "unnamed"


FIRST, SECOND = Booking(day=date(2030, 1, 1)), Booking(day=date(2030, 1, 2))


class TurnTest(FunctionTest):
    def reply(self, chat: Any, message: Any, key: str = "k") -> Any:
        return self.finish(chat.send(key, message).task(PATIENCE_SECONDS))

    def deployment(self, build: str) -> sf.App:
        self.app = sf.App(self.server.url, self.server.token, queue=self.queue, build=build)
        self.addCleanup(self.app.client.close)
        return self.app

    def test_keys_do_not_share_a_constant_initial_state(self) -> None:
        prompt = ["system"]

        @self.app.conversation(state=lambda: prompt)
        async def private(history: list[str], message: str) -> list[str]:
            history.append(message)
            return history

        self.serve()
        self.reply(private, "secret", "a")
        self.assertEqual(self.reply(private, "hi", "b"), ["system", "hi"])

    def test_decorators_middleware_and_models(self) -> None:
        def logged(function: Any) -> Any:
            @functools.wraps(function)
            async def wrapper(*args: Any, **kwargs: Any) -> Any:
                return await function(*args, **kwargs)

            return wrapper

        @self.app.middleware
        def connect(call: sf.CallInfo) -> Iterator[None]:
            call.inject(db=f"db-{sf.conversation_key()}")
            yield

        @self.app.conversation(busy="steer")
        @logged
        async def plan(trip: Trip, booking: Booking, db: str = sf.INJECTED) -> Booking:
            trip.bookings += [booking, *await sf.new_messages()]
            trip.tags.add(db)
            return trip.bookings[-1]

        turn, _ = plan.send("k", FIRST), plan.send("k", SECOND)
        self.serve(cache_size=0)
        self.assertEqual(turn.result(PATIENCE_SECONDS), SECOND)
        self.reply(self.client.conversation("plan"), {"day": "2030-01-01"})
        self.assertEqual(plan.state("k"), Trip(bookings=[FIRST, SECOND, FIRST], tags={"db-k"}))

    def test_new_code_continues_a_turn_and_reads_the_old_state(self) -> None:
        @self.deployment("v1").conversation(name="trip")
        async def old(trip: Trip, booking: Booking) -> None:
            trip.bookings.append(booking)
            if booking == SECOND:
                await sf.wait_for_signal("go")

        worker = self.serve()
        self.reply(old, FIRST)
        self.suspended(task := old.send("k", SECOND).task(PATIENCE_SECONDS), "signal.go-1")
        self.retire(worker)
        broken: Any = self.deployment("v2").conversation(name="trip")(lambda trip, booking: None)
        self.assertRaises(ReplayMismatch, replay, broken, task.id)

        @self.deployment("v3").conversation(name="trip", busy="steer")
        async def new(trip: NamedTrip, renamed: Booking) -> str:
            trip.bookings += [renamed, *await sf.new_messages()]
            if trip.bookings == [FIRST, SECOND]:
                await sf.wait_for_signal("go")
            return trip.name

        replay(new, task.id)
        self.serve()
        task.signal("go")
        self.assertEqual(self.reply(new, FIRST), "unnamed")
        self.assertEqual(new.state("k").bookings, [FIRST, SECOND, FIRST])

    def test_turns_share_a_workspace_and_can_run_child_tasks(self) -> None:
        @self.app.step(workspace=True)
        async def write(name: str) -> list[str]:
            folder = sf.current_attempt().workspace
            (folder / name).touch()
            return sorted(it.name for it in folder.iterdir())

        @self.app.task
        async def count(history: list[str]) -> int:
            return len(history + await sf.new_messages())

        @self.app.conversation(busy="steer")
        async def files(history: list[str], name: str) -> Any:
            history.append(name * 300)
            return [await count(history), await write(name) if name else None]

        turns = [files.send("k", name) for name in ("a", "", "b")]
        self.serve(cache_size=0)
        self.assertEqual(turns[-1].result(PATIENCE_SECONDS), [3, ["a", "b"]])
        self.assertEqual(self.reply(files, "c", "other"), [1, ["c"]])
        files.close("k")
        self.assertEqual(self.reply(files, "d"), [1, ["d"]])

    def test_a_turn_whose_step_fails_saves_nothing(self) -> None:
        @self.app.step
        async def fail() -> None:
            raise sf.Permanent("no")

        @self.app.conversation(on_failure="fail")
        async def failing(history: list[str], message: str) -> None:
            history.append(message)
            await fail()

        self.serve()
        self.assertRaises(sf.TaskFailed, self.reply, failing, "a")
        self.assertEqual(failing.state("k"), [])
        self.assertEqual(run_task(failing, {"message": "a"}, check=False).state, [])

    def test_a_turn_cannot_continue_as_new(self) -> None:
        @self.app.conversation
        async def endless(history: list[str], message: str) -> None:
            await sf.continue_as_new(history, message)

        self.serve()
        self.assertIn("conversation", str(self.blocked(endless.send("k", "a").task())))

    def test_a_retried_step_can_signal_its_keys_in_another_order(self) -> None:
        keys = ["a", "b"]

        @self.app.step(retry={"backoff": "1ms"})
        def notify() -> list[bool]:
            sent = [self.client.signal("paid", key=key, keep="1h") for key in keys]
            keys.reverse()
            if keys[0] == "b":
                raise OSError
            return [it.get("duplicate", False) for it in sent]

        caller = self.app.task(name="caller")(lambda: notify())
        self.serve()
        self.assertEqual(self.finish(caller.start()), [True, True])


class KitTest(unittest.TestCase):
    def define(self, **options: Any) -> Any:
        app = sf.App()

        @app.step(cost={"usd": 1})
        async def think(history: list[str]) -> int:
            return len(history)

        @app.conversation(**options)
        async def chat(history: list[str], text: str) -> str:
            history += [text, *await sf.new_messages()]
            await sf.sleep("1m")
            history += ["later", *await sf.new_messages()]
            return f"{sf.conversation_key()}: {await think(history)}"

        return chat

    def test_a_turn_gets_a_state_and_steering_messages(self) -> None:
        chat = self.define(busy="steer")
        state = run_task(chat, {"message": "a" * 300}).state
        messages = ["c", After("30s", "d")]
        run = crash_test(chat, {"message": "b"}, key=7, state=state, messages=messages)
        self.assertEqual((run.output, run.state), ("7: 6", [*state, "b", "c", "later", "d"]))
        self.assertEqual(run.steps, [("think", {"history": run.state})])
        replay(chat, run.journal)

    def test_a_stopped_turn_keeps_its_changes(self) -> None:
        run = run_task(self.define(), {"message": "b"}, state=["a"], cancel="30s")
        self.assertEqual((run.status, run.state), ("cancelled", ["a", "b"]))

    def test_mistakes_are_reported(self) -> None:
        input = {"message": "a"}
        self.assertRaisesRegex(ValueError, "busy", self.define, busy="stear")
        self.assertRaisesRegex(TypeError, "steer", run_task, self.define(), input, messages=["b"])
        with self.assertRaisesRegex(TaskStuck, r"\(limit\)"):
            run_task(self.define(budget={"usd": 0.5}), input)
        with self.assertWarnsRegex(UnusedScript, "messages"):
            run_task(self.define(busy="steer"), input, messages=[After("1h", "b")])
