"""Values and errors keep their types between a client, tasks and steps, and across a replay."""

from __future__ import annotations

import asyncio
import json
import unittest
import urllib.error
from collections import OrderedDict
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from email.message import Message
from types import SimpleNamespace
from typing import Any

from pydantic import BaseModel, SecretStr, create_model, field_validator

import standfast as sf
from codec_generator import BERLIN, describe
from function_harness import FunctionTest
from harness import PATIENCE_SECONDS
from standfast._codec.exceptions import read_data
from standfast._worker.outcomes import completion_of


@dataclass
class Approved:
    by: str


@dataclass
class Denied:
    by: str


class Order(BaseModel):
    cents: int
    currency: str = "USD"


class TaxedOrder(Order):
    @field_validator("cents")
    @classmethod
    def add_tax(cls, cents: int) -> int:
        return cents * 2


class Charge(BaseModel):
    id: str
    key: SecretStr | None = None


class Declined(sf.Permanent):
    def __init__(self, code: str, amount: Decimal) -> None:
        super().__init__("declined")
        self.code, self.amount = code, amount


class Values(FunctionTest):
    def blocked(self, handle: sf.TaskHandle[Any]) -> sf.TaskBlocked:
        with self.assertRaises(sf.TaskBlocked) as raised:
            handle.result(PATIENCE_SECONDS)
        return raised.exception

    def test_values_keep_their_types_at_every_boundary_and_in_a_replay(self) -> None:
        untyped = (TaxedOrder(cents=1), datetime(2026, 7, 1, tzinfo=BERLIN), {7: {"$python": "a"}})
        seen: list[Any] = []

        @self.app.step(queue=f"{self.queue}-other")
        def review(order: Order, decision: Approved | Denied) -> Approved | Denied:
            seen.append(order)
            return decision

        @self.app.task
        async def child(value: Any) -> Any:
            return value

        @self.app.task
        async def job(order: Order) -> tuple[Order, Approved | Denied, Approved | Denied]:
            decision = await review.aio(order, Denied("step"))
            closure = sf.run_step("closure", lambda: untyped)
            results = await asyncio.gather(self.echo(untyped), child(untyped), closure)
            either: Any = Approved | Denied
            signal = await sf.wait_for_signal("go", result_type=either)
            seen.extend(results)
            return order, decision, signal

        self.serve(cache_size=0)
        order = TaxedOrder(cents=5)
        handle = job.start(order)
        self.suspended(handle, "signal.go-1")
        handle.signal("go", Denied("signal"))
        self.assertEqual(self.finish(handle), (order, Denied("step"), Denied("signal")))
        self.assertEqual(describe(seen), describe([order, untyped, untyped, untyped]))

    def test_the_server_keeps_the_order_of_keys_and_the_kind_of_numbers(self) -> None:
        value = {"b": [1, 1.0, -0.0, 2**63, 1e300], "a": OrderedDict(z=1, y=2)}

        @self.app.task
        async def job(given: Any) -> str:
            echoed = await self.echo(given)
            await sf.wait_for_signal("go")
            return repr(echoed)

        self.serve(cache_size=0)
        handle = job.start(value)
        self.suspended(handle, "signal.go-1")
        handle.signal("go")
        self.assertEqual(self.finish(handle), repr(value))

    def test_local_classes_are_found_from_string_annotations(self) -> None:
        @dataclass
        class Visit:
            day: date

        @self.app.task
        async def job(visit: Visit) -> int:
            return visit.day.year

        self.serve()
        handle = self.client.start_function(
            "job", {"visit": {"day": "2026-01-02"}}, queue=self.queue
        )
        self.assertEqual(self.finish(handle), 2026)

    def test_a_class_that_a_new_worker_would_lack_is_not_named(self) -> None:
        def late(**fields: Any) -> Any:
            return create_model("Late", __base__=Order, **fields)(cents=1)

        @self.app.task
        async def job() -> None:
            self.runs.append(await sf.run_step("same", late))
            for result_type in (None, Order):
                with self.assertRaisesRegex(sf.StepFailed, "restore this Late.*at module level"):
                    await sf.run_step("more", lambda: late(more=(int, 2)), result_type=result_type)

        self.serve()
        self.finish(job.start())
        self.assertEqual(self.runs, [Order(cents=1)])

    def test_other_callers_get_the_json_form_of_what_has_no_annotation(self) -> None:
        @self.app.step
        async def pair() -> Any:
            return 1, date(2026, 1, 2)

        @self.app.task
        async def job(is_by_name: bool) -> Any:
            return await (sf.call("pair") if is_by_name else pair())

        self.serve()
        self.assertEqual(self.finish(job.start(True)), [1, "2026-01-02"])
        self.assertIn(
            "would get this date in its JSON form", self.blocked(job.start(False)).message
        )

    def test_arguments_must_fit_inside_their_containers(self) -> None:
        @self.app.task
        async def tagged(tags: list[str]) -> list[str]:
            return tags

        self.serve()
        plan = {"function": "tagged", "arguments": {"tags": '["a"]'}}
        self.assertEqual(self.finish(self.client.start_plan(plan)), ["a"])
        with self.assertRaisesRegex(sf.ApiError, "/arguments/tags"):
            self.client.start_plan({**plan, "arguments": {"tags": "[true]"}})
        unchecked = {"function": "tagged", "input": {"tags": [True]}, "wait_for_handlers": True}
        blocked = self.blocked(self.client.start_plan(unchecked))
        self.assertIn("tags[0]: expected a string", blocked.message)

    def test_an_effect_keeps_its_receipt_if_the_result_is_refused(self) -> None:
        @self.app.step(effect="irreversible")
        async def pay() -> Charge:
            self.runs.append("paid")
            return Charge(id="ch_1", key=SecretStr("made-up word"))

        @self.app.task
        async def job() -> Charge:
            return await pay()

        self.serve()
        handle = job.start()
        error = self.blocked(handle)
        self.assertRegex(error.message, r"effect happened.*output\.key: secret")
        self.assertEqual(error.data, {"receipt": {"id": "ch_1", "key": None}})
        self.rewind(handle, "pay-1")
        self.assertEqual((self.finish(handle), self.runs), (Charge(id="ch_1"), ["paid"]))

    def test_an_undo_step_receives_the_result_with_its_type(self) -> None:
        @self.app.step
        async def release(order: Order) -> None:
            self.runs.append(order)

        @self.app.step(effect="irreversible", undo=release)
        async def reserve() -> Order:
            return TaxedOrder(cents=1)

        @self.app.task
        async def job() -> None:
            await reserve()
            await sf.wait_for_signal("go")

        self.serve()
        handle = job.start()
        self.suspended(handle, "signal.go-1")
        handle.cancel(mode="undo")
        self.assertRaises(sf.TaskCancelled, handle.result, PATIENCE_SECONDS)
        self.assertEqual(describe(self.runs), describe([TaxedOrder(cents=1)]))

    def test_a_task_reads_the_data_of_a_failed_step_or_child(self) -> None:
        @self.app.step
        async def charge() -> None:
            raise Declined("low_balance", Decimal("1.10"))

        @self.app.task
        async def child() -> None:
            await charge()

        @self.app.task
        async def job() -> None:
            for call in (charge, child):
                try:
                    await call()
                except sf.CallError as error:
                    self.runs.append((type(error).__name__, error.type, error.data))

        self.serve()
        self.finish(job.start())
        data = {"code": "low_balance", "amount": Decimal("1.10")}
        expected = [("StepFailed", "Declined", data), ("ChildFailed", "Declined", data)]
        self.assertEqual(self.runs[-2:], expected)


