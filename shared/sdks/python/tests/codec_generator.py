"""Generates annotations and values for them, and compares values independently of the codec."""

from __future__ import annotations

import dataclasses
import itertools
import operator
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag, IntEnum
from fractions import Fraction
from functools import reduce
from pathlib import Path
from random import Random
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, TypeVar
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pydantic
from typing_extensions import TypeAliasType, TypedDict

T = TypeVar("T")
BERLIN = ZoneInfo("Europe/Berlin")
_numbers = itertools.count()


class Color(str, Enum):
    RED = "red"


class Level(IntEnum):
    LOW = 1


class Holiday(Enum):
    NEW_YEAR = date(2026, 1, 1)


class Access(Flag):
    READ = 1
    WRITE = 2


@dataclasses.dataclass
class Box(Generic[T]):
    item: T


class Page(pydantic.BaseModel, Generic[T]):
    items: list[T]


LEAVES: list[tuple[Any, list[Any]]] = [
    (type(None), [None]),
    (bool, [True, False]),
    (int, [0, 1, -7, 2**63]),
    (float, [1.0, -0.0, 2.5, 1e300]),
    (str, ["", "1", "red", "null", "2026-01-02", "2026-01-02T00:00:00", "aGk=", "$python", "ü😀"]),
    (bytes, [b"", b"hi", b"\xff\0"]),
    (date, [date(2026, 1, 2)]),
    (time, [time(1, 2), time(1, 2, 3, 4, timezone.utc)]),
    (timedelta, [timedelta(0), timedelta(days=-400, microseconds=1)]),
    (
        datetime,
        [
            datetime(2026, 1, 2),
            datetime(2026, 1, 2, tzinfo=timezone(timedelta(hours=-3))),
            datetime(2026, 7, 2, tzinfo=BERLIN),
            datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=BERLIN),
        ],
    ),
    (Decimal, [Decimal("1.10"), Decimal(1)]),
    (Fraction, [Fraction(1, 3), Fraction(1)]),
    (UUID, [UUID(int=7)]),
    (Path, [Path("a/b"), Path("1")]),
    (Color, [Color.RED]),
    (Level, [Level.LOW]),
    (Holiday, [Holiday.NEW_YEAR]),
    (Access, [Access.READ | Access.WRITE]),
    (Literal["red", 1, None], ["red", 1, None]),
    (Literal[Color.RED], [Color.RED]),
]

KEYS = ["a", "b c", "1", "$value", "$python", "a/b", ""]


@dataclasses.dataclass
class Sample:
    annotation: Any
    make: Callable[[], Any]


