"""Each feature of Pydantic, dataclasses and `typing` round-trips, or is refused with its path."""

from __future__ import annotations

import json
import math
import os
import subprocess
import sys
import threading
import unittest
from collections.abc import Sequence
from dataclasses import InitVar, dataclass, field
from datetime import date, datetime, timezone
from decimal import Decimal
from functools import cached_property
from ipaddress import IPv4Address
from typing import Annotated, Any, Generic, Literal, TypeVar
from uuid import UUID, uuid4

import pydantic
from pydantic import BaseModel, Field, PrivateAttr, SecretStr

from codec_generator import BERLIN, Box, Color, Page, describe
from standfast import CodecError
from standfast._codec import Channel, decode, dumps, encode, json_schema, pack
from standfast._codec.identity import identity_of

T = TypeVar("T")
CALL, OUTPUT, EXTERNAL = Channel.CALL, Channel.OUTPUT, Channel.EXTERNAL
DAY = date(2026, 1, 2)
NOON = datetime(2026, 1, 2, 12, tzinfo=timezone.utc)


@dataclass
class Approved:
    by: str


@dataclass
class Denied:
    by: str


class Order(BaseModel):
    cents: int = Field(gt=0)
    currency: str = "USD"
    note: str | None = None


class GiftOrder(Order):
    wrapping: str


class Cart(BaseModel):
    orders: list[Order] = []
    decision: Approved | Denied | None = None
    extra: dict[str, Any] = {}


class Taxed(BaseModel):
    cents: int = Field(gt=0)

    @pydantic.field_validator("cents")
    @classmethod
    def add_tax(cls, cents: int) -> int:
        return cents * 2


class Tags(BaseModel):
    names: Annotated[list[str], pydantic.BeforeValidator(lambda text: text.split(","))]


class Counted(BaseModel):
    log: list[str] = []

    @pydantic.model_validator(mode="after")
    def count(self) -> Counted:
        self.log.append("validated")
        return self


class Holder(BaseModel):
    counted: Counted


class Aliased(BaseModel, serialize_by_alias=True):
    first: int = Field(validation_alias=pydantic.AliasPath("all", 0))
    second: int = Field(validation_alias=pydantic.AliasChoices("b", "c"), serialization_alias="d")


class Swapped(BaseModel):
    a: int = Field(alias="b")
    b: int = Field(alias="a")


class Shown(BaseModel, extra="forbid"):
    price: Decimal

    @pydantic.field_serializer("price")
    def show(self, price: Decimal) -> str:
        return f"${price:.0f}"

    @pydantic.computed_field  # type: ignore[prop-decorator]
    @cached_property
    def double(self) -> Decimal:
        return self.price * 2


class Flat(BaseModel):
    x: int

    @pydantic.model_serializer
    def flatten(self) -> str:
        return f"x={self.x}"


class Money:
    def __init__(self, text: str) -> None:
        self.text = text

    def __repr__(self) -> str:
        return self.text


class Invoice(BaseModel, arbitrary_types_allowed=True):
    total: Annotated[
        Money,
        pydantic.BeforeValidator(lambda it: Money(it) if isinstance(it, str) else it),
        pydantic.PlainSerializer(repr),
    ]
    order: Order


class Session(BaseModel):
    _visits: int = PrivateAttr(0)


class Guarded(BaseModel):
    _lock: Any = PrivateAttr(default_factory=threading.Lock)
    order: Order


class Login(BaseModel):
    password: SecretStr


class Key(BaseModel):
    raw: pydantic.SecretBytes


class Account(BaseModel):
    pin: int = Field(default=0, exclude=True)


class Measured(BaseModel):
    mean: float | None
    raw: bytes = b""
    count: int = 0


class Ticket(BaseModel):
    id: UUID = Field(default_factory=uuid4)
    url: pydantic.HttpUrl | None = None
    config: pydantic.Json[Any] = None


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"


Pet = Annotated[Cat | Dog, Field(discriminator="kind")]


