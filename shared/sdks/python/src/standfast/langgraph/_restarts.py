"""Keeps a node that LangGraph starts again from repeating a call with an effect or approval.

That happens after `interrupt()` and under a `RetryPolicy`. Nothing is stored for it: a replay that
skips an earlier start of the node finds that start's calls in the journal.
"""

from __future__ import annotations

import contextlib
import weakref
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from .._codec.markers import unmark
from .._functions.execution import Execution
from ._runs import place_of
from ._scopes import active, refuse


@dataclass(eq=False)
class PastCall:
    name: str
    fingerprint: str
    id: str = ""
    stored: Any = None
    is_finished: bool = False
    interruptions: int = 0

    def end(self, stored: Any) -> None:
        extras = extras_of(stored)
        is_interrupted = extras.get("raises") == "interrupt"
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


class _Start:
    def __init__(self, history: _History, graph: str) -> None:
        self.history, self.graph = history, graph
        #: The calls of earlier starts that this one has not reached.
        self.ahead = dict(history.calls)
        #: The subgraphs that begin again. Others resume from a checkpoint, after their calls.
        self.restarted = {""}


_starts: ContextVar[tuple[_Start, ...]] = ContextVar("standfast.langgraph.starts", default=())
_histories: weakref.WeakKeyDictionary[Execution, defaultdict[str, _History]]
_histories = weakref.WeakKeyDictionary()


def extras_of(stored: Any) -> Mapping[str, Any]:
    return unmark(stored)[1].get("run") or {}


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
    history = _histories.setdefault(scope.execution, defaultdict(_History))[f"{namespace} {name}"]
    token = _starts.set((*outer, _Start(history, graph)))
    try:
        yield
        history.has_succeeded = True
    finally:
        _starts.reset(token)


def forget_finished_nodes(execution: Execution) -> None:
    """An application that goes back to an earlier checkpoint wants them to run again."""
    for history in list(_histories.get(execution, {}).values()):
        if history.has_succeeded:
            history.calls.clear()


def recall(name: str, fingerprint: str, *, has_own_step: bool = False) -> PastCall:
    """Returns the same call of an earlier start, or else a new one. Call it in the task."""
    starts = _starts.get()
    earlier = [
        call
        for start in reversed(starts)
        for call, graph in start.ahead.items()
        if call.name == name and graph in start.restarted
        if not (has_own_step and call.is_finished)
    ]
    same = [call for call in earlier if call.fingerprint == fingerprint]
    if not same and (other := next((it for it in earlier if it.is_finished), None)):
        refuse(
            f"a node has started again after an interrupt or failure, and calls {name} with other "
            f"arguments than in {other.id}, which has already run; move the call to a node of its "
            "own, or after the last `interrupt()`"
        )
    call = max(same, key=lambda it: it.is_finished, default=PastCall(name, fingerprint))
    for start, graph in zip(starts, [*(it.graph for it in starts[1:]), ""], strict=False):
        start.ahead.pop(call, None)
        start.history.calls[call] = graph
    return call


def pass_over(is_inside: Callable[[str], bool]) -> None:
    """A call that is reused does not make its own calls again."""
    for start in _starts.get():
        start.ahead = {call: graph for call, graph in start.ahead.items() if not is_inside(call.id)}
