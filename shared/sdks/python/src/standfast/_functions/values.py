"""Chooses the codec's channel for the values and errors that a function sends and receives."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from .._codec import Channel, decode, pack
from .._codec import Stored as Stored
from .._codec.markers import has_markers
from .._codec.typed_errors import raised_classes, with_class
from .._worker.state import Returned, current
from ..errors import CallError, UsageError
from ..types import Json
from .versions import RUNTIME, Since

CALL_ENCODING = "python"
"""The `encoding` of a call whose arguments and result are both Python's."""

INPUT_ENCODING = "python-input"
"""The `encoding` of a task that Python code starts. Anyone may read its result."""


class Arguments(dict[str, Any]):
    """The packed arguments of a call, by name."""

    #: What the call's fingerprint covers.
    identity: Json


def channel_here(channel: Channel) -> Channel:
    """Returns `channel`, unless the current function's journal requires the old rules."""
    is_typed = getattr(current.get(), "runtime", RUNTIME) >= Since.TYPED_VALUES
    return channel if is_typed else Channel.VERSION_1


def call_encoding() -> Json:
    """Returns the field that tells a step or a child task that its caller is Python code."""
    return {"encoding": CALL_ENCODING} if channel_here(Channel.CALL) is Channel.CALL else {}


def start_encoding(args: Json) -> Json:
    """Returns the field that tells a task that its input comes from Python code."""
    is_needed = channel_here(Channel.CALL) is Channel.CALL and has_markers(args)
    return {"encoding": INPUT_ENCODING} if is_needed else {}


def input_channel(claim: Json) -> Channel:
    is_own = claim.get("encoding") in (CALL_ENCODING, INPUT_ENCODING)
    return channel_here(Channel.CALL if is_own else Channel.EXTERNAL)


def output_channel(claim: Json) -> Channel:
    return channel_here(Channel.CALL if claim.get("encoding") == CALL_ENCODING else Channel.OUTPUT)


def external_decoder(result_type: Any) -> Callable[[Any], Any]:
    """Decodes a signal, an answer, or the result of a handler that was called by name."""
    channel = channel_here(Channel.EXTERNAL)
    return lambda output: decode(output, result_type or Any, "result", channel)


def external_input(value: Any, name: str) -> Any:
    """Packs the input of a handler that may be in any language."""
    return pack(value, Any, name, channel_here(Channel.OUTPUT))


def typed_failure(failure: CallError) -> Exception:
    """Returns the exception that a call raises in the task's code."""
    code: Any = current.get()
    if getattr(code, "runtime", 0) < Since.EXACT_VALUES:
        return failure
    inside_task = f":{getattr(code.definition.function, '__qualname__', '')}.<locals>."
    for name in raised_classes(failure):
        if inside_task in name:
            error = UsageError(
                f"step {failure.step} raised {name.rpartition('.')[2]}, whose class is defined "
                "inside the task, so that each run has another; define it at module level"
            )
            code.finish(Returned(error=error))  # Otherwise `except Exception` would carry on.
            return error
    return with_class(failure)