@pydantic.dataclasses.dataclass(frozen=True)
class Slot:
    starts: datetime = Field(alias="from")
    minutes: Annotated[int, pydantic.AfterValidator(lambda it: it + 5)] = 0


@dataclass
class Hashed:
    password: InitVar[str]
    digest: int = field(init=False)

    def __post_init__(self, password: str) -> None:
        self.digest = len(password)


@dataclass
class Days(Box[date]):
    pass


@dataclass
class Tree(Generic[T]):
    value: T
    children: list[Tree[T]] = field(default_factory=list)


def visited() -> Session:
    session = Session()
    session._visits = 3
    return session


def built(cls: Any, **given: Any) -> Any:
    return cls(**given)


GIFT = GiftOrder(cents=1, wrapping="red")
CASES: list[tuple[Any, Any]] = [
    (Approved | Denied, Denied("ana")),
    (Order, GIFT),
    (Order | None, GIFT),
    (Cart, Cart(orders=[Order(cents=1), GIFT], decision=Denied("ana"), extra={"at": (NOON,)})),
    (Taxed, Taxed(cents=10)),
    (Tags, built(Tags, names="a,b")),
    (Holder, Holder(counted=Counted())),
    (Aliased, built(Aliased, all=[1], c=2)),
    (Swapped, Swapped(a=1, b=2)),
    (Shown, Shown(price=Decimal("1.25"))),
    (Flat, Flat(x=1)),
    (Invoice, Invoice(total=Money("1 EUR"), order=GIFT)),
    (Session, visited()),
    (Account, Account()),
    (Measured, Measured(mean=math.nan, raw=b"\xff", count=2**70)),
    (Ticket, built(Ticket, url="https://example.com/a", config='{"a": 1}')),
    (Order, Order.model_construct(cents=-1, currency=None)),
    (pydantic.RootModel[list[Order]], pydantic.RootModel[list[Order]]([Order(cents=1)])),
    (pydantic.RootModel[list[Order]], pydantic.RootModel[list[Order]]([GIFT])),
    (Page[date], Page[date](items=[DAY])),
    (list[Pet], [Dog(), Cat()]),
    (Slot, built(Slot, **{"from": NOON, "minutes": 1})),
    (Hashed, Hashed("word")),
    (Days, Days(DAY)),
    (Tree[date], Tree(DAY, [Tree(DAY)])),
    (str | datetime, NOON),
    (datetime | str, NOON.isoformat()),
    (list[int | float], [1, 1.0]),
    (list[int] | tuple[int, ...], (1,)),
    (list[str] | list[date], [DAY]),
    (dict[tuple[int, int], str], {(1, 2): "a"}),
    (dict[int | str, str], {1: "a", "1": "b"}),
    (pydantic.HttpUrl, pydantic.HttpUrl("https://example.com")),
    (pydantic.AwareDatetime, NOON),
    (IPv4Address, IPv4Address("192.0.2.1")),
    (Annotated[int, pydantic.AfterValidator(lambda it: it + 1)], 1),
    (dict[str, Any], {"$python": "tuple", "$value": [1]}),
]


def stored(value: Any, annotation: Any, channel: Channel = CALL) -> Any:
    return json.loads(dumps(pack(value, annotation, "value", channel)))


def carried(value: Any, annotation: Any, channel: Channel = CALL) -> Any:
    return decode(stored(value, annotation, channel), annotation, "value", channel)


