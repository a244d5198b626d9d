"""Finds the run's data that a node or tool reads, so that its approval and receipt cover it."""

from __future__ import annotations

import functools
from types import SimpleNamespace
from typing import Any

from langchain_core.runnables import ensure_config
from langgraph.config import get_config
from langgraph.prebuilt import ToolRuntime
from langgraph.runtime import Runtime, get_runtime

from .._agents.bindings import ToolBinding, binding_of, parameters
from .._functions.approvals.reach import Reach
from .._functions.execution import Execution
from .._functions.identity import canonical, digest
from ..types import Json
from ._runs import run_context

_FRAMEWORK_KEYS = ("__", "checkpoint_", "thread_id")


def binding_for(
    execution: Execution, function: Any, injected: Json, defaults: Json, runtime: Any = None
) -> ToolBinding | None:
    """Data that the code fetches itself counts as a whole, as does all data of other runnables.

    Outside the code's node, `runtime` supplies that data.
    """
    reader, whole = _reads(execution, function, injected, runtime)
    binding = binding_of(execution, reader, defaults | whole)
    if binding is None or isinstance(binding, ToolBinding):
        return binding
    return ToolBinding(execution, lambda: None, binding)


def defaults_of(tool: Any, args: Json) -> Json:
    """Returns the defaults of the arguments that a call omits."""
    omitted = {k: v for k, v in tool.args.items() if k not in args and isinstance(v, dict)}
    return {name: it["default"] for name, it in omitted.items() if "default" in it}


def digests(binding: ToolBinding | None) -> dict[str, str]:
    entries = binding.values() if binding else {}
    return {name: digest(canonical("", [it.data, it.hidden])) for name, it in entries.items()}


def readers_of(execution: Execution, function: Any, injected: Json) -> list[Any] | None:
    """Returns `None` if the code may do anything with the run's context."""
    try:
        reader, whole = _reads(execution, function, injected)
    except Exception:  # The application's objects can behave in any way.
        return None
    return None if "runtime.context" in whole else [reader]


def _reads(
    execution: Execution, function: Any, injected: Json, runtime: Any = None
) -> tuple[Any, Json]:
    """Returns the function with its injected data, and the data that it may fetch."""
    unused = {"config", "runtime"}.difference(parameters(function))
    data = {name: _data(it) for name, it in injected.items() if name not in unused}
    function = function and functools.partial(function, **data)
    called = Reach(function, (), execution.definition.function, with_code=True).code

    def may_call(*getters: Any) -> bool:
        return not function or any(f"{it.__module__}.{it.__name__}" in called for it in getters)

    whole, runtime = {}, runtime or runtime_data(run_context(), None, ensure_config())
    if may_call(get_runtime) and runtime.context is not None:
        whole["runtime.context"] = runtime.context
    if may_call(get_config, ensure_config) and (settings := _settings(runtime.config)):
        whole["config.configurable"] = settings
    return function, whole


def may_return_command(execution: Execution, function: Any) -> bool:
    try:
        called = Reach(function, (), execution.definition.function, with_code=True).code
    except Exception:  # The application's objects can behave in any way.
        return True
    returned = getattr(function, "__annotations__", {}).get("return")
    return "Command" in called or "Command" in str(returned)


def is_config(value: Any) -> bool:
    return type(value) is dict and "configurable" in value


def runtime_data(context: Any, state: Any, config: Any) -> SimpleNamespace:
    return SimpleNamespace(context=context, state=_data(state), config=_data(config))


def _data(injected: Any) -> Any:
    """Omits the messages, which change with every prompt and reply."""
    if isinstance(injected, ToolRuntime):
        return runtime_data(injected.context, injected.state, injected.config)
    if isinstance(injected, Runtime):
        return SimpleNamespace(context=injected.context)
    if is_config(injected):
        return {"configurable": _settings(injected)}
    if type(injected) is dict:
        return {key: item for key, item in injected.items() if key != "messages"}
    return injected


def _settings(config: Any) -> Json:
    return {k: v for k, v in config["configurable"].items() if not k.startswith(_FRAMEWORK_KEYS)}
