"""A value arrives with its type, built in or through a codec, or is refused with the remedy."""

from __future__ import annotations

import json
import math
import unittest
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta, tzinfo
from decimal import Decimal
from importlib import import_module
from types import MappingProxyType
from typing import Any
from unittest.mock import patch

import pydantic
from sqlmodel import Field, Relationship, Session, SQLModel, create_engine

import standfast as sf
from codec_generator import Box, Color, describe
from function_harness import FunctionTest
from standfast import CodecError, register_codec
from standfast._codec import Channel, decode, dumps, encode, json_schema, pack, registry
from standfast._codec.annotations import Unresolved
from standfast._codec.identity import identity_of
from standfast._codec.salvage import salvage
from standfast.testing import crash_test, replay, run_task

np, pd = import_module("numpy"), import_module("pandas")  # pandas has no type annotations.
CALL, OUTPUT, EXTERNAL = Channel.CALL, Channel.OUTPUT, Channel.EXTERNAL


def stored(value: Any, annotation: Any = Any, channel: Channel = CALL) -> Any:
    return json.loads(dumps(pack(value, annotation, "value", channel)))


def carried(value: Any, annotation: Any = Any, channel: Channel = CALL) -> Any:
    return decode(stored(value, annotation, channel), annotation, "value", channel)


class Holder(pydantic.BaseModel):
    item: Any


class Money:
    def __init__(self, amount: Decimal, color: Color | None = None) -> None:
        self.amount, self.color = amount, color

    def __repr__(self) -> str:
        return f"Money({self.amount!r}, {self.color!r})"


class Tip(Money):
    pass


def register_money(test: unittest.TestCase) -> None:
    test.addCleanup(registry.codecs.pop, Money)
    register_codec(Money, vars, lambda data: Money(Decimal(data["amount"]), data.get("color")))


class Codecs(unittest.TestCase):
    def test_the_refusal_names_the_path_and_the_function(self) -> None:
        with self.assertRaisesRegex(CodecError, r"value\.a\[0\]: .*register_codec\(Money, "):
            stored({"a": [Money(Decimal(1))]})
        with self.assertRaisesRegex(CodecError, r"price: .*register_codec\(Money, "):
            decode({"amount": 1}, Money | None, "price", EXTERNAL)

    def test_a_registered_class_arrives_wherever_it_is(self) -> None:
        register_money(self)
        money = Money(Decimal("1.10"), Color.RED)
        for annotation, value in [
            (Money, money),
            (Money | dict[str, str] | None, money),
            (dict[str, list[Money]], {"a": [money]}),
            (Box[Money], Box(money)),
            (Holder, Holder(item=money)),
        ]:
            for found in (
                carried(value),
                *(carried(value, annotation, it) for it in (CALL, OUTPUT)),
            ):
                self.assertEqual(describe(found), describe(value))
        self.assertNotEqual(identity_of(money), identity_of(Money(Decimal(2), Color.RED)))

    def test_other_languages_read_and_write_the_encoded_value(self) -> None:
        register_money(self)
        money, plain = Money(Decimal(1)), {"amount": "1", "color": None}
        self.assertEqual([stored(money, it, OUTPUT) for it in (Money, Any)], [plain, plain])
        self.assertEqual((encode(money, "it"), json_schema(Money)), (plain, {}))
        for sent in (plain, stored(money, Any, EXTERNAL)):
            self.assertEqual(repr(decode(sent, Money, "it", EXTERNAL)), repr(money))
        with self.assertRaisesRegex(CodecError, "`decode` of Money raised KeyError"):
            decode({}, Money, "it", EXTERNAL)
        with self.assertRaisesRegex(CodecError, "sent as a Money, .*`result_type`"):
            decode(stored(money), Any, "it", EXTERNAL)

    def test_a_codec_that_changes_the_class_fails_the_first_run(self) -> None:
        register_money(self)
        self.assertRaisesRegex(CodecError, "this Tip as a Money", stored, Tip(Decimal(1)))

    def test_a_reader_without_the_codec_says_so(self) -> None:
        register_money(self)
        data = stored(Money(Decimal(1)))
        with patch.dict(registry.codecs, clear=True):
            self.assertRaisesRegex(CodecError, "not registered here", decode, data, Any, "it", CALL)

    def test_results_from_before_the_registration_stay_readable(self) -> None:
        earlier = stored(Box(1), Box)
        self.addCleanup(registry.codecs.pop, Box)
        register_codec(Box, lambda it: [it.item], lambda data: Box(*data))
        self.assertEqual(
            [decode(it, Box, "", CALL) for it in (earlier, stored(Box(1)))], [Box(1)] * 2
        )

    def test_a_standard_type_cannot_be_registered(self) -> None:
        for cls in (dict, object, date):
            self.assertRaisesRegex(TypeError, "is fixed", register_codec, cls, str, str)


class Label(str):
    pass


class Rows(list[int]):
    cursor = ""


class Moment(datetime):
    pass


