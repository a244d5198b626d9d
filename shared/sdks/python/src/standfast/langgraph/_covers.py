"""Finds the run's data that a node or tool receives, so that its approval and receipt cover it."""

from __future__ import annotations

import copy
import dataclasses
import functools
import sys
from typing import Any, get_args, get_origin, get_type_hints

from langchain_core.messages import BaseMessage
from langgraph.prebuilt import ToolRuntime
from langgraph.runtime import Runtime
from langgraph.types import Command

from .._agents.covers import Copy
from .._codec import records
from .._codec.annotations import is_record
from .._handlers import return_type
from ..types import Json

_FRAMEWORK_KEYS = ("__", "checkpoint_", "thread_id")


def context_of(context: Any, config: Any, injected: Json) -> Json:
    """Any node or tool can fetch the run's context and configuration, without declaring them."""
    given = config.get("configurable", {}).items()
    settings = {key: it for key, it in given if not key.startswith(_FRAMEWORK_KEYS)}
    declared = {name: _without_messages(it) for name, it in injected.items()}
    return {"context": context, "configurable": settings} | declared


def _without_messages(state: Any) -> Any:
    """Messages are the task's input and the results of earlier steps, so they are stored."""

    def is_history(value: Any) -> bool:
        return type(value) is list and any(isinstance(it, BaseMessage) for it in value[:1])

    fields = records.fields_of(state) if is_record(type(state)) else state
    if isinstance(fields, dict) and any(map(is_history, fields.values())):
        private = _private_keys(sys.modules.get("langchain.agents.middleware.types"))
        return {key: it for key, it in fields.items() if not (is_history(it) or key in private)}
    return None if is_history(state) else state


@functools.cache
def _private_keys(middleware: Any) -> frozenset[str]:
    """Returns the state in which LangChain's own middleware counts calls and notes edits."""

    def is_private(hint: Any) -> bool:
        return hint is middleware.PrivateStateAttr or any(map(is_private, get_args(hint)))

    classes = middleware.AgentMiddleware.__subclasses__() if middleware else ()
    schemas = {it.state_schema for it in classes if it.__module__.startswith("langchain.")}
    hints = (get_type_hints(it, include_extras=True).items() for it in schemas)
    return frozenset(key for each in hints for key, hint in each if is_private(hint))


def copied(value: Any, own: Copy | None) -> Any:
    """Returns an argument of a node or tool with the approved copies of the data in it."""
    if own is None:
        return value
    if (found := own.of(value)) is not value:
        return found
    if isinstance(value, ToolRuntime):
        parts = {name: copied(getattr(value, name), own) for name in ("context", "state", "config")}
        return dataclasses.replace(value, **parts)
    if isinstance(value, Runtime):
        return dataclasses.replace(value, context=own.of(value.context))
    if is_config(value):
        settings = value["configurable"].items()
        runtimes = {key: copied(it, own) for key, it in settings if isinstance(it, Runtime)}
        return value | {"configurable": {key: own.of(it) for key, it in settings} | runtimes}
    if is_record(type(value)) and _without_messages(value) is not value:
        fields = {name: own.of(it) for name, it in records.fields_of(value).items()}
        records.assign(value := copy.copy(value), fields)
    return {key: own.of(it) for key, it in value.items()} if type(value) is dict else value


def schema_of(tool: Any) -> Json:
    schema = tool.tool_call_schema
    try:
        return dict(schema if isinstance(schema, dict) else schema.model_json_schema())
    except AttributeError:  # A model of Pydantic 1.
        return dict(schema.schema())


def may_return_command(function: Any) -> bool:
    """Only a return annotation rules that out."""

    def includes(annotation: Any) -> bool:
        origin = get_origin(annotation) or annotation
        parts = () if origin is dict else get_args(annotation)
        return origin in (Any, object, Command) or any(map(includes, parts))

    try:
        returned = return_type(function)
    except Exception:  # The annotation names a type that only a type checker imports.
        return True
    return includes(returned)


def is_config(value: Any) -> bool:
    return type(value) is dict and "configurable" in value