class Generator:
    """Without `opaque`, every part of a value has an annotation."""

    def __init__(self, seed: int, *, opaque: bool) -> None:
        self._random = Random(seed)
        self._kinds = [
            self._leaf,
            self._collection,
            self._set,
            self._tuple,
            self._mapping,
            self._union,
            self._union,
            self._twins,
            self._alias,
            self._generic,
            self._typed_dict,
            self._named_tuple,
            self._dataclass,
            self._model,
            self._model,
            *([self._opaque, self._abstract] if opaque else []),
        ]

    def sample(self, depth: int) -> Sample:
        return self._random.choice(self._kinds)(depth - 1) if depth > 0 else self._leaf(0)

    def _some(self, sample: Sample) -> list[Any]:
        return [sample.make() for _ in range(self._random.randrange(3))]

    def _leaf(self, _: int) -> Sample:
        annotation, values = self._random.choice(LEAVES)
        return Sample(annotation, lambda: self._random.choice(values))

    def _hashable(self, depth: int) -> Sample:
        one, other = self._leaf(0), self._leaf(0)
        pair = Sample(_of(tuple, one, other), lambda: (one.make(), other.make()))
        return self._random.choice([one, one, self._either([one, other]), pair])

    def _collection(self, depth: int) -> Sample:
        item, cls = self.sample(depth), self._random.choice([list, list, deque, tuple])
        annotation = _of(cls, item, ...) if cls is tuple else _of(cls, item)
        return Sample(annotation, lambda: cls(self._some(item)))

    def _set(self, depth: int) -> Sample:
        item, cls = self._hashable(depth), self._random.choice([set, frozenset])
        return Sample(_of(cls, item), lambda: cls(self._some(item)))

    def _tuple(self, depth: int) -> Sample:
        one, other = self.sample(depth), self.sample(depth)
        return Sample(_of(tuple, one, other), lambda: (one.make(), other.make()))

    def _mapping(self, depth: int) -> Sample:
        text = Sample(str, lambda: self._random.choice(KEYS))
        key, item = self._random.choice([text, self._hashable(depth)]), self.sample(depth)
        cls = self._random.choice([dict, dict, OrderedDict])
        return Sample(_of(cls, key, item), lambda: cls((k, item.make()) for k in self._some(key)))

    def _abstract(self, depth: int) -> Sample:
        item = self.sample(depth)
        makers: list[tuple[Any, Callable[[], Any]]] = [
            (_of(Sequence, item), lambda: tuple(self._some(item))),
            (_of(Sequence, item), lambda: deque(self._some(item), maxlen=5)),
            (_of(Mapping, str, item), lambda: defaultdict(list, a=item.make())),
            (dict[str, int], lambda: Counter("aab")),
        ]
        return Sample(*self._random.choice(makers))

    def _opaque(self, depth: int) -> Sample:
        return Sample(Any, self.sample(depth).make)

    def _either(self, options: list[Sample]) -> Sample:
        annotation = reduce(operator.or_, (option.annotation for option in options))
        return Sample(annotation, lambda: self._random.choice(options).make())

    def _union(self, depth: int) -> Sample:
        return self._either([self.sample(depth) for _ in range(self._random.randint(2, 3))])

    def _twins(self, depth: int) -> Sample:
        """A union of classes that have the same fields."""
        fields = self._fields(depth)
        kinds = [self._dataclass, self._model, self._typed_dict]
        return self._either([self._random.choice(kinds)(depth, fields) for _ in range(2)])

    def _alias(self, depth: int) -> Sample:
        inner = self.sample(depth)
        new_type: Any = NewType
        alias: Any = TypeAliasType
        options = [Annotated[inner.annotation, "note"], alias(_name(), inner.annotation)]
        if type(inner.annotation) is type and inner.annotation is not Any:
            options.append(new_type(_name(), inner.annotation))
        return Sample(self._random.choice(options), inner.make)

    def _generic(self, depth: int) -> Sample:
        item = self.sample(depth)
        if self._random.random() < 0.5:
            return Sample(_of(Box, item), lambda: Box(item.make()))
        page = _of(Page, item)
        return Sample(page, lambda: page.model_construct(items=self._some(item)))

    def _fields(self, depth: int) -> dict[str, Sample]:
        return {name: self.sample(depth) for name in "xyz"[: self._random.randint(1, 3)]}

    def _typed_dict(self, depth: int, fields: dict[str, Sample] | None = None) -> Sample:
        given = fields or self._fields(depth)
        create: Any = TypedDict
        return Sample(create(_name(), _annotations(given)), lambda: _values(given))

    def _named_tuple(self, depth: int) -> Sample:
        fields = self._fields(depth)
        create: Any = NamedTuple
        cls = create(_name(), list(_annotations(fields).items()))
        return Sample(cls, lambda: cls(**_values(fields)))

    def _dataclass(self, depth: int, fields: dict[str, Sample] | None = None) -> Sample:
        given, flip = fields or self._fields(depth), self._flip

        def count(record: Any) -> None:
            object.__setattr__(record, "runs", record.runs + 1)

        base = dataclasses.make_dataclass(
            _name(),
            [*_annotations(given).items(), ("runs", int, 0)],
            namespace={"__post_init__": count} if flip() else {},
            frozen=(frozen := flip()),
            slots=flip(),
        )
        sub = dataclasses.make_dataclass(_name(), [("more", int, 1)], bases=(base,), frozen=frozen)
        return Sample(base, lambda: (sub if flip() else base)(**_values(given)))

    def _model(self, depth: int, fields: dict[str, Sample] | None = None) -> Sample:
        given, flip = fields or self._fields(depth), self._flip
        counted: Any = Annotated[int, pydantic.AfterValidator(lambda runs: runs + 1)]
        hexadecimal: Any = Annotated[int, pydantic.PlainSerializer(hex)]
        extras: Any = {
            "note": (str | None, None),
            "currency": (str, "USD"),
            "id": (UUID, pydantic.Field(default_factory=uuid4)),
            "runs": (counted, 0),
            "mask": (hexadecimal, 10),
        }
        extras = {name: field for name, field in extras.items() if flip()}
        aliases = [{}, {}, {"alias": "A"}, {"validation_alias": "y"}, {"serialization_alias": "z"}]
        alias: Any = self._random.choice(aliases)
        declared: Any = {name: (sample.annotation, ...) for name, sample in given.items()}
        declared["x"] = (given["x"].annotation, pydantic.Field(**alias))
        config: Any = {"strict": flip(), "frozen": flip()}
        config["extra"] = self._random.choice(["allow", "forbid", "ignore"])
        base = pydantic.create_model(_name(), __config__=config, **declared, **extras)
        computed = pydantic.computed_field(return_type=int)(property(lambda _: 3))
        sub: Any = type(_name(), (base,), {"total": computed, "__module__": __name__})

        def make() -> Any:
            explicit = {"note": None, "currency": "USD", "runs": 5}
            values = {k: v for k, v in explicit.items() if k in extras and flip()}
            if config["extra"] == "allow" and flip():
                values[self._random.choice(KEYS)] = "extra"
            model = (sub if flip() else base).model_construct(**values)
            # Set directly, so that neither an alias nor Pydantic's coercion changes the values.
            vars(model).update(_values(given))
            model.__pydantic_fields_set__.update(given, values)
            return model

        return Sample(base, make)

    def _flip(self) -> bool:
        return self._random.random() < 0.3


