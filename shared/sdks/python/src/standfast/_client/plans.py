"""Builds the one-step plan that calls a handler."""

from __future__ import annotations

import inspect
import os
import re
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta, tzinfo
from types import MappingProxyType
from typing import Any

from .._codec import encode, pack
from .._durations import duration_field as duration_field
from .._floor import overridden
from .._handlers import Handler
from .._sensitive import sensitive_field
from ..errors import ApiError
from ..types import Json, ScheduleDefinition, StartOptions, TaskOptions
from ..types._options import STEP_FIELDS

NO_INPUT: Any = MappingProxyType({})

KEY_BYTES_MAX = 255
"""The limit on an idempotency key, which must fit an AMQP message ID."""

ROOT_OPTIONS = ("fairness", "singleton", "debounce", "start")
"""The options that decide when a task begins."""

FUNCTION_OPTIONS = (
    "retry",
    "timeout",
    "approval",
    "on_failure",
    "concurrency",
    "rate",
    "sensitive",
)
"""The options of a function's own step. A continuation inherits all others from its task."""

_DURATION_FIELDS = {
    "once": ("for",),
    "rate": ("per",),
    "debounce": ("period", "max"),
    "start": ("in", "expires"),
    "schedule": ("every", "jitter"),
}
"""The fields of an option in which a number means seconds."""


class HandlerCall:
    """A handler with its options, ready to be given an input."""

    def __init__(
        self, handler: str | Callable[..., Any], result_type: Any, options: Mapping[str, Any]
    ) -> None:
        self._step: Json = {"id": "main", **step_target(handler)}
        self._function = _function_definition(handler)
        self._plan: Json = {"kind": self._step["uses"]}
        target = None if isinstance(handler, str) else Handler.of(handler)
        self._input_type = target.input_type if target else Any
        self.result_type: Any = result_type or (target.output_type if target else Any)
        step: Json = {}
        for name, value in options.items():
            if name not in StartOptions.__annotations__:
                known = ", ".join(StartOptions.__annotations__)
                raise TypeError(
                    f"unknown option {name!r}; pass the handler's input as the second argument. "
                    f"The options are key, result_type, {known}"
                )
            if value is not None:
                fields = step if name in STEP_FIELDS else self._plan
                fields[name] = encode(_expand(name, value), name)
        self._step = overridden(self._step, step)
        if "priority" in self._step:  # Steps that the handler adds inherit it from the task.
            self._plan["priority"] = self._step["priority"]

    def plan(self, value: Any) -> Json:
        args = pack(value, self._input_type, "input")
        if self._function:
            given = {k: v for k, v in (self._plan | self._step).items() if k not in ("id", "uses")}
            return {**overridden(self._function, given), "input": args}
        return {**self._plan, "steps": [{**self._step, "args": args}]}


def check_options(options: Mapping[str, Any], known: type, *others: str) -> None:
    """`others` are the options that the caller takes as parameters."""
    if unknown := options.keys() - known.__annotations__.keys():
        names = ", ".join([*others, *known.__annotations__])
        raise TypeError(f"unknown option {min(unknown)!r}; use {names}")


def function_fields(options: Mapping[str, Any]) -> Json:
    """Converts `TaskOptions` to the fields of a function's plan."""
    check_options(options, TaskOptions)
    return {k: encode(_expand(k, v), k) for k, v in options.items() if v is not None}


def _function_definition(handler: str | Callable[..., Any]) -> Json | None:
    """Returns the plan of an `@app.task` whose options a one-step plan would lose."""
    if isinstance(handler, str):
        return None
    definition = inspect.unwrap(handler, stop=lambda layer: hasattr(type(layer), "_as_plan"))
    plan: Json = definition._as_plan() if hasattr(type(definition), "_as_plan") else {}
    return plan if plan.keys() - {"function", "queue"} else None


def function_plan(name: str, input: Any, options: Mapping[str, Any]) -> Json:
    return {"function": name, "input": pack(input, Any, "input"), **function_fields(options)}


def schedule_fields(options: Mapping[str, Any]) -> Json:
    """Converts a `ScheduleDefinition` to a request body."""
    check_options(options, ScheduleDefinition)
    fields = _expand("schedule", options)
    if isinstance(fields.get("timezone"), tzinfo):
        fields["timezone"] = str(fields["timezone"])
    return {k: pack(v, Any, k) for k, v in fields.items() if v is not None}


