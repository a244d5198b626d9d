"""Keeps a node that LangGraph starts again from repeating a call with an effect or approval.

That happens after `interrupt()` and under a `RetryPolicy`. A replay that skips an earlier start of
the node finds that start's calls in the journal. Another task finds them with the checkpoint.
"""

from __future__ import annotations

import contextlib
import functools
import json
import weakref
from collections.abc import Iterator, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from langgraph.errors import ParentCommand

from .._functions.execution import Execution
from ..types import Json
from ._extras import split_extras
from ._runs import graph_runs, place_of
from ._scopes import active, refuse
from ._values import is_interrupt

_REMEDY = "move the call to a node of its own, or after the last `interrupt()`"


@dataclass(eq=False)
class PastCall:
    name_token: str
    fingerprint: str
    #: Its step in each start that has made it, and the steps around those.
    steps: list[str] = field(default_factory=list)
    callers: list[str] = field(default_factory=list)
    stored: Any = None
    is_finished: bool = False
    interruptions: int = 0
    has_changed_context: bool = False
    is_of_other_task: bool = False

    def __str__(self) -> str:
        return self.steps[-1].partition("#")[0]

    def end(self, stored: Any) -> None:
        output, extras = split_extras(stored)
        is_interrupted = is_interrupt(output)
        self.stored, self.is_finished = stored, not (is_interrupted or "continues" in extras)
        self.interruptions += is_interrupted


@dataclass
class _History:
    """What all starts of a node in one superstep have done."""

    #: Each call, with the namespace of the subgraph that has made it, if any.
    calls: dict[PastCall, str] = field(default_factory=dict)
    #: The namespace of the node at each position of a subgraph.
    positions: dict[str, str] = field(default_factory=dict)
    has_succeeded: bool = False


class Histories:
    """The histories of one task, by checkpoint and node."""

    def __init__(self) -> None:
        self._nodes: dict[str, dict[str, _History]] = {}
        #: A node and the nodes of its subgraphs share their calls.
        self._loaded: dict[str, PastCall] = {}

    @staticmethod
    def of(execution: Execution) -> Histories:
        return _histories.setdefault(execution, Histories())

    def at(self, checkpoint: str, node: str) -> _History:
        return self._nodes.setdefault(checkpoint, {}).setdefault(node, _History())

    def forget_finished_nodes(self) -> None:
        """An application that goes back to an earlier checkpoint wants them to run again."""
        for nodes in list(self._nodes.values()):
            for history in list(nodes.values()):
                if history.has_succeeded:
                    history.calls.clear()

    def inherit(self, checkpoint: str, parent: str) -> None:
        """After `update_state`, unfinished nodes start again, and so do their subgraphs."""
        for node, history in self._unfinished(parent).items():
            own = self.at(checkpoint, node)
            own.calls = own.calls or dict.fromkeys(history.calls, "")

    def dump(self, checkpoint: str) -> str:
        nodes = {
            node: [it.positions, [[vars(c), graph] for c, graph in [*it.calls.items()] if c.steps]]
            for node, it in self._unfinished(checkpoint).items()
        }
        return json.dumps(nodes) if nodes else ""

    def load(self, checkpoint: str, dumped: str) -> None:
        for node, (positions, calls) in json.loads(dumped or "{}").items():
            history = self.at(checkpoint, node)
            history.positions |= positions
            for fields, graph in calls:
                call = PastCall(**fields | {"is_of_other_task": fields["is_finished"]})
                history.calls[self._loaded.setdefault(call.steps[0], call)] = graph

    def _unfinished(self, checkpoint: str) -> dict[str, _History]:
        nodes = list(self._nodes.get(checkpoint, {}).items())
        return {node: it for node, it in nodes if it.calls and not it.has_succeeded}