class Summer(tzinfo):
    def utcoffset(self, at: datetime | None) -> timedelta | None:
        return timedelta(hours=at.month // 7) if at else None

    def dst(self, at: datetime | None) -> None: ...

    def tzname(self, at: datetime | None) -> None: ...


class Tensor:
    def tolist(self) -> list[int]:
        return [1]


class Conversions(unittest.TestCase):
    def test_only_an_annotation_converts_a_value(self) -> None:
        for value, annotation, expected in [
            (Label("a"), str, "a"),
            (Rows([1]), list[int], [1]),
            (Moment(2026, 1, 2), datetime, datetime(2026, 1, 2)),
            (range(1, 2), Sequence[int], [1]),
            ({1: 2}.keys(), list[int], [1]),
            (MappingProxyType({"a": 1}), Mapping[str, int], {"a": 1}),
            (Tensor(), list[int], [1]),
        ]:
            with self.subTest(value=value):
                self.assertEqual(describe(carried(value, annotation)), describe(expected))
                for whole in (Box(value), Holder(item=value)):
                    with self.assertRaisesRegex(CodecError, r"value\.item: .* would arrive as a"):
                        stored(whole)

    def test_a_detail_that_would_be_lost_is_refused(self) -> None:
        page = Rows([1])
        page.cursor = "next"
        for value, message in [
            (Tensor(), "register_codec"),
            (page, "would lose its attributes"),
            (defaultdict(lambda: 1), "convert it with `dict`"),
            (datetime(2026, 1, 2, tzinfo=Summer()), "`astimezone`"),
        ]:
            self.assertRaisesRegex(CodecError, message, stored, value, type(value))
        with self.assertRaisesRegex(CodecError, "TYPE_CHECKING"):
            decode("2026-01-02", Unresolved("name 'date' is not defined"), "day", EXTERNAL)

    def test_numbers_that_json_lacks_arrive(self) -> None:
        for annotation in (Any, list[float], list[int | None]):
            numbers = [math.nan, -math.inf, 2**70]
            self.assertEqual(describe(carried(numbers, annotation)), describe(numbers))


def sales() -> Any:
    days = pd.date_range("2026-10-24", periods=3, tz="Europe/Berlin", unit="ns")
    columns = {
        "price": [0.1 + 0.2, math.inf, np.nan],
        "name": ["tea", None, "é"],
        "stock": pd.array([2**60 + 1, None, 0], "Int64"),
        "band": pd.cut([1, 5, 9], 2),
        "at": pd.to_datetime(["2030-01-01", None, "2030-01-02"]),
        "wait": pd.to_timedelta([1, None, 3], "s"),
        "mixed": [Decimal("1.50"), {"on": date(2026, 1, 2)}, 2**70],
    }
    return pd.DataFrame(columns, index=days + pd.Timedelta(1))


def exact(value: Any) -> Any:
    return type(value), repr(value), str(getattr(value, "dtypes", getattr(value, "dtype", "")))


class Tables(unittest.TestCase):
    def test_they_keep_their_types_with_or_without_an_annotation(self) -> None:
        frame = sales()
        grouped = frame.groupby(["name", "band"], observed=True).agg({"price": ["sum", "max"]})
        tables = [frame, frame[:0], frame[["name", "name"]], grouped, frame.price, frame.columns]
        arrays = [np.array([1, 2]), np.eye(2, dtype="float32"), np.empty((0, 3)), np.array(1.5)]
        arrays += [np.array(["a", "é"]), np.array([1j]), np.array([{}, None]), np.array([True])]
        scalars = [np.int8(1), np.float64("nan"), np.float32(0.1), np.True_, np.str_("a")]
        scalars += [np.datetime64("2026-01-02"), frame.index[0], pd.Timedelta(1), pd.NaT, pd.NA]
        for value in [*tables, pd.Series([1, 2], name="n"), *arrays, *scalars]:
            with self.subTest(value=value):
                cls = type(value)
                found = [carried(value), carried(value, cls), carried(value, cls | None)]
                found += [carried(Holder(item=value)).item, carried(value, cls, OUTPUT)]
                found.append(decode(stored(value, Any, EXTERNAL), cls, "signal", EXTERNAL))
                self.assertEqual(list(map(exact, found)), [exact(value)] * 6)
                self.assertEqual(dumps(identity_of(found[0])), dumps(identity_of(value)))

    def test_records_keep_their_missing_cells(self) -> None:
        rows = sales().to_dict("records")
        self.assertEqual(repr(carried(rows, list[dict[str, Any]])), repr(rows))

    def test_approvers_and_other_languages_can_read_the_cells(self) -> None:
        array = np.array([1, 2])
        self.assertEqual(stored(array), {"$python": "numpy.array[int64]", "$value": [1, 2]})
        self.assertEqual([stored(array, it, OUTPUT) for it in (np.ndarray, Any)], [[1, 2]] * 2)
        self.assertIn(
            '"n":{"array[int64]":[1,2]}', dumps(stored(pd.DataFrame({"n": array}))).decode()
        )

    def test_an_annotation_converts_in_both_directions(self) -> None:
        self.assertEqual(exact(carried(np.float64(1), float)), exact(1.0))
        self.assertEqual(exact(carried(np.array([1]), list[int])), exact([1]))
        small = import_module("numpy.typing").NDArray[np.uint8]
        self.assertEqual(exact(decode([1], small, "it", EXTERNAL)), exact(np.array([1], "uint8")))
        frame = decode([{"n": 1}], pd.DataFrame, "it", EXTERNAL)
        self.assertEqual(exact(frame), exact(pd.DataFrame({"n": [1]})))
        for data, annotation in [([1.5], small), ([1, "a"], np.ndarray), ("no", np.bool_)]:
            self.assertRaisesRegex(CodecError, "expected", decode, data, annotation, "", EXTERNAL)

    def test_the_identity_covers_the_labels(self) -> None:
        self.assertNotEqual(*(identity_of(pd.Series([1], [label])) for label in "ab"))

    def test_other_objects_of_those_packages_are_refused(self) -> None:
        for value in (pd.DataFrame([object()]), np.ma.array([1]), sales().groupby("name")):
            self.assertRaisesRegex(CodecError, r"value\[0\]: .* cannot be stored", stored, [value])


class Invoice(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    paid: bool = False


class Line(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    invoice_id: int = Field(foreign_key="invoice.id")
    invoice: Invoice = Relationship()


class Shown(pydantic.BaseModel):
    paid: bool = False


class Statement(pydantic.BaseModel):
    invoices: list[Invoice]


@dataclass
class Basket:
    items: list[str] = field(default_factory=list)


class PartialRecords(unittest.TestCase):
    def setUp(self) -> None:
        engine = create_engine("sqlite://")
        self.addCleanup(engine.dispose)
        SQLModel.metadata.create_all(engine)
        self.session, self.invoice = Session(engine), Invoice(paid=True)
        self.addCleanup(self.session.close)
        self.statement = Statement(invoices=[self.invoice])
        self.session.add(self.invoice)
        self.session.commit()

    def test_a_committed_row_is_refused_until_it_is_loaded(self) -> None:
        for value, annotation in [
            *((self.invoice, it) for it in (Invoice, Invoice | None, Any, dict, Shown)),
            *((self.statement, it) for it in (Statement, Any, dict)),
            (Holder(item=self.invoice), Holder),
        ]:
            for channel in (CALL, OUTPUT, EXTERNAL):
                with self.subTest(annotation=annotation, channel=channel):
                    with self.assertRaisesRegex(CodecError, r"\.id: .*not loaded.*refresh"):
                        stored(value, annotation, channel)
        self.assertEqual(salvage(self.invoice), {"id": None, "paid": None})
        self.session.refresh(self.invoice)
        self.assertEqual(carried(self.invoice, Invoice).model_dump(), {"id": 1, "paid": True})
        self.session.expire(self.invoice, ["paid"])
        self.assertRaisesRegex(CodecError, r"value\.paid: ", stored, self.invoice)

    def test_a_relationship_would_arrive_empty(self) -> None:
        for value in (line := Line(id=1, invoice_id=1), Holder(item=line)):
            self.assertRaisesRegex(CodecError, r"\.invoice: .*register_codec\(Line", stored, value)

    def test_any_record_that_lacks_a_field_with_a_default_is_refused(self) -> None:
        for record, name in [(Shown(paid=True), "paid"), (Basket(["tea"]), "items")]:
            del vars(record)[name]
            self.assertRaisesRegex(CodecError, rf"value\.{name}: .*not loaded", stored, record)


class Tasks(FunctionTest):
    def test_values_survive_every_crash(self) -> None:
        register_money(self)

        def values() -> list[Any]:
            return [sales(), np.eye(2, dtype="uint8"), Money(Decimal(1)), math.nan]

        @self.app.task
        async def job() -> str:
            return repr(await self.echo(await sf.run_step("load", values)))

        self.assertEqual(crash_test(job).output, repr(values()))

    def test_a_step_cannot_register_a_codec(self) -> None:
        @self.app.task
        async def job() -> None:
            with self.assertRaisesRegex(sf.StepFailed, "at module level"):
                await sf.run_step("late", lambda: register_codec(Tip, vars, Tip))

        run_task(job)

    def test_an_older_journal_keeps_its_conversions_and_fingerprints(self) -> None:
        values: list[Any] = [range(2), Label("a"), pd.Series([1], ["a"]), np.int8(1)]

        @self.app.task
        async def job() -> Any:
            return await self.echo(values), date(2026, 1, 2)

        with patch("standfast._functions.driver.RUNTIME", 4):
            with patch("standfast._functions.execution.RUNTIME", 4):
                run = run_task(job)
        self.assertEqual(run.output, [[[0, 1], "a", [1], 1], "2026-01-02"])
        replay(job, run.journal)
        values[:] = run.output[0]
        replay(job, run.journal)
