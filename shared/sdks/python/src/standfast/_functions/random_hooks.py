"""Connects the standard library's randomness to `task_clock`. Outside a function, nothing changes.

`secrets`, `SystemRandom`, `uuid4` and NumPy's `default_rng` all read `os.urandom`.
"""

from __future__ import annotations

import _random
import functools
import importlib
import os
import random
import uuid
from typing import Any

from .._agents.imports import after_import
from .clock import Clock, task_clock, unrecorded
from .redirects import Hook, redirect, redirect_methods

_FLOAT_BITS = 53
_SEED_BITS = 256
_GREGORIAN_OFFSET = 0x01B21DD213814000
"""The Unix epoch in the time of a UUID: 100 ns intervals since 1582."""

_FUNCTIONS: dict[str, Any] = {"urandom": os.urandom, **vars(random), **vars(uuid)}
"""Taken at import, because a test may have replaced some by the time that a task runs."""


@functools.cache
def cover_randomness() -> None:
    _cover_standard_library()
    after_import("numpy", _cover_numpy)


def _cover_standard_library() -> None:
    shared = _FUNCTIONS["_inst"]  # The functions of `random` are its methods.
    shared.__class__ = _SharedRandom
    redirect(_FUNCTIONS["random"], lambda _: shared.random)
    redirect(_FUNCTIONS["getrandbits"], lambda _: shared.getrandbits)
    redirect(_FUNCTIONS["urandom"], _urandom)
    for name, make in (("uuid1", _uuid1), ("uuid6", _uuid6), ("uuid7", uuid7)):
        if name in _FUNCTIONS:  # They read the host's address, or the process's previous value.
            redirect(_FUNCTIONS[name], functools.partial(in_task, make))
    _seed_new_generators()


def _cover_numpy(_: object) -> None:
    """Its functions are the methods of a shared generator, which pandas and SciPy use too."""
    with unrecorded():  # The import seeds that generator, and a task's code may be importing it.
        module = importlib.import_module("numpy.random")

    def drawing(real: Hook) -> Hook:
        @functools.wraps(real)
        def hook(shared: Any, /, *args: Any, **kwargs: Any) -> Any:
            if not (clock := task_clock()):
                return real(shared, *args, **kwargs)
            clock.numpy = clock.numpy or module.RandomState(list(clock.draw("numpy", 32)))
            return real(clock.numpy, *args, **kwargs)

        return hook

    methods = {k: v for k, v in vars(module.RandomState).items() if not k.startswith("_")}
    redirect_methods(module.mtrand._rand, {k: drawing(v) for k, v in methods.items()})


def _bits(clock: Clock, kind: str, count: int) -> int:
    return int.from_bytes(clock.draw(kind, (count + 7) // 8), "big") >> (-count % 8)


class _Source(_random.Random):
    """Comes between `random.Random` and its state, which a function must not share."""

    __slots__ = ()

    def random(self) -> float:
        if not (clock := task_clock()):
            return super().random()
        if clock.generator:
            return float(clock.generator.random())
        return _bits(clock, "random", _FLOAT_BITS) / (1 << _FLOAT_BITS)

    def getrandbits(self, count: int, /) -> int:
        if not (clock := task_clock()) or count <= 0:
            return super().getrandbits(count)
        if clock.generator:
            return int(clock.generator.getrandbits(count))
        return _bits(clock, f"{count} bits", count)

    def seed(self, value: Any = None, /) -> None:
        if clock := task_clock():
            clock.generator = None if value is None else _generator(value)
        else:
            super().seed(value)

    def getstate(self) -> Any:
        return _own_generator(clock).getstate() if (clock := task_clock()) else super().getstate()

    def setstate(self, state: Any, /) -> None:
        if clock := task_clock():
            _own_generator(clock).setstate(state)
        else:
            super().setstate(state)


def _generator(seed: Any) -> _random.Random:
    generator = _random.Random()
    generator.seed(seed)
    return generator


def _own_generator(clock: Clock) -> Any:
    clock.generator = clock.generator or _generator(_bits(clock, "generator", _SEED_BITS))
    return clock.generator


class _SharedRandom(random.Random, _Source):
    @property
    def gauss_next(self) -> Any:
        """`gauss` draws two values, and keeps the second here."""
        return clock.next_gauss if (clock := task_clock()) else vars(self)["gauss_next"]

    @gauss_next.setter
    def gauss_next(self, value: float | None) -> None:
        if clock := task_clock():
            clock.next_gauss = value
        else:
            vars(self)["gauss_next"] = value


def _seed_new_generators() -> None:
    initialize = random.Random.__init__

    @functools.wraps(initialize)
    def seeding(self: random.Random, x: Any = None) -> None:
        clock = task_clock() if x is None else None
        initialize(self, _bits(clock, "generator", _SEED_BITS) if clock else x)

    random.Random.__init__ = seeding  # type: ignore[method-assign]


def _urandom(real: Hook) -> Hook:
    def urandom(size: int, /) -> Any:
        clock = task_clock()
        return clock.draw(f"{size} bytes", size) if clock and size > 0 else real(size)

    return urandom


def in_task(make: Hook, real: Hook) -> Hook:
    def hook(*args: Any, **kwargs: Any) -> Any:
        return make(clock, *args, **kwargs) if (clock := task_clock()) else real(*args, **kwargs)

    return hook


def _uuid1(clock: Clock, node: int | None = None, clock_seq: int | None = None) -> uuid.UUID:
    at = clock.read() * 10 + clock.count("uuid1") + _GREGORIAN_OFFSET
    node = _bits(clock, "node", 48) | 1 << 40 if node is None else node  # Marks it as random.
    sequence = _bits(clock, "sequence", 14) if clock_seq is None else clock_seq & 0x3FFF
    high = (at & 0xFFFFFFFF) << 32 | (at >> 32 & 0xFFFF) << 16 | at >> 48
    return uuid.UUID(int=high << 64 | sequence << 48 | node, version=1)


def _uuid6(clock: Clock, node: int | None = None, clock_seq: int | None = None) -> uuid.UUID:
    source = _uuid1(clock, node, clock_seq)
    high = source.time >> 12 << 16 | source.time & 0xFFF
    return uuid.UUID(int=high << 64 | source.int & (1 << 64) - 1, version=6)


def uuid7(clock: Clock, nanoseconds: int | None = None, *, kind: str = "uuid7") -> uuid.UUID:
    """A counter of 22 bits after the time keeps the IDs between two entries in order."""
    millis = clock.read() // 1000 if nanoseconds is None else nanoseconds // 1_000_000
    count = clock.count(kind) % (1 << 22)
    high = millis << 16 | 0x7000 | count >> 10  # Before Python 3.14, `UUID` refuses `version=7`.
    low = (0x800 | count & 0x3FF) << 52 | _bits(clock, f"{kind} bits", 52)
    return uuid.UUID(int=high << 64 | low)
