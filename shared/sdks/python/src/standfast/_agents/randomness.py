"""Repeats the values that `random` and `uuid.uuid4` gave to the code around an agent's calls.

A replay does not compare the requests of model calls, so it would not notice other values. They are
therefore derived from a seed, which each call of an agent stores in its hint. Beyond the last such
call the seed is new, so a fork or a rewind draws new values. Steps and libraries are not affected.
"""

from __future__ import annotations

import bisect
import functools
import hashlib
import os
import random
import secrets
import sys
import uuid
import weakref
from typing import Any

from .._functions.execution import Execution
from .._functions.origins import origin
from .._worker.state import current
from .objects import is_application, note_task_package

_PREFIX = "~"
_INTERMEDIARIES = (__name__, "random", "uuid", "pydantic.main", "pydantic._internal._dataclasses")
_FLOAT_BITS = 53

_generator: Any = vars(random)["_inst"]
_seeds: weakref.WeakKeyDictionary[Execution, list[tuple[int, str]]] = weakref.WeakKeyDictionary()
#: The functions that have called `random.seed`, and so expect its sequence.
_self_seeded: weakref.WeakSet[Execution] = weakref.WeakSet()


def seed_of(execution: Execution) -> str:
    """Returns the seed of the next recorded call, or a new one if there is none."""
    if (seeds := _seeds.get(execution)) is None:
        hints = (it.hint for it in execution.replay.records.values() if it.hint)
        seeds = sorted((it.seen, it.label) for it in hints if it.label.startswith(_PREFIX))
        seeds.append((sys.maxsize, _PREFIX + secrets.token_urlsafe(16)))
        _seeds[execution] = seeds
    return seeds[bisect.bisect_left(seeds, (execution.seen, ""))][1]


@functools.cache
def cover_randomness() -> None:
    # The module's other functions are methods of its generator that call these two.
    vars(_generator).update(random=_random, getrandbits=_getrandbits)
    vars(uuid)["os"] = _OsForUuid()
    own = [module for name, module in list(sys.modules.items()) if is_application(name)]
    for name, new in (("random", _random), ("getrandbits", _getrandbits), ("seed", _seed)):
        old = getattr(random, name)
        for names in (getattr(module, "__dict__", {}) for module in (random, *own)):
            names_of_old = [key for key, value in list(names.items()) if value is old]
            for key in names_of_old:
                names[key] = new


def _draw(bits: int, *, is_seedable: bool = True) -> int | None:
    """Returns `None` unless the application's code in a task is asking."""
    execution = current.get()
    if not isinstance(execution, Execution) or (is_seedable and execution in _self_seeded):
        return None
    frame = sys._getframe(1)
    while (module := frame.f_globals.get("__name__", "")) in _INTERMEDIARIES and frame.f_back:
        frame = frame.f_back
    note_task_package()
    if bits <= 0 or not is_application(module) or not (branch := origin.get()):
        return None
    # Each function counts its own draws, so that a deployment can add others.
    key = seed_of(execution) + branch.position(f"random {is_seedable} {frame.f_code.co_name}")
    drawn = hashlib.shake_128(key.encode()).digest((bits + 7) // 8)
    return int.from_bytes(drawn, "big") >> (-bits % 8)


def _random() -> float:
    drawn = _draw(_FLOAT_BITS)
    return random.Random.random(_generator) if drawn is None else drawn / (1 << _FLOAT_BITS)


def _getrandbits(bits: int, /) -> int:
    drawn = _draw(bits)
    return random.Random.getrandbits(_generator, bits) if drawn is None else drawn


def _seed(a: Any = None, version: int = 2) -> None:
    if a is not None and isinstance(execution := current.get(), Execution):
        _self_seeded.add(execution)
    _generator.seed(a, version)


class _OsForUuid:
    """Shadowing `os` in `uuid` also reaches a `uuid4` that was imported earlier."""

    def __getattr__(self, name: str) -> Any:
        return getattr(os, name)

    def urandom(self, size: int) -> bytes:
        drawn = _draw(size * 8, is_seedable=False)
        return os.urandom(size) if drawn is None else drawn.to_bytes(size, "big")