class _Start:
    def __init__(self, history: _History, namespace: str, graph: str, checkpoints: Json) -> None:
        self.history, self.namespace, self.graph = history, namespace, graph
        #: The checkpoints of its graph and of those around it, by namespace.
        self.checkpoints = checkpoints
        #: The calls of earlier starts that this one has not reached.
        self.ahead = dict(history.calls)
        #: The subgraphs that begin again. Others resume from a checkpoint, after their calls.
        self.restarted = {""}

    def would_repeat(self, graph: str) -> bool:
        """A copy of a graph's checkpoint inherits only the calls of its own unfinished nodes."""
        return self.graph != graph or self.history.has_succeeded


_starts: ContextVar[tuple[_Start, ...]] = ContextVar("standfast.langgraph.starts", default=())
_histories: weakref.WeakKeyDictionary[Execution, Histories] = weakref.WeakKeyDictionary()


def is_durable_node(metadata: Mapping[str, Any]) -> bool:
    """Whether a run's metadata is that of a node that has started around the caller."""
    return any(it.namespace == metadata.get("langgraph_checkpoint_ns") for it in _starts.get())


@contextlib.contextmanager
def starting(name: str, config: Mapping[str, Any]) -> Iterator[None]:
    """Surrounds one start of a node, router or `@task`."""
    scope, metadata, outer = active.get(), config.get("metadata", {}), _starts.get()
    if not (scope and (namespace := metadata.get("langgraph_checkpoint_ns"))):
        yield
        return
    graph = namespace.rpartition("|")[0]
    if outer:  # A namespace contains an ID that is derived from the checkpoint's.
        position = f"{graph} {metadata.get('langgraph_step')} {place_of(config)}"
        if outer[-1].history.positions.get(position, namespace) != namespace:
            outer[-1].restarted.add(graph)
        outer[-1].history.positions[position] = namespace
    checkpoints = config["configurable"]["checkpoint_map"]
    history = Histories.of(scope.execution).at(checkpoints[graph], f"{place_of(config)} {name}")
    start = _Start(history, namespace, graph, checkpoints)
    token, history.has_succeeded = _starts.set((*outer, start)), False
    try:
        yield
        history.has_succeeded = True
    except ParentCommand:
        history.has_succeeded = True
        raise
    finally:
        _starts.reset(token)


def enclosing_graphs() -> dict[str, _Start]:
    """Returns the namespace of each graph around the caller, with its outermost running node."""
    return {graph: it for it in reversed(_starts.get()) for graph in it.checkpoints}


def note_effect() -> None:
    """Tells the runs around the caller that it has sent an effect."""
    for resume in (run.resume for run in graph_runs() if run.resume):
        resume.sent_in.update(["", *enclosing_graphs()])
        resume.sending_nodes += [
            (it.checkpoints[graph], functools.partial(it.would_repeat, graph))
            for graph, it in enclosing_graphs().items()
        ]


def recall(name_token: str, fingerprint: str, *, has_own_step: bool = False) -> PastCall:
    """Returns the same call of an earlier start, or else a new one. Call it in the task."""
    starts = _starts.get()
    earlier = [
        call
        for start in reversed(starts)
        for call, graph in start.ahead.items()
        if call.name_token == name_token and graph in start.restarted
        if not (has_own_step and call.is_finished)
    ]
    same = [call for call in earlier if call.fingerprint == fingerprint]
    if not same and (other := next((it for it in earlier if it.is_finished), None)):
        refuse(
            "a node has started again after an interrupt or failure, and makes a call with other "
            f"arguments than in {other}, which has already run; {_REMEDY}"
        )
    call = max(same, key=lambda it: it.is_finished, default=PastCall(name_token, fingerprint))
    for start, graph in zip(starts, [*(it.graph for it in starts[1:]), ""], strict=False):
        start.ahead.pop(call, None)
        start.history.calls[call] = graph
    return call


def reuse(call: PastCall) -> None:
    """A call that is reused does not make its own calls again."""
    if call.is_of_other_task and call.has_changed_context:
        refuse(
            f"a node has started again, but {call} has already run, and this task does not have "
            f"its changes to the run's context; return them as a state update, or {_REMEDY}"
        )
    steps = set(call.steps)
    for start in _starts.get():
        start.ahead = {
            it: graph for it, graph in start.ahead.items() if steps.isdisjoint(it.callers)
        }
