"""Runs a tool's function as a step. Validation, callbacks and error handling stay LangChain's."""

from __future__ import annotations

import contextlib
import functools
import json
from collections.abc import Iterable, Iterator, Mapping
from contextvars import Context, ContextVar
from dataclasses import dataclass
from types import MethodType
from typing import Any

from langchain_core.messages import ToolMessage
from langchain_core.messages.base import TextAccessor
from langchain_core.runnables import ensure_config
from langchain_core.tools import BaseTool, ToolException
from langgraph.errors import GraphInterrupt
from langgraph.prebuilt import ToolRuntime
from langgraph.store.base import BaseStore
from langgraph.types import Command, interrupt

from .._agents.covers import Copy
from .._agents.failures import REFUSALS, Declined, refusal
from .._agents.runs import check_nested, check_outside_task, options_by_name
from .._floor import overridden
from .._functions.steps import guards, step_fields
from .._sensitive import field_names, tool_options
from .._worker.state import setting
from ..errors import CodecError, UsageError
from ..types import Json
from ._callbacks import Covered, covered
from ._covers import copied, may_return_command, schema_of
from ._internals import use_up_unaddressed_answer
from ._reviews import approved_values
from ._runs import OF_SUBGRAPH, check_options, graph_runs, tool_steps
from ._scopes import can_call, drive, finished, on_task, refuse, repeated, stop
from ._units import Unit
from ._values import pack, shown

_OPTIONS = "_step_options"
_IS_LOCAL = "_was_built_in_task"

_current: ContextVar[_ToolCall | None] = ContextVar("standfast.langgraph.tool", default=None)


class _Parsed(BaseException):
    """Carries validated arguments out of `run`, past the tool's error handlers."""


class DurableTool:
    """Precedes a tool's class in the bases of its durable subclass."""

    __slots__ = ()

    @staticmethod
    def _members_for(base: Any) -> Json:
        """LangChain reads the signatures of these methods."""

        @functools.wraps(base._run)
        def _run(self: Any, /, *args: Any, **kwargs: Any) -> Any:
            if call := _current.get():
                return drive(call.run(base._run, args, kwargs, is_sync=True))
            return base._run(self, *args, **kwargs)

        @functools.wraps(base._arun)
        async def _arun(self: Any, /, *args: Any, **kwargs: Any) -> Any:
            if call := _current.get():
                return await call.run(base._arun, args, kwargs, is_sync=False)
            return await base._arun(self, *args, **kwargs)

        return {"_run": _run} | ({} if base._arun is BaseTool._arun else {"_arun": _arun})

    def run(self, tool_input: Any, *args: Any, **kwargs: Any) -> Any:
        with _calling(self, tool_input, kwargs.get("tool_call_id")):
            return _base(self).run(tool_input, *args, **kwargs)

    async def arun(self, tool_input: Any, *args: Any, **kwargs: Any) -> Any:
        with _calling(self, tool_input, kwargs.get("tool_call_id")):
            return await _base(self).arun(tool_input, *args, **kwargs)

    async def ainvoke(self: Any, input: Any, config: Any = None, **kwargs: Any) -> Any:
        is_blocking = type(self)._arun is BaseTool._arun or not getattr(self, "coroutine", True)
        if not (is_blocking and can_call()):
            return await _base(self).ainvoke(input, config, **kwargs)
        # Tools that wait for approvals would use up the event loop's thread pool.
        code = functools.partial(self.invoke, input, config, **kwargs)
        return await on_task(lambda: repeated(code, is_sync=True), is_sync=False)


def _base(tool: Any) -> Any:
    return super(DurableTool, tool)


def durable_tool(tool: BaseTool, options: Mapping[str, Any] | None = None) -> Any:
    if isinstance(tool, DurableTool) and not options:
        return tool
    own = tool.model_copy() if isinstance(tool, DurableTool) else covered(tool, DurableTool)
    metadata = dict(tool.metadata or {})
    options = {**vars(tool).get(_OPTIONS, {}), **metadata.pop("standfast", {}), **(options or {})}
    check_options(f"tool {tool.name}", options)
    function = getattr(tool, "func", None) or getattr(tool, "coroutine", None)
    options = tool_options(tool.name, options, function)
    vars(own).update({_OPTIONS: options, "metadata": metadata or None})
    vars(own).setdefault(_IS_LOCAL, can_call())
    return own


@contextlib.contextmanager
def _calling(tool: Any, input: Any, id: str | None) -> Iterator[None]:
    try:
        options = overridden(vars(tool).get(_OPTIONS, {}), options_by_name(tool_steps(), tool.name))
    except UsageError as error:
        stop(error)
    if not can_call():
        refuse_lost_options(f"tool {tool.name}", options)
    with setting(_current, _ToolCall(tool, input, id, options) if can_call() else None):
        yield


def sensitive_fields(tools: Iterable[Any]) -> set[str]:
    names: set[str] = set()
    for tool in tools:
        if isinstance(tool, BaseTool):
            names |= field_names(vars(tool).get(_OPTIONS, {}))
            names |= field_names((tool.metadata or {}).get("standfast", {}))
    return names


def is_guarded(options: Mapping[str, Any]) -> bool:
    return "durable" not in options and bool(guards(step_fields(options)))


def refuse_lost_options(name: str, options: Mapping[str, Any]) -> None:
    if problem := check_nested(name, options):
        refuse(problem)
    if is_guarded(options):
        check_outside_task(name, options)
        refuse(
            f"{name} would skip its approval or effect tracking, because it runs inside a single "
            "step; call it from the task, or from a node or tool without step options"
        )


