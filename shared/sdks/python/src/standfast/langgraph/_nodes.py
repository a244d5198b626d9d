"""Wraps the nodes and routers of a compiled graph."""

from __future__ import annotations

import enum
import functools
from collections.abc import Collection, Mapping
from typing import Any

from langchain_core.runnables import Runnable
from langgraph.prebuilt import ToolNode
from langgraph.runtime import Runtime
from langgraph.types import Command

from .._agents.covers import Copy
from .._agents.failures import Declined
from .._agents.runs import FRAMEWORK
from .._sensitive import field_names
from ._clocks import branch
from ._covers import copied
from ._events import watching
from ._internals import require
from ._messages import MessageIds
from ._restarts import starting
from ._runs import check_options, graph_runs, place_of
from ._scopes import can_call, drive, finished, on_task, repeated
from ._tools import is_guarded, refuse_lost_options, sensitive_fields
from ._transcripts import AgentTranscript
from ._units import Unit
from ._values import digests, shown


class Role(enum.Enum):
    NODE = enum.auto()
    #: A middleware's hook, such as `before_model`.
    HOOK = enum.auto()
    #: The function of a conditional edge.
    ROUTER = enum.auto()
    #: An agent's model node, or a `ToolNode`. Only its calls are steps.
    MODEL = enum.auto()
    TOOLS = enum.auto()


class Node(Runnable[Any, Any]):
    def __init__(
        self,
        name: str,
        original: Any,
        role: Role,
        message_keys: Collection[str] = (),
        options: Mapping[str, Any] | None = None,
    ) -> None:
        self.name, self._name, self._original, self._role = name, name, original, role
        self._message_keys, self._options = message_keys, options or {}
        check_options(f"node {name}", self._options)
        #: Only a node that a task has built can share that task's variables.
        self._source = original if can_call() else None
        #: True for the node at which an agent takes steering messages.
        self.steers = False
        inner = getattr(original, "runnable", getattr(original, "bound", original))
        tools = inner.tools_by_name.values() if isinstance(inner, ToolNode) else ()
        self.sensitive = field_names(self._options) | sensitive_fields(tools)
        # LangGraph makes a synchronous function async with a `partial` of `run_in_executor`.
        function, variant = (getattr(original, it, None) for it in ("func", "afunc"))
        self._is_blocking = bool(function) and (not variant or type(variant) is functools.partial)
        self._function, self._async_function = function, variant

    def invoke(self, input: Any, config: Any = None, **kwargs: Any) -> Any:
        return drive(self._run(input, config, is_sync=True))

    async def ainvoke(self, input: Any, config: Any = None, **kwargs: Any) -> Any:
        return await self._run(input, config, is_sync=False)

    def astream(self, input: Any, config: Any = None, **kwargs: Any) -> Any:
        if can_call() or self._options:
            return super().astream(input, config, **kwargs)
        return self._original.astream(input, config, **kwargs)

    def _call(self, state: Any, config: Any, is_sync: bool) -> Any:
        return (self._original.invoke if is_sync else self._original.ainvoke)(state, config)

    async def _run(self, state: Any, config: Any, is_sync: bool) -> Any:
        if not (can_call() and (runs := graph_runs())):
            refuse_lost_options(f"node {self._name}", self._options)
            return await finished(self._call(state, config, is_sync), is_sync)
        run, step = runs[0], config.get("metadata", {}).get("langgraph_step")
        if self._role is not Role.ROUTER:  # `update_state` runs routers outside a superstep.
            has_runtime = any(isinstance(it, Runtime) for it in config["configurable"].values())
            require(run.is_guarded and has_runtime, "the metadata or configuration of a node")
        ids = MessageIds(self._message_keys, f"{run.seed} {step} {place_of(config)}")
        with branch(run.clock_of(config)):
            return await self._update(run.transcript, ids, state, config, is_sync)

    async def _update(
        self,
        transcript: AgentTranscript | None,
        ids: MessageIds,
        state: Any,
        config: Any,
        is_sync: bool,
    ) -> Any:
        taken = []
        if transcript and transcript.is_steered and self.steers:
            await on_task(transcript.steer, is_sync)
            taken = ids.assign({"messages": transcript.pending})["messages"]
            state = {**state, "messages": [*state["messages"], *taken]}
        if transcript and self._role is Role.MODEL:
            transcript.note_request(state["messages"])
        with watching(config) as config, starting(f"{self._role} {self._name}", config):
            output = ids.assign(await self._output(state, config, is_sync))
        if transcript and self._role in (Role.MODEL, Role.TOOLS):
            transcript.note_update(output)
        if not (transcript and taken):
            return output
        transcript.pending = []
        return [
            Command(update={"messages": taken}),
            *(output if type(output) is list else [output]),
        ]

    async def _output(self, state: Any, config: Any, is_sync: bool) -> Any:
        is_blocking, place = is_sync or self._is_blocking, place_of(config)
        if self._role in (Role.MODEL, Role.TOOLS):
            code = functools.partial(self._call, state, config, is_blocking)
            is_model = self._role is Role.MODEL
            work = functools.partial(repeated, code, is_blocking, place, is_sequential=is_model)
            return await on_task(work, is_sync)

        def call(given: Any, own: Copy | None) -> Any:
            return self._call(given, copied(config, own), is_blocking)

        unit = unit_of(self._name, call, state, is_blocking, config, self._options)
        unit.uses = FRAMEWORK if self._role is Role.HOOK else ""
        unit.source = self._source
        unit.updates_state = unit.has_effect  # A receipt is rarely the update.
        unit.function = self._function if is_blocking else self._async_function
        unit.is_step = self._role is not Role.ROUTER
        if unit.is_step and unit.args is None and "durable" not in self._options:
            superstep = config["metadata"]["langgraph_step"]
            unit.digests = digests(state, functools.partial(graph_runs()[0].digest_at, superstep))
        return await unit.run(is_sync)


def unit_of(
    name: str, code: Any, state: Any, is_blocking: bool, config: Any, options: Mapping[str, Any]
) -> Unit:
    """The state is stored as the step's input only if an approver or an undo needs it."""
    args = shown(state) if is_guarded(options) else None

    def call(approved: Any, own: Copy | None) -> Any:
        if args is None or approved == args:
            return code(copied(state, own), own)
        if type(state) is type(approved) is dict and approved.keys() == args.keys():
            changed = {key: item for key, item in approved.items() if item != args[key]}
            if all(state[key] == args[key] for key in changed):
                return code(copied(state, own) | changed, own)
        raise Declined(f"an approver can change only the plain JSON fields of {name}'s input")

    return Unit(name, call, is_blocking, place_of(config), options, args, state=state)