class RoundTrips(unittest.TestCase):
    def test_between_python_functions_with_or_without_an_annotation(self) -> None:
        for declared, value in CASES:
            for annotation in (declared, Any):
                with self.subTest(value=value, annotation=annotation):
                    self.assertEqual(describe(carried(value, annotation)), describe(value))
                    dumps(identity_of(value))

    def test_an_annotated_result_for_any_reader(self) -> None:
        for annotation, value in CASES:
            with self.subTest(value=value):
                found = carried(value, annotation, OUTPUT)
                self.assertEqual(describe(found, details=False), describe(value, details=False))
        self.assertEqual(carried(visited(), Session, OUTPUT)._visits, 3)

    def test_a_signal_names_its_class_for_a_receiver_that_declares_it(self) -> None:
        cart = Cart(orders=[GIFT], decision=Denied("ana"), extra={"at": NOON})
        for annotation, value in [
            (list[Approved | Denied], [Denied("ana")]),
            (Order, GIFT),
            (Cart, cart),
            (Page[date], Page[date](items=[DAY])),
            (Box[date], Box(DAY)),
            (Invoice, Invoice(total=Money("1 EUR"), order=GIFT)),
            (dict[str, Any], {"$python": "tuple", "$value": [1]}),
        ]:
            found = decode(stored(value, Any, EXTERNAL), annotation, "signal", EXTERNAL)
            self.assertEqual(describe(found), describe(value))

    def test_a_private_resource_is_recreated(self) -> None:
        found = carried(Guarded(order=GIFT), Guarded)
        self.assertEqual((found.order, found._lock.locked()), (GIFT, False))

    def test_a_zone_decides_the_offset_after_arithmetic(self) -> None:
        for annotation in (datetime, pydantic.AwareDatetime):
            found = carried(datetime(2026, 1, 2, tzinfo=BERLIN), annotation)
            self.assertEqual(found.replace(month=7).isoformat(), "2026-07-02T00:00:00+02:00")

    def test_a_reply_that_openai_built_without_validation(self) -> None:
        from openai.types.responses import Response

        output = [{"type": "reasoning", "id": "r", "summary": []}, {"type": "new", "id": "n"}]
        sent: Any = {"id": "r", "created_at": 1, "status": "unheard_of", "output": output, "x": 1}
        reply = Response.construct(**sent)
        reply._request_id = "req"
        for annotation in (Response, Any):
            found = carried(reply, annotation)
            self.assertEqual((found, found._request_id), (reply, "req"))
            self.assertEqual(found.model_dump(exclude_unset=True, warnings=False), sent)

    def test_a_value_of_another_type_is_converted_to_its_annotation(self) -> None:
        self.assertEqual(carried({"cents": 1}, Order), Order(cents=1))
        self.assertEqual(carried(Approved("ana"), dict[str, str]), {"by": "ana"})
        self.assertEqual(carried((DAY,), list[date]), [DAY])
        self.assertEqual(carried(UUID(int=0), str), str(UUID(int=0)))
        self.assertEqual(carried(Denied("ana"), Approved), Denied("ana"))
        self.assertEqual(carried(Decimal(1), float), Decimal(1))
        self.assertIs(carried(Color.RED, str), Color.RED)
        self.assertEqual(carried((1,), Sequence[int]), (1,))