@dataclass
class _ToolCall:
    tool: Any
    #: The model's arguments and the injected ones, before validation.
    input: Any
    id: str | None
    options: Mapping[str, Any]
    only_parses: bool = False

    async def run(self, method: Any, args: Any, kwargs: Json, is_sync: bool) -> Any:
        if self.only_parses:
            raise _Parsed(args, kwargs)
        sent, injected = self._arguments()

        async def call(approved: Json, own: Copy | None) -> Any:
            _current.set(None)
            given, named = (args, kwargs) if approved == sent else self._parse(approved, kwargs)
            named = {name: copied(it, own) for name, it in named.items()}
            return self._storable(await finished(method(self.tool, *given, **named), is_sync))

        code: Any = (lambda *given: drive(call(*given))) if is_sync else call
        unit = Unit(self.tool.name, code, is_sync, self.id or "", self.options, sent, is_tool=True)
        unit.source = self.tool if vars(self.tool).get(_IS_LOCAL) else None
        function = getattr(self.tool, "func" if is_sync else "coroutine", None)
        unit.function = function or MethodType(method, self.tool)
        for name, value in injected.items():
            if isinstance(value, ToolRuntime):
                unit.injected["state"] = value.state
            elif value is not self.id and not isinstance(value, BaseStore):
                unit.injected[name] = value
        unit.schema = functools.partial(schema_of, self.tool)
        unit.reviewed = approved_values(self.id, unit.name, sent)
        state = {k: v.state if isinstance(v, ToolRuntime) else v for k, v in injected.items()}
        unit.state, unit.declines = state or None, (ToolException,)
        unit.with_update = self._with_update
        unit.updates_state = lambda: (
            (bool(state) and unit.has_effect()) or may_return_command(unit.function)
        )
        try:
            return await self._with_answers(unit, is_sync)
        except REFUSALS as error:
            return self._refusal(refusal(error))

    def _with_update(self, result: Any, update: Json) -> Any:
        text = result if isinstance(result, str) else json.dumps(shown(result), ensure_ascii=False)
        if self.id:
            reply = ToolMessage(text, tool_call_id=self.id, name=self.tool.name)
            update = {**update, "messages": [reply, *update.get("messages", ())]}
        command: Any = Command(update=update)
        return command if self.tool.response_format == "content" else (command, None)

    async def _with_answers(self, unit: Unit, is_sync: bool) -> Any:
        """After an interrupt, LangGraph runs all tools of the node again."""
        if not (runs := graph_runs()) or not self.id:
            return await unit.run(is_sync)
        run, node = runs[-1], ensure_config()["metadata"].get("langgraph_checkpoint_ns")
        key = repr([node, self.id, unit.name, unit.args])
        try:
            result = await unit.run(is_sync)
        except GraphInterrupt as error:
            if OF_SUBGRAPH in vars(error):
                run.paused_callers.add(key)
            else:
                run.interruptions[key] += 1
            raise
        for _ in range(run.interruptions[key] if not unit.has_run else 0):
            interrupt(None)  # Uses up its answers, which the next tool would get otherwise.
        if key in run.paused_callers and not unit.has_run:
            use_up_unaddressed_answer()
        run.paused_callers.discard(key)
        return result

    def _arguments(self) -> tuple[Json, Json]:
        """Returns the arguments that the model has chosen, and the injected ones."""
        if not isinstance(self.input, dict):
            return {next(iter(self.tool.args), "input"): shown(self.input)}, {}
        is_open = not isinstance(self.tool.args_schema, type) and self.tool.args_schema is not None
        declared = () if is_open else getattr(self.tool.get_input_schema(), "model_fields", ())
        hidden = set(declared) - self.tool.args.keys()
        injected = {
            k: v for k, v in self.input.items() if k in hidden or isinstance(v, ToolRuntime)
        }
        return shown({k: v for k, v in self.input.items() if k not in injected}), injected

    def _parse(self, approved: Json, original: Json) -> tuple[Any, Json]:
        """Validates the arguments that an approver has changed."""
        tool = self.tool.model_copy(update={"callbacks": [Covered()], "handle_validation_error": 0})
        context, given = Context(), {**approved, **self._arguments()[1]}
        context.run(_current.set, _ToolCall(tool, given, self.id, {}, only_parses=True))
        try:
            problem = context.run(_base(tool).run, given, tool_call_id=self.id)
        except _Parsed as parsed:
            args, kwargs = parsed.args
            own = [name for name in ("config", "run_manager") if name not in approved]
            kwargs = {name: item for name, item in kwargs.items() if name not in own}
            return args, kwargs | {name: original[name] for name in own if name in original}
        except ValueError as error:
            problem = error
        raise Declined(f"the approver's arguments for {tool.name} are invalid: {problem}")

    def _storable(self, result: Any) -> Any:
        """LangChain sends the model the text of a result that is not JSON."""
        result = str(result) if type(result) is TextAccessor else result
        if self.id and self.tool.response_format == "content":
            try:
                pack(result)
            except CodecError:
                return result if isinstance(result, (Command, ToolMessage)) else str(result)
        return result

    def _refusal(self, text: str) -> Any:
        name = self.tool.name
        reply = (
            ToolMessage(text, tool_call_id=self.id, name=name, status="error") if self.id else text
        )
        return reply if self.tool.response_format == "content" else (reply, None)
