"""Refuses a method step that changes state which a replay would lose.

A replay creates the task's objects again but does not run finished steps, so later code would see
an instance without their changes. An instance that outlives tasks, such as a service at module
level, is the application's own state, like a global variable.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import dataclasses
import datetime
import decimal
import enum
import functools
import gc
import itertools
import pathlib
import threading
import types
import uuid
from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from .._handlers import Handler
from .._transport.loops import Mailbox
from .._worker.state import AttemptState
from ..errors import UsageError
from .execution import Execution

VALUES_MAX = 1000
"""How many of an instance's values are compared. Beyond that, only the lengths of containers."""

OBJECTS_MAX = 1_000_000
"""How many objects the search for shared state visits, which takes about a second."""

SHARED_MAX = 256
"""How many shared objects are remembered, so that each is searched for only once."""

_SCALARS = (
    *(str, bytes, int, float, enum.Enum, decimal.Decimal, uuid.UUID),
    *(datetime.date, datetime.time, datetime.timedelta, pathlib.PurePath),
)
_SEQUENCES = (list, tuple, set, frozenset, deque, bytearray)
_TASK_STATE = (
    *(types.FrameType, types.CoroutineType, types.GeneratorType, types.TracebackType),
    *(asyncio.Future, asyncio.AbstractEventLoop, contextvars.Context, threading.Thread),
    *(Execution, AttemptState, Handler, Mailbox),
)

_shared: OrderedDict[int, object] = OrderedDict()


class _Part(NamedTuple):
    """An object within the instance, and the data that it directly holds."""

    path: str
    holder: object
    data: dict[Any, Any]


@contextlib.contextmanager
def unchanged(instance: object, step: str, execution: Execution) -> Iterator[None]:
    """Raises `UsageError` if the block changes data in `instance` that belongs to the task."""
    seen, parts = execution.seen, [] if isinstance(instance, type) else _parts(instance)
    yield
    # After another result, the task's own code may have made the change.
    if execution.seen != seen:
        return
    changes = {id(part.holder): path for part in parts if (path := _change(part))}
    if changes:
        roots = [execution.definition.function, type(instance)]
        for found in _reachable(roots):
            if found is instance or id(found) in changes:
                changes.pop(id(found), None)
                _remember_shared(found)
                if found is instance or not changes:
                    return
        raise UsageError(
            f"step {step} changed `{min(changes.values())}`, which would be lost when the task is "
            "replayed after a restart; return the value and assign it in the task, or create "
            "the object outside the task if it is only a cache or a client"
        )


def _parts(instance: object) -> list[_Part]:
    package, room = _package(instance), VALUES_MAX
    pending = deque([("self", instance)])
    parts: dict[int, _Part] = {}
    while pending and room > 0:
        path, holder = pending.popleft()
        if id(holder) in parts or id(holder) in _shared:
            continue
        members = _members(holder)
        parts[id(holder)] = _Part(path, holder, _data(holder, members))
        room -= len(members) + 1
        for key, value in members.items():
            if _is_composite(value) or (_package(value) == package and not callable(value)):
                pending.append((_path(path, holder, key), value))
    return list(parts.values())


def _change(part: _Part) -> str | None:
    data = _data(part.holder, _members(part.holder))
    for key in (*data, *part.data):
        old, new = part.data.get(key), data.get(key)
        if old is not new and not (isinstance(old, _SCALARS) and old == new):
            return _path(part.path, part.holder, key)
    return None


def _members(holder: Any) -> dict[Any, Any]:
    if isinstance(holder, dict):
        return dict(itertools.islice(dict.items(holder), VALUES_MAX))
    if isinstance(holder, _SEQUENCES):
        return dict(enumerate(itertools.islice(holder, VALUES_MAX)))
    attributes = dict(getattr(holder, "__dict__", {}))
    for cls in type(holder).__mro__:
        for name, member in vars(cls).items():
            if isinstance(member, functools.cached_property):
                attributes.pop(name, None)
            elif isinstance(member, types.MemberDescriptorType) and not name.startswith("__"):
                attributes[name] = getattr(holder, name, None)
    if hasattr(type(holder), "__pydantic_private__"):
        attributes.update(holder.__pydantic_private__ or {})
    return attributes


def _data(holder: Any, members: dict[Any, Any]) -> dict[Any, Any]:
    """Omits objects such as a client that a step opens on first use, as a later step can again."""
    data = {k: v for k, v in members.items() if isinstance(v, _SCALARS) or _is_composite(v)}
    if isinstance(holder, _SEQUENCES) or (isinstance(holder, dict) and len(holder) >= VALUES_MAX):
        data[len] = len(holder)
    return data


def _is_composite(value: object) -> bool:
    kind = type(value)
    is_record = dataclasses.is_dataclass(kind) or hasattr(kind, "__pydantic_private__")
    return is_record or issubclass(kind, (dict, *_SEQUENCES))


def _package(value: object) -> str:
    return type(value).__module__.partition(".")[0]


def _path(path: str, holder: object, key: object) -> str:
    return path if isinstance(holder, (dict, *_SEQUENCES)) else f"{path}.{key}"


def _reachable(roots: Iterable[object]) -> Iterator[object]:
    """Yields what global and captured variables lead to, other than through a running task."""
    pending = deque(roots)
    visited: set[int] = set()
    while pending and len(visited) < OBJECTS_MAX:
        for found in gc.get_referents(pending.popleft()):
            if id(found) not in visited and not issubclass(type(found), _SCALARS + _TASK_STATE):
                visited.add(id(found))
                pending.append(found)
                yield found


def _remember_shared(found: object) -> None:
    _shared[id(found)] = found
    if len(_shared) > SHARED_MAX:
        _shared.popitem(last=False)