def _name() -> str:
    return f"Generated{next(_numbers)}"


def _of(generic: Any, *arguments: Any) -> Any:
    given = tuple(it.annotation if isinstance(it, Sample) else it for it in arguments)
    return generic[given if len(given) > 1 else given[0]]


def _annotations(fields: dict[str, Sample]) -> dict[str, Any]:
    return {name: sample.annotation for name, sample in fields.items()}


def _values(fields: dict[str, Sample]) -> dict[str, Any]:
    return {name: sample.make() for name, sample in fields.items()}


def describe(value: Any, *, details: bool = True) -> Any:
    """Returns a value's types and contents. `details` adds unset fields and the names of zones."""

    def inner(part: Any) -> Any:
        return describe(part, details=details)

    name = type(value).__name__
    if isinstance(value, pydantic.BaseModel):
        state = {k: v for k, v in vars(value).items() if k in type(value).model_fields}
        state |= value.model_extra or {}
        hidden = (sorted(value.model_fields_set), value.__pydantic_private__) if details else ()
        return name, inner(state), hidden
    if dataclasses.is_dataclass(value):
        return name, [inner(getattr(value, field.name)) for field in dataclasses.fields(value)]
    if isinstance(value, Mapping):
        entries = sorted(([inner(k), inner(v)] for k, v in value.items()), key=repr)
        return name, entries, getattr(value, "default_factory", None)
    if isinstance(value, (set, frozenset)):
        return name, sorted(map(inner, value), key=repr)
    if isinstance(value, (list, tuple, deque)):
        return name, list(map(inner, value)), getattr(value, "maxlen", None)
    if isinstance(value, (datetime, time)):
        return name, value.isoformat(), details and getattr(value.tzinfo, "key", None)
    return name, repr(value)