class Refusals(unittest.TestCase):
    def test_a_secret_is_never_stored(self) -> None:
        login = Login(password=SecretStr("made-up word"))
        for channel in (CALL, OUTPUT, EXTERNAL):
            for annotation in (list[Login], list[dict[str, str]], Any):
                with self.assertRaisesRegex(CodecError, r"value\[0\]\.password: secret .*name"):
                    pack([login], annotation, "value", channel)
            with self.assertRaisesRegex(CodecError, r"value\.raw: secret"):
                pack(built(Key, raw=b"made up"), Any, "value", channel)
            with self.assertRaisesRegex(CodecError, r"value\.item: secret"):
                pack(Box(login.password), Any, "value", channel)

    def test_a_value_that_would_be_lost_is_named(self) -> None:
        session = Session()
        vars(session)["_file"] = sys.stdin
        for value, message in [
            (Account(pin=7), r"value\.pin: .*`exclude=True`"),
            (Cart(extra={"a": object()}), r"value\.extra\.a: the type object"),
            (session, r"value\._file: "),
        ]:
            self.assertRaisesRegex(CodecError, message, pack, value, type(value), "value", CALL)
        self.assertRaisesRegex(
            CodecError, r"\.item: JSON has no inf", stored, Box(math.inf), Box, OUTPUT
        )
        cycle: Tree[int] = Tree(1)
        cycle.children.append(cycle)
        self.assertRaisesRegex(CodecError, "contains itself", pack, cycle, Any, "value", CALL)

    def test_pydantic_enforces_the_constraints_of_an_annotation(self) -> None:
        for channel in (CALL, EXTERNAL):
            with self.assertRaisesRegex(CodecError, r"(?s)counts\[1\]: .*greater than 0"):
                decode([1, -1], list[pydantic.PositiveInt], "counts", channel)
        self.assertEqual(decode({"kind": "dog"}, Pet | None, "pet", EXTERNAL), Dog())
        self.assertRaises(CodecError, carried, datetime(2026, 1, 2), pydantic.AwareDatetime)
        self.assertRaises(CodecError, carried, -1, Annotated[int | float, Field(gt=0)] | None)
        self.assertRaises(
            CodecError, carried, (), Annotated[Sequence[int], Field(min_length=1)] | None
        )

    def test_an_object_that_fits_two_classes_is_not_guessed(self) -> None:
        with self.assertRaisesRegex(CodecError, "fits Approved and Denied .*`Literal` field"):
            decode({"by": "ana"}, Approved | Denied, "answer", EXTERNAL)
        chosen = {"$python": "Denied", "by": "ana"}
        self.assertEqual(decode(chosen, Approved | Denied, "answer", EXTERNAL), Denied("ana"))
        self.assertEqual(decode(encode(GIFT, ""), Order | GiftOrder, "order", EXTERNAL), GIFT)

    def test_an_edit_of_stored_arguments_is_validated(self) -> None:
        edited = stored(Taxed(cents=10), Taxed)
        self.assertEqual(decode({**edited, "cents": 7}, Taxed, "order", CALL).cents, 7)
        self.assertRaises(CodecError, decode, {**edited, "cents": -7}, Taxed, "order", CALL)
        edited = {**stored(Order(cents=1), Order), "currency": "EUR"}
        found = decode(edited, Order, "order", CALL, may_be_edited=True)
        self.assertEqual(found.model_dump(exclude_unset=True), {"cents": 1, "currency": "EUR"})


class Markers(unittest.TestCase):
    def test_the_json_stays_plain_where_the_annotation_suffices(self) -> None:
        for annotation, value in [
            (list[Approved], [Approved("ana")]),
            (Order, Order(cents=1, currency="EUR", note="a")),
            (dict[date, tuple[int, Decimal]], {DAY: (1, Decimal(2))}),
            (Pet, Dog(kind="dog")),
            (datetime | date | None, DAY),
            (str | datetime, "a"),
        ]:
            self.assertEqual(stored(value, annotation), encode(value, ""))
        self.assertEqual(stored(Denied("a"), Approved | Denied), {"$python": "Denied", "by": "a"})
        expected = {"$python": {"unset": ["/currency"]}, "cents": 1, "currency": "USD"}
        self.assertEqual(stored(Order(cents=1), Order), expected)

    def test_other_readers_of_a_result_get_its_json_form(self) -> None:
        value = {"pair": (1, 2), "at": NOON, "order": GIFT, "by": {7: Denied("ana")}}
        self.assertEqual(stored(value, Any, OUTPUT), encode(value, ""))
        self.assertEqual(stored(Order(cents=1), Order, OUTPUT), encode(Order(cents=1), ""))
        shown = Shown(price=Decimal("1.25"))
        self.assertLessEqual(encode(shown, "").items(), stored(shown, Shown, OUTPUT).items())

    def test_external_data_cannot_choose_a_class_or_skip_validation(self) -> None:
        with self.assertRaisesRegex(CodecError, "sent as a Denied, .*`result_type`"):
            decode(stored(Denied("a"), Any), Any, "it", EXTERNAL)
        self.assertEqual(decode(stored(Denied("a"), Any), dict, "it", EXTERNAL), {"by": "a"})
        for marker in ({"form": "unvalidated"}, "dict", f"{__name__}:Cart"):
            with self.assertRaisesRegex(CodecError, "greater than 0"):
                decode({"$python": marker, "cents": -1}, Order, "order", EXTERNAL)
        with self.assertRaisesRegex(CodecError, r"order\.cents: validating Taxed again"):
            decode(stored(Taxed(cents=1), Any, EXTERNAL), Taxed, "order", EXTERNAL)
        with self.assertRaisesRegex(CodecError, "`_visits` of Session"):
            decode(stored(visited(), Any, EXTERNAL), Session, "session", EXTERNAL)
        forged = {"$python": {"form": "validated", "fields": {"cents": 900}}, "cents": 1}
        self.assertRaisesRegex(CodecError, "contradicts", decode, forged, Order, "it", EXTERNAL)
        nan = {"$python": {"type": "float", "text": True}, "$value": "nan"}
        self.assertRaises(CodecError, decode, [nan], tuple[float], "it", EXTERNAL)
        for foreign in ({"$python": "3.11", "a": 1}, {"$python": {"min": 3}}, {"$python": None}):
            self.assertEqual(decode(foreign, Any, "it", EXTERNAL), foreign)

    def test_a_marker_imports_nothing_and_names_only_data_classes(self) -> None:
        for name in ("this:Anything", "threading:Thread", "builtins:print"):
            with self.assertRaisesRegex(CodecError, f"stored as {name}, which is not defined"):
                decode({"$python": name}, Any, "result", CALL)
        self.assertNotIn("this", sys.modules)


