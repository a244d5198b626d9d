"""The scopes of a graph's run and of its recorded code, and the settings that they inherit."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

from langgraph.runtime import get_runtime

from .._agents.runs import check_model_options, check_step_options
from .._agents.transcripts import ToPrompt
from .._functions.execution import Execution
from .._functions.versions import Since
from .._own_data.recordings import state_of
from .._own_data.snapshots import Snapshot
from ..types import Json
from ._clocks import GraphClock
from ._resumes import Resume
from ._scopes import Scope, active
from ._transcripts import AgentTranscript
from ._values import value_digest

OF_SUBGRAPH = "_standfast_of_subgraph"
"""Marks an interrupt that has left a graph. Its answer goes to that graph, not to the caller."""


@dataclass(frozen=True)
class Settings:
    model_step: Mapping[str, Any] = field(default_factory=dict)
    tool_steps: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    interrupts: Literal["ask", "return"] = "ask"
    to_prompt: ToPrompt | None = None
    auxiliary: bool = False
    editable: Sequence[str] = ()

    def __post_init__(self) -> None:
        check_model_options("model calls", self.model_step)
        check_options("a graph", {"editable": self.editable})
        for name, options in self.tool_steps.items():
            check_options(f"tool {name}", options)
        if self.interrupts not in ("ask", "return"):
            raise ValueError(f'`interrupts` must be "ask" or "return", not {self.interrupts!r}')


def check_options(owner: str, options: Mapping[str, Any]) -> None:
    if options != {"durable": False}:
        check_step_options(owner, options)


class GraphRun(Scope):
    def __init__(self, execution: Execution, owner: str, settings: Settings, seed: str) -> None:
        has_clock = execution.runtime >= Since.GRAPH_CLOCKS
        self.clock = GraphClock(execution, seed, execution.clock.micros) if has_clock else None
        super().__init__(execution, owner, clock=self.clock)
        self.settings, self.seed = settings, seed
        self.transcript: AgentTranscript | None = None
        self.resume: Resume | None = None
        #: The sensitive fields of the graph's tools and nodes, which each model call declares.
        self.sensitive: set[str] = set()
        #: Whether the caller receives the events of subgraphs.
        self.streams_subgraphs = False
        #: False if a replay may skip the run, together with the node or tool that started it.
        self.is_replayed = not any(recordings())
        #: How often each tool call has interrupted itself, and those whose subgraph is paused.
        self.interruptions: Counter[str] = Counter()
        self.paused_callers: set[str] = set()
        #: The tool calls whose reviews have shown only their arguments.
        self.bare_reviews: list[tuple[str, Json]] = []
        #: True once the guard against plain graphs has recognized one of its nodes.
        self.is_guarded = False
        #: The checkpoint IDs that a replay has yet to repeat, and the thread's new ones by run.
        self.saved_ids: deque[str] = deque()
        self.unsaved_ids: dict[str, list[str]] = {}
        self._superstep: object = None
        self._digests: dict[int, tuple[Any, str]] = {}
        self._digesting = threading.Lock()

    def clock_of(self, config: Mapping[str, Any]) -> GraphClock | None:
        """Returns the clock of the node that has this configuration."""
        superstep = config.get("metadata", {}).get("langgraph_step")
        return self.clock and self.clock.of_node(superstep, place_of(config))

    def digest_at(self, superstep: object, value: Any) -> str:
        """Parallel nodes share one digest of a value, because each may change it in place."""
        with self._digesting:
            if superstep != self._superstep:
                self._superstep, self._digests = superstep, {}
            if id(value) not in self._digests:
                self._digests[id(value)] = value, value_digest(value)
            return self._digests[id(value)][1]


class Recording(Scope):
    """One run of a node, tool or router whose result is stored."""

    def __init__(self, execution: Execution, owner: str, source: Any, context: Any) -> None:
        super().__init__(execution, owner)
        #: What it has sent to streams and stores.
        self.events: list[Json] = []
        #: Set at its first call, and when its code ends.
        self.has_yielded = asyncio.Event()
        self.has_subgraph = self.has_failed_call = self.has_changed_context = False
        self._shared, self._source = context, source
        self._snapshot: Snapshot | None = None
        self._steps_ended = 0
        self.resumed()

    def paused(self) -> None:
        self.has_yielded.set()
        before, self._snapshot = self._snapshot, None
        # A change that a parallel step has made is recorded with that step.
        rivals = (it for id, it in self.execution.inline.items() if it.closure and id != self.owner)
        is_alone = self._steps_ended == self.execution.seen and all(
            it.name == "model" for it in rivals
        )
        if before and is_alone and (after := self._look()):
            self.has_changed_context |= any(before.edits_to(after))

    def resumed(self) -> None:
        self._snapshot, self._steps_ended = self._look(), self.execution.seen

    def _look(self) -> Snapshot | None:
        return state_of(self.execution, self._source, self._shared)


def run_context() -> Any:
    with contextlib.suppress(RuntimeError, KeyError):  # There is no graph.
        return getattr(get_runtime(), "context", None)


def graph_runs() -> list[GraphRun]:
    """Returns the runs around the caller, the innermost first."""
    scope = active.get()
    return [it for it in scope.lineage() if isinstance(it, GraphRun)] if scope else []


def recordings(*, in_this_graph: bool = False) -> Iterator[Recording]:
    scope = active.get()
    for outer in scope.lineage() if scope else ():
        if isinstance(outer, Recording):
            yield outer
        elif in_this_graph and isinstance(outer, GraphRun):
            return


def tool_steps() -> dict[str, Mapping[str, Any]]:
    return {k: v for run in reversed(graph_runs()) for k, v in run.settings.tool_steps.items()}


def place_of(config: Mapping[str, Any]) -> str:
    """Tells the nodes of one superstep apart."""
    return str(config.get("metadata", {}).get("langgraph_path", ""))
