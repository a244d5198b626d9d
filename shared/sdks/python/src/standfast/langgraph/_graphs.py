"""Runs a compiled graph in a task, and resumes it after its interrupts."""

from __future__ import annotations

import contextlib
import copy
import functools
import os
import uuid
from collections.abc import AsyncGenerator, Callable, Iterator
from typing import Any

from langchain_core.runnables import ensure_config
from langgraph.checkpoint.base import BaseCheckpointSaver
from langgraph.errors import GraphInterrupt
from langgraph.runtime import Runtime
from langgraph.types import Command, StateUpdate

from .._functions.branches import stream_ended
from .._functions.clock import unrecorded
from .._functions.context import execution_for
from .._sensitive import field_names
from ..errors import UsageError
from ..types import Json
from ._checkpoints import TaskSaver
from ._clocks import join
from ._identifiers import cover_checkpoint_ids
from ._interrupts import in_node_order, interrupts_of, resumption
from ._journal import Journal, value
from ._messages import MessageIds, message_keys
from ._nodes import Node
from ._restarts import Histories
from ._resumes import REPEAT
from ._runs import OF_SUBGRAPH, GraphRun, Settings, graph_runs, place_of, recordings
from ._scopes import active, can_call, drive, finished, on_task, refuse, stop
from ._subgraphs import note_subgraph
from ._tools import refuse_lost_options
from ._transcripts import AgentTranscript
from ._values import shown

_END = object()


def _pool_size() -> int:
    """The default of `ThreadPoolExecutor`, in which LangGraph runs synchronous nodes."""
    return min(32, (getattr(os, "process_cpu_count", os.cpu_count)() or 1) + 4)


class DurableGraph:
    """Precedes a graph's class in the bases of its durable subclass."""

    settings = Settings()
    replay_key = ""

    @property
    def checkpointer(self) -> Any:
        real, scope = vars(self).get("checkpointer"), active.get()
        if not (can_call() and isinstance(real, BaseCheckpointSaver)) or type(real) is TaskSaver:
            return real
        return TaskSaver.of(scope.execution if scope else execution_for("invoke"), real)

    @checkpointer.setter
    def checkpointer(self, saver: Any) -> None:
        vars(self)["checkpointer"] = saver

    def copy(self, update: Json | None = None) -> Any:
        copied = _base(self).copy(update)
        copied.settings, copied.replay_key = self.settings, self.replay_key
        copied.original = self  # Keeps the key valid.
        return copied

    def invoke(self, input: Any, config: Any = None, **kwargs: Any) -> Any:
        output = _base(self).invoke(input, config, **kwargs)
        return drive(self._ordered(output, config, is_sync=True))

    async def ainvoke(self, input: Any, config: Any = None, **kwargs: Any) -> Any:
        output = await _base(self).ainvoke(input, config, **kwargs)
        return await self._ordered(output, config, is_sync=False)

    async def _ordered(self, output: Any, config: Any, is_sync: bool) -> Any:
        if not can_call() or len(interrupts_of(output)) < 2:
            return output
        return in_node_order(output, await _Invocation(self, config, {}, is_sync).paused_nodes())

    def stream(self, input: Any, config: Any = None, **kwargs: Any) -> Any:
        if not self._is_durable_here():
            return _base(self).stream(input, config, **kwargs)
        return _blocking(_Invocation(self, config, kwargs, is_sync=True).stream(input))

    def astream(self, input: Any, config: Any = None, **kwargs: Any) -> Any:
        if not self._is_durable_here():
            return _base(self).astream(input, config, **kwargs)
        return _Invocation(self, config, kwargs, is_sync=False).stream(input)

    def bulk_update_state(self, config: Any, supersteps: Any) -> Any:
        if not can_call():
            return _base(self).bulk_update_state(config, supersteps)
        return drive(_Invocation(self, config, {}, is_sync=True).update(supersteps))

    async def abulk_update_state(self, config: Any, supersteps: Any) -> Any:
        if not can_call():
            return await _base(self).abulk_update_state(config, supersteps)
        return await _Invocation(self, config, {}, is_sync=False).update(supersteps)

    def _is_durable_here(self) -> bool:
        for recording in recordings():
            recording.has_subgraph = True
        for name, options in () if can_call() else self.settings.tool_steps.items():
            refuse_lost_options(f"tool {name}", options)
        return can_call()


def _base(graph: Any) -> Any:
    return super(DurableGraph, graph)


def _sensitive_fields(graph: Any) -> set[str]:
    names = {name for it in graph.settings.tool_steps.values() for name in field_names(it)}
    for node in graph.nodes.values():
        if isinstance(node.bound, DurableGraph):
            names |= _sensitive_fields(node.bound)
        elif isinstance(node.bound, Node):
            names |= node.bound.sensitive
    return names


def _blocking(chunks: AsyncGenerator[Any, None]) -> Iterator[Any]:
    try:
        while (chunk := drive(_next(chunks))) is not _END:
            yield chunk
    finally:
        drive(chunks.aclose())


async def _next(chunks: AsyncGenerator[Any, None]) -> Any:
    return await anext(chunks, _END)


