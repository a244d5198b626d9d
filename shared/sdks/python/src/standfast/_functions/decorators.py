"""Finds out which parameters of a decorated function its decorators supply."""

from __future__ import annotations

import dis
import inspect
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

_CALL_PATH = (__name__, "standfast.definitions")


def inserted_positions(function: Callable[..., Any]) -> list[int]:
    """Returns the indices to delete, in this order, from the parameters that `function` shows.

    `functools.wraps` gives a wrapper that calls `function(db, *args)` the signature of the inner
    function. Only its code says that the caller's first argument is the second parameter.
    """
    inner = getattr(function, "__wrapped__", None)
    if inner is None:
        return []
    positions = inserted_positions(inner)
    if inspect.isfunction(function):
        own = function.__code__.co_argcount
        positions += [own] * (_arguments_before_star(function, inner) - own)
    return positions


def _arguments_before_star(wrapper: Any, inner: Any) -> int:
    """Returns the number of arguments before `*args` in the wrapper's call of `inner`."""
    code = wrapper.__code__
    star = inspect.getargs(code).varargs
    callees = {name for name, value in _closure(wrapper).items() if value is inner}
    program = [op for op in dis.get_instructions(code) if op.opname != "EXTENDED_ARG"]
    for index, (build, load, extend) in enumerate(
        zip(program, program[1:], program[2:], strict=False)
    ):
        if (build.opname, load.argval, extend.opname) != ("BUILD_LIST", star, "LIST_EXTEND"):
            continue
        count, pushed = build.arg or 0, 0
        for op in reversed(program[:index]):
            if pushed < count:
                pushed += dis.stack_effect(op.opcode, op.arg)
            elif op.opname == "LOAD_DEREF" and op.argval in callees:
                return count
            elif op.opname != "PUSH_NULL":
                break
    return 0


def _closure(function: Any) -> dict[str, Any]:
    try:
        return dict(inspect.getclosurevars(function).nonlocals)
    except ValueError:  # A variable has no value yet.
        return {}


def wrapper_frame(definition: Any) -> FrameType | None:
    """Returns the caller's frame if it is a decorator: that has its own name for the definition."""
    frame = sys._getframe()
    while frame.f_back and frame.f_globals.get("__name__") in _CALL_PATH:
        frame = frame.f_back
    own = getattr(definition, "__name__", None)
    names = (name for name in frame.f_code.co_freevars if name != own)
    return frame if any(frame.f_locals.get(name) is definition for name in names) else None


def was_passed_to(frame: FrameType, value: object) -> bool:
    """Whether a frame has received a value, other than through `**kwargs`, which it may change."""
    received = inspect.getargvalues(frame)
    named = [received.locals.get(name) for name in received.args]
    star = received.locals.get(received.varargs or "", ())
    return any(item is value for item in (*named, *star))