class ErrorData(unittest.TestCase):
    def data(self, error: BaseException, **attributes: Any) -> dict[str, Any]:
        vars(error).update(attributes)
        stored = completion_of(error)["error"].get("data", {})
        return read_data(json.loads(json.dumps(stored)))

    def test_credentials_and_live_objects_are_omitted(self) -> None:
        word = "made-up word"
        found = self.data(
            RuntimeError(),
            headers={"X-Key": word},
            api_key=word,
            login=SecretStr(word),
            response=SimpleNamespace(status_code=402, headers={"X-Key": word}),
            body={"code": "c", "total_tokens": 3, "echo": {"Authorization": word}},
            url="https://user:word@example.com/a?key=word",
            _private=word,
        )
        body = {"code": "c", "total_tokens": 3, "echo": {}}
        self.assertEqual(found, {"status_code": 402, "body": body, "url": "https://example.com/a"})
        headers = Message()
        headers["Set-Cookie"] = word
        error = urllib.error.HTTPError("https://example.com/?key=word", 404, "gone", headers, None)
        self.assertNotIn("word", str(self.data(error)))
        self.assertEqual(self.data(error)["code"], 404)

    def test_built_in_fields_are_data(self) -> None:
        expected = {"errno": 2, "strerror": "missing", "filename": "a"}
        self.assertEqual(self.data(OSError(2, "missing", "a")), expected)

    def test_a_large_field_does_not_cost_the_others(self) -> None:
        self.assertEqual(self.data(ValueError(), code=1, page="x" * 20_000), {"code": 1})