def is_agent(graph: Any) -> bool:
    """Whether `create_agent` has built a graph."""
    return "model" in graph.nodes and "jump_to" in graph.channels and bool(graph.config)


class _Invocation:
    def __init__(self, graph: Any, config: Any, options: Json, is_sync: bool) -> None:
        self._graph, self._options, self._is_sync = graph, options, is_sync
        self._config: Any = config or {}
        # A graph that is given a thread of its own is independent of the one that calls it.
        given = {
            **(graph.config or {}).get("configurable", {}),
            **self._config.get("configurable", {}),
        }
        fields = given if given.get("thread_id") else {**ensure_config()["configurable"], **given}
        self._is_root = not any(isinstance(it, Runtime) for it in fields.values())
        self._thread = {
            "configurable": {
                "thread_id": fields.get("thread_id", self._config.get("thread_id", ""))
            }
        }
        id = given.get("checkpoint_id", self._config.get("checkpoint_id"))
        #: The checkpoints that the application has named, by namespace.
        self._chosen = {"": id} if id and not given.get("checkpoint_ns") else {}
        self._chosen |= given.get("checkpoint_map") or {}
        self._may_repeat = given.get(REPEAT) is True
        self._run: GraphRun

    async def stream(self, input: Any) -> AsyncGenerator[Any, None]:
        self._check()
        ids = await on_task(lambda: self._begin(input), self._is_sync)
        self._keep_in_replays(input)
        chunks, transcript = self._chunks(ids.assign(input)), self._run.transcript
        release = self._require_closing()
        try:
            while (chunk := await self._inside(lambda: _next(chunks))) is not _END:
                yield chunk
            if "messages" in (self._options.get("stream_mode") or ()):
                await stream_ended()
            join(self._run.clock)
            if transcript:
                transcript.has_result = True
        except GeneratorExit:
            if self._run.is_caller():
                await self._inside(chunks.aclose)
            raise
        except Exception as error:
            join(self._run.clock)
            if transcript:
                transcript.error = error
            if isinstance(error, GraphInterrupt):
                vars(error)[OF_SUBGRAPH] = True
            raise
        finally:
            release()
            self._run.close_soon()
            if self._is_sync:
                self._run.discard(chunks)

    def _require_closing(self) -> Callable[[], None]:
        """A task that returned in the middle of a stream would not save its thread."""
        if self._run.parent or not self._graph.checkpointer:
            return lambda: None
        unawaited = self._run.execution.unawaited
        name = f"`aclose()` of the unfinished stream of {self._run.owner}"
        unawaited[name] = self._save()
        return lambda: unawaited.pop(name).close()

    async def update(self, supersteps: Any) -> Any:
        ids = await on_task(lambda: self._begin(None), self._is_sync)
        steps = [[StateUpdate(ids.assign(it[0]), *it[1:]) for it in step] for step in supersteps]

        async def work() -> Any:
            updating = self._method("bulk_update_state")(self._config, steps)
            config = await finished(updating, self._is_sync)
            await self._save()
            return config

        return await self._inside(work)

    async def paused_nodes(self) -> Any:
        return (await self._state()).tasks if self._graph.checkpointer else ()

    def _method(self, name: str) -> Any:
        return getattr(_base(self._graph), name if self._is_sync else f"a{name}")

    async def _inside(self, work: Any) -> Any:
        code = (lambda: drive(work())) if self._is_sync else work
        return await on_task(lambda: self._run.run(code, self._is_sync), self._is_sync)

    def _check(self) -> None:
        graph = self._graph
        if graph.cache is not None:
            refuse("a replay would see other cache hits; compile the graph without `cache`")
        if graph.step_timeout or any(node.timeout for node in graph.nodes.values()):
            refuse(
                "a replay cannot repeat LangGraph's timeouts; give the node "
                '`metadata={"standfast": {"timeout": …}}` instead'
            )
        if any(type(it).__name__ == "TranscriptChannel" for it in graph.channels.values()):
            refuse("a `TranscriptChannel` is not supported; use the `add_messages` reducer")

    def _keep_in_replays(self, input: Any) -> None:
        saver = self._graph.checkpointer
        has_memory = bool(saver) if self._is_root else saver is True
        if has_memory or any(run.streams_subgraphs for run in graph_runs()):
            config = {k: v for k, v in self._config.items() if k in ("tags", "recursion_limit")}
            config |= self._thread if self._is_root else {}
            note_subgraph(self._graph, self._run, input, config, self._options)

    async def _begin(self, input: Any) -> MessageIds:
        graph, outer = self._graph, active.get()
        is_node = isinstance(outer, GraphRun)
        request = "" if is_node or isinstance(input, Command) else repr(shown(input))
        place = place_of(ensure_config()) if is_node else ""
        if isinstance(outer, GraphRun):
            outer.clock_of(ensure_config())  # Its siblings start from before its results.
        slot = await Journal.current().slot("graph", place, f"{graph.name} {request}")
        with unrecorded():  # The call records it.
            start = {"name": graph.name, "seed": uuid.uuid4().hex, "threads": _pool_size()}
        start = await slot.make(value(slot, start))
        run = self._run = GraphRun(execution_for("invoke"), slot.id, graph.settings, start["seed"])
        run.sensitive = _sensitive_fields(graph)
        self._keep_threads(start["threads"])
        self._keep_checkpoint_ids()
        if not outer and self._chosen:
            Histories.of(run.execution).forget_finished_nodes()
        if self._is_root and isinstance(saver := graph.checkpointer, TaskSaver):
            run.resume = saver.resume(run, self._thread, self._chosen, self._is_sync)
            run.resume.may_repeat = self._may_repeat
            run.resume.answers_interrupt = isinstance(input, Command) and input.resume is not None
            run.resume.reruns = run.resume.is_chosen and not run.resume.answers_interrupt
            run.resume.has_new_input = not (input is None or isinstance(input, Command))
        callbacks = self._config.get("callbacks") or ()
        handlers = getattr(callbacks, "handlers", callbacks)
        streams_events = any(hasattr(it, "send_stream") for it in handlers)  # `astream_events`
        run.streams_subgraphs = bool(self._options.get("subgraphs")) or streams_events
        if is_agent(graph) and isinstance(input, dict) and not (outer or run.settings.auxiliary):
            messages, to_prompt = input.get("messages"), run.settings.to_prompt
            run.transcript = AgentTranscript.begin(
                graph.name, messages, to_prompt, has_checkpointer=bool(graph.checkpointer)
            )
        return MessageIds(message_keys(graph.channels), run.seed)

    def _keep_threads(self, count: int) -> None:
        """With fewer threads, a replay might never start the node whose result comes next."""
        given = {**(self._graph.config or {}), **ensure_config(self._config)}
        if self._is_sync and count != _pool_size() and not given.get("max_concurrency"):
            self._config = {**self._config, "max_concurrency": count}

    def _keep_checkpoint_ids(self) -> None:
        run = self._run
        cover_checkpoint_ids()
        run.saved_ids.extend(Journal.current().checkpoint_ids.get(run.owner, ()))
        if not self._is_root and (outer := graph_runs()):
            run.unsaved_ids = outer[0].unsaved_ids
        elif isinstance(saver := self._graph.checkpointer, TaskSaver):
            run.unsaved_ids = saver.unsaved_ids(self._thread)

    async def _chunks(self, input: Any) -> AsyncGenerator[Any, None]:
        asks = self._is_root and self._run.settings.interrupts == "ask"
        if asks:
            await self._prepare(input)
        try:
            while True:
                stream = self._method("stream")(input, self._config, **self._options)
                async with contextlib.aclosing(
                    _awaiting(stream) if self._is_sync else stream
                ) as it:
                    async for chunk in it:
                        if not (asks and _is_interrupt(chunk)):
                            yield chunk
                if not asks or not (state := await self._state()).tasks:
                    break
                input = await on_task(functools.partial(resumption, state), self._is_sync)
                self._configure(checkpoint_id=None, checkpoint_map=None)
                if self._run.clock:
                    self._run.clock.end_superstep()
        except UsageError as error:
            stop(error)
        except (Exception, GeneratorExit):
            await self._save(has_failed=True)
            raise
        await self._save()

    async def _prepare(self, input: Any) -> None:
        if not self._graph.checkpointer:
            self._graph = copy.copy(self._graph)
            self._graph.checkpointer = TaskSaver()
            self._options = {**self._options, "durability": "exit"}
            self._configure(**self._thread["configurable"])
        if isinstance(input, Command) and input.resume is not None:
            if not (await self._state()).tasks:
                refuse(
                    "the graph has nothing to resume, because a task turns each interrupt into an "
                    'input request; remove this call, or pass `interrupts="return"` to `compile` '
                    "or `create_agent`"
                )

    def _configure(self, **fields: Any) -> None:
        merged = {**self._config.get("configurable", {}), **fields}
        kept = {k: v for k, v in merged.items() if k not in fields or v is not None}
        self._config = {**self._config, "configurable": kept}

    async def _state(self) -> Any:
        return await finished(self._method("get_state")(self._thread), self._is_sync)

    async def _save(self, *, has_failed: bool = False) -> None:
        if active.get() is not self._run:
            return  # The garbage collector is closing an abandoned run, possibly in another task.
        if self._is_root and isinstance(saver := self._graph.checkpointer, TaskSaver):
            await saver.save(self._thread, self._is_sync, self._run.resume, has_failed)


async def _awaiting(chunks: Any) -> AsyncGenerator[Any, None]:
    with contextlib.closing(chunks):
        for chunk in chunks:
            yield chunk


def _is_interrupt(chunk: Any) -> bool:
    """The caller does not see an interrupt that an input request answers."""
    payload = chunk[-1] if type(chunk) is tuple and chunk else chunk
    if type(payload) is dict and {"type", "ns", "data"} <= payload.keys():
        if payload.get("interrupts"):
            return True
        payload = payload["data"]
    return isinstance(payload, dict) and "__interrupt__" in payload