class Releases(unittest.TestCase):
    def test_version_1_keeps_its_encoding_and_its_reading_of_unions(self) -> None:
        value = [Order(cents=1), (NOON,), Denied("ana")]
        order = {"cents": 1, "currency": "USD", "note": None}
        expected = [order, ["2026-01-02T12:00:00+00:00"], {"by": "ana"}]
        self.assertEqual(stored(value, Any, Channel.VERSION_1), expected)
        self.assertEqual(carried(Denied("a"), Approved | Denied, Channel.VERSION_1), Approved("a"))
        self.assertEqual(carried(-1, pydantic.PositiveInt, Channel.VERSION_1), -1)

    def test_the_identity_ignores_a_new_field_with_a_default(self) -> None:
        class Later(Order):
            gift: bool = False
            tags: list[str] = Field(default_factory=list)

        @dataclass
        class Noted(Approved):
            note: str = ""

        self.assertEqual(identity_of(Later(cents=1)), identity_of(Order(cents=1)))
        self.assertEqual(identity_of(Noted("ana")), identity_of(Approved("ana")))
        self.assertNotEqual(identity_of(Ticket()), identity_of(Ticket()))

    def test_sets_are_stored_alike_under_every_hash_seed(self) -> None:
        code = (
            "import pydantic, typing; from standfast._codec import *;"
            "from standfast._codec.identity import identity_of;"
            "M = pydantic.create_model('M', tags=(set[str], ...));"
            "value = [M(tags=set('abcdef')), {frozenset('ab'), frozenset('cd'), 'e'}];"
            "print(pack(value, typing.Any, '', Channel.CALL), identity_of(value),"
            "pack(value, typing.Any, ''))"
        )
        printed = {
            subprocess.check_output(
                [sys.executable, "-B", "-c", code], env={**os.environ, "PYTHONHASHSEED": seed}
            )
            for seed in "12"
        }
        self.assertEqual(len(printed), 1)


class Schemas(unittest.TestCase):
    def test_a_schema_describes_the_contents_of_containers(self) -> None:
        text = {"type": ["string"]}
        self.assertEqual(json_schema(list[str]), {"type": ["array"], "items": text})
        self.assertEqual(json_schema(Approved), {"type": ["object"], "properties": {"by": text}})
        self.assertEqual(json_schema(list[Order]), {"type": ["array"]})