def step_target(handler: str | Callable[..., Any]) -> Json:
    """Returns the fields that route a step to a handler, and the options of an `@app.step`."""
    if isinstance(handler, str):
        return {"uses": handler}
    definition = inspect.unwrap(handler, stop=lambda layer: hasattr(type(layer), "_as_step"))
    if hasattr(type(definition), "_as_step"):
        return dict(definition._as_step())
    found = Handler.of(handler)
    return {"uses": found.name, **({"queue": found.queue} if found.queue else {})}


def expand_step(step: Mapping[str, Any]) -> Json:
    """Converts the short forms of a step's options to their plan fields."""
    return {
        name: _expand(name, value) if name in STEP_FIELDS else value
        for name, value in step.items()
        if name not in STEP_FIELDS or value is not None
    }


def encode_plan(plan: Mapping[str, Any]) -> Json:
    if not isinstance(plan, Mapping):
        raise TypeError(
            f"a plan must be a mapping, not {type(plan).__name__}; `start` calls a handler"
        )
    encoded: Json = encode(plan, "plan")
    return encoded


def idempotency_key(key: object = None) -> str:
    """Validates a key, or generates one so that retries are safe."""
    if key is None or key == "":
        return f"py-{os.urandom(16).hex()}"
    text = str(encode(key, "key"))
    if len(text.encode()) > KEY_BYTES_MAX or re.search(r"[\x00-\x1f\x7f]", text):
        detail = f"`key` must have at most {KEY_BYTES_MAX} bytes and no control characters"
        raise ApiError(422, {"type": "invalid_request", "detail": detail})
    return text


def business_key(key: object) -> str:
    """Accepts what applications use as IDs: strings, integers and UUIDs."""
    if type(text := encode(key, "key")) not in (str, int):
        raise TypeError(f"`key` must be a string, an integer or a UUID, not {key!r:.80}")
    return str(text)


def task_id(task: object) -> str:
    """Validates an ID, so that a bad one cannot fail a request that it shares with others."""
    if not isinstance(task, str):
        raise TypeError(f"a task ID must be a string, not {type(task).__name__}")
    if not task.isprintable() or len(task) > KEY_BYTES_MAX:
        raise ApiError(404, {"type": "not_found", "detail": f"{task[:40]!r} is not a task ID"})
    return task


def _expand(name: str, value: Any) -> Any:
    """Converts the short form of an option to its plan field."""
    if name == "sensitive":
        return sensitive_field(value)
    if name == "approval" and not isinstance(value, (bool, Mapping)):
        raise TypeError(
            '`approval` must be True or a mapping, such as {"if": "args.cents > 500"} to ask only '
            f"for some calls; found {type(value).__name__}"
        )
    if name == "once" and not isinstance(value, (str, Mapping)):
        raise TypeError(
            'the server evaluates `once`, so it must be a key such as "refund:${{ args.order }}"; '
            f"found {type(value).__name__}"
        )
    if name == "cost" and "estimate" not in value:
        return {"estimate": value}
    if isinstance(value, Mapping):
        return {k: _expand_field(name, k, v) for k, v in value.items()}
    match name, value:
        case "approval", True:
            return {}
        case "approvers" | "operators" | "viewers" | "artifacts", str():
            return [value]
        case "retry", _:
            return {"max_attempts": value}
        case "effect", _:
            return {"class": value}
        case "timeout", _:
            return {"attempt": duration_field(value)}
        case "start", datetime():
            return time_field(value)
        case "retention" | "debounce" | "start", _:
            return duration_field(value)
        case "deadline", datetime():
            return {"at": time_field(value), "then": "fail"}
        case "deadline", _:
            return {"in": duration_field(value), "then": "fail"}
    return value


def _expand_field(option: str, field: str, value: Any) -> Any:
    if callable(value):
        example = "args.cents > 500" if field == "if" else "${{ input.customer }}"
        raise TypeError(
            f"the server evaluates `{field}` of `{option}`, so it cannot be a function; "
            f'write an expression such as "{example}"'
        )
    if isinstance(value, timedelta) or field in _DURATION_FIELDS.get(option, ()):
        return duration_field(value)
    return time_field(value) if (option, field) == ("start", "at") else value


def time_field(value: Any) -> Any:
    """A naive `datetime` is in local time."""
    is_time = isinstance(value, datetime)
    return value.astimezone().isoformat(timespec="milliseconds") if is_time else value
