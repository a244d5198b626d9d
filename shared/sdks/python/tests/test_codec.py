"""Values survive a round trip through JSON, or fail with their path."""

from __future__ import annotations

import json
import random
import unittest
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, TypeVar
from uuid import UUID

from pydantic import BaseModel, Field
from typing_extensions import NotRequired, TypedDict

from standfast import CodecError
from standfast._codec import decode, dumps, encode, json_schema

T = TypeVar("T")
OrderId = NewType("OrderId", UUID)
DAY = date(2026, 1, 2)
NOON = datetime(2026, 1, 2, 12, tzinfo=timezone.utc)


class Color(str, Enum):
    RED = "red"


@dataclass
class Node:
    price: Decimal
    kind: Literal["node"] = "node"
    children: list[Node] = field(default_factory=list)
    visits: int = field(init=False, default=0)


@dataclass
class Page(Generic[T]):
    items: list[T]


class Point(NamedTuple):
    x: float
    day: date


class Row(TypedDict):
    day: NotRequired[date]


class Model(BaseModel, strict=True):
    sent_at: datetime = Field(alias="sentAt")


SAMPLES: list[tuple[Any, Any]] = [
    (int, 2**64 - 1),
    (str, "müller\u2028😀\0"),
    (datetime, NOON),
    (date, DAY),
    (time, time(1, 2)),
    (timedelta, timedelta(days=-400, microseconds=1)),
    (timedelta, timedelta(0)),
    (timedelta, timedelta(seconds=100)),
    (Decimal, Decimal("1.10")),
    (OrderId, UUID(int=7)),
    (Path, Path("a/b")),
    (bytes, b"\0\xff"),
    (Color, Color.RED),
    (frozenset[int], frozenset({1, 2})),
    (dict[date, bool], {DAY: True}),
    (Node, Node(Decimal(1), children=[Node(Decimal(2))])),
    (Page[date], Page([DAY])),
    (Point, Point(0.5, DAY)),
    (Row, {"day": DAY}),
    (Model, Model(sentAt=NOON)),
    (Annotated[date, {}], DAY),
    (date | None, None),
    (Page[date] | Node, Node(Decimal(1))),
]


def nest(annotation: Any, value: Any) -> list[tuple[Any, Any]]:
    return [
        (list[annotation], [value]),
        (Sequence[annotation], [value, value]),
        (deque[annotation], deque([value])),
        (tuple[annotation, ...], (value,)),
        (tuple[int, annotation], (1, value)),
        (Mapping[str, annotation], {"a b": value}),
        (dict[int, annotation], {7: value}),
    ]


class Codec(unittest.TestCase):
    def test_values_round_trip_at_any_depth(self) -> None:
        seeded = random.Random(1)
        for annotation, value in SAMPLES * 5:
            for _ in range(4):
                wire = json.loads(dumps(encode(value, "input")))
                decoded = decode(wire, annotation, "input")
                self.assertEqual(
                    (decoded, dumps(encode(decoded, ""))), (value, dumps(wire)), annotation
                )
                annotation, value = seeded.choice(nest(annotation, value))

    def test_the_wire_form_is_plain_json(self) -> None:
        values = [NOON, timedelta(seconds=1.5), Decimal("1.10"), b"hi", {"b", "a"}, {None: 1}]
        expected = ["2026-01-02T12:00:00+00:00", "PT1.5S", "1.10", "aGk=", ["a", "b"], {"null": 1}]
        self.assertEqual(encode(values, "input"), expected)
        self.assertEqual(decode("2026-01-02T12:00:00.000Z", datetime, "input"), NOON)

    def test_an_encoding_error_names_the_path(self) -> None:
        for bad in (
            object(),
            float("nan"),
            2**64,
            "\ud83d",
            {1: 1, "1": 2},
            {(1,): 1},
            iter("a"),
            Node,
        ):
            with self.assertRaisesRegex(CodecError, r"output\.rows\[1\]\['a b'\]: "):
                encode({"rows": [0, {"a b": bad}]}, "output")
        cycle: list[Any] = []
        cycle.append(cycle)
        self.assertRaisesRegex(CodecError, "contains itself", encode, cycle, "output")

    def test_a_decoding_error_names_the_path(self) -> None:
        for child, message in [
            ({"price": "x"}, "price: expected a Decimal"),
            ({}, "missing.*price"),
            ({"price": 1, "prize": 1}, "prize"),
            (3, "expected an object"),
        ]:
            with self.assertRaisesRegex(CodecError, rf"input\.children\[0\].*{message}"):
                decode({"price": 1, "children": [child]}, Node | None, "input")

    def test_plain_annotations_are_not_enforced(self) -> None:
        self.assertEqual(decode({"n": 1}, dict[str, str], "input"), {"n": 1})

    def test_an_annotation_names_the_json_types_that_it_accepts(self) -> None:
        cases: list[tuple[Any, list[str]]] = [
            (bool, ["boolean"]),
            (float | None, ["null", "number"]),
            (Literal[1, "a"], ["integer", "string"]),
            *((annotation, ["string"]) for annotation in (str, Color, Decimal, OrderId, date)),
            (Sequence[int], ["array"]),
            (Node, ["object"]),
            (Annotated[dict[str, int], "counts"], ["object"]),
            (Any, []),
            (int | BaseModel, []),
        ]
        for annotation, expected in cases:
            self.assertEqual(json_schema(annotation).get("type", []), expected, annotation)
