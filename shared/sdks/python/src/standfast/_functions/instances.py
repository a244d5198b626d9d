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
import gc
import itertools
import pathlib
import types
import uuid
from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator
from typing import Any

from ..errors import UsageError
from .execution import Execution

VALUES_MAX = 1000
"""How much of an attribute is compared. Beyond that, only the lengths of containers are."""

OBJECTS_MAX = 100_000
"""How many objects the search for a shared instance visits, which takes about 50 ms."""

SHARED_MAX = 256
"""How many shared instances are remembered, so that each is searched for only once."""

_SCALARS = (
    *(str, bytes, int, float, type(None), enum.Enum, decimal.Decimal, uuid.UUID),
    *(datetime.date, datetime.time, datetime.timedelta, pathlib.PurePath),
)
_TASK_STATE = (
    *(types.FrameType, types.CoroutineType, types.GeneratorType, types.TracebackType),
    *(asyncio.Future, asyncio.AbstractEventLoop, contextvars.Context, Execution),
)
_OBJECT = object()
"""Stands for anything but plain data, such as a client that is opened on first use."""

_shared: OrderedDict[int, object] = OrderedDict()


@contextlib.contextmanager
def unchanged(instance: object, step: str, execution: Execution) -> Iterator[None]:
    """Raises `UsageError` if the block changes the data of an instance that belongs to the task."""
    if isinstance(instance, type) or id(instance) in _shared:
        yield
        return
    seen, before = execution.seen, _state(instance)
    yield
    # After another result, the task's own code may have made the change.
    if execution.seen != seen:
        return
    after = _state(instance)
    changed = [
        name
        for name in before.keys() | after.keys()
        if before.get(name) != after.get(name) and after.get(name) != [_OBJECT]
    ]
    if changed and not _is_shared(instance, [execution.definition.function, type(instance)]):
        raise UsageError(
            f"step {step} changed `self.{min(changed)}`, which would be lost when the task is "
            "replayed after a restart; return the value, and assign it in the task"
        )


def _state(instance: object) -> dict[str, list[Any]]:
    return {
        name: list(itertools.islice(_flatten(value), VALUES_MAX))
        for name, value in _attributes(instance).items()
        if not hasattr(getattr(type(instance), name, None), "attrname")  # A `cached_property`.
    }


def _attributes(instance: object) -> dict[str, Any]:
    members = (item for cls in type(instance).__mro__ for item in vars(cls).items())
    slots = [
        name
        for name, member in members
        if isinstance(member, types.MemberDescriptorType) and not name.startswith("__")
    ]
    values = {name: getattr(instance, name, None) for name in slots}
    values.update(getattr(instance, "__pydantic_private__", None) or {})
    values.update(getattr(instance, "__dict__", {}))
    return values


def _flatten(root: Any) -> Iterator[Any]:
    """Yields the plain data in a value, breadth first."""
    pending = deque([root])
    while pending:
        value = pending.popleft()
        if isinstance(value, _SCALARS):
            yield value
        elif isinstance(value, (dict, list, tuple, set, frozenset, deque, bytearray)):
            yield len(value)
            items = value.items() if isinstance(value, dict) else value
            # One call, so that another thread cannot change the container meanwhile.
            pending.extend(list(itertools.islice(items, max(VALUES_MAX - len(pending), 0))))
        elif dataclasses.is_dataclass(type(value)) or hasattr(type(value), "model_fields"):
            yield type(value)
            pending.extend(_attributes(value).values())
        else:
            yield _OBJECT


def _is_shared(instance: object, roots: Iterable[object]) -> bool:
    """Whether a global or captured variable leads to the instance, other than through a task."""
    pending = deque(roots)
    visited: set[int] = set()
    while pending and len(visited) < OBJECTS_MAX:
        for found in gc.get_referents(pending.popleft()):
            if found is instance:
                _shared[id(instance)] = instance
                if len(_shared) > SHARED_MAX:
                    _shared.popitem(last=False)
                return True
            if id(found) not in visited and gc.is_tracked(found):
                visited.add(id(found))
                if not issubclass(type(found), _TASK_STATE):
                    pending.append(found)
    return False
