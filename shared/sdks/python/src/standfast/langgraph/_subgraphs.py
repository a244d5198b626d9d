"""Replays a graph that a finished node or tool has called, without that caller's code.

This is needed only if the graph leaves more than its result: stream events, or checkpoints.
"""

from __future__ import annotations

import contextlib
import weakref
from collections import Counter
from typing import Any

from .._functions.context import execution_for
from .._functions.identity import token
from .._worker.handoffs import owner
from ..types import Json
from ._callbacks import note
from ._runs import GraphRun, graph_runs, recordings
from ._scopes import Scope, drive, refuse
from ._values import unpack

_graphs: weakref.WeakValueDictionary[str, Any] = weakref.WeakValueDictionary()
_alike: Counter[str] = Counter()


def register(graph: Any) -> None:
    """Names a graph by its shape, and by its order among the graphs of that shape."""
    if owner() is None:
        shape = token(graph.name, *graph.nodes)
        _alike[shape] += 1
        graph.replay_key = f"{shape} {_alike[shape]}"
        _graphs[graph.replay_key] = graph


def note_subgraph(graph: Any, run: GraphRun, input: Any, config: Json, options: Json) -> None:
    if not (caller := next(recordings(), None)):
        return
    assert run.parent
    is_direct = any(recordings(in_this_graph=True))
    is_reached = all(it.is_replayed for it in graph_runs())
    if not is_reached or (is_direct and graph.replay_key not in _graphs):
        refuse(
            f"a replay skips {caller.owner}, and would lose the events or memory of a graph that "
            "it calls; build that graph at module level and call it directly, or give a caller "
            'without side effects `metadata={"standfast": {"durable": False}}`'
        )
    run.is_replayed = True
    kept = {k: v for k, v in options.items() if k not in ("context", "control")}
    where = {"step": run.owner, "owner": run.parent.owner, "place": run.parent.place}
    note("graph", {"key": graph.replay_key, "call": [input, config, kept], **where})


async def replay_subgraph(stored: Json, is_sync: bool) -> None:
    """Call it in the task. Each step of the graph has a stored result."""
    if (graph := _graphs.get(stored["key"])) is None:
        refuse(f"the graph of {stored['step']} has changed its name or nodes; rewind the task")
    input, config, options = unpack(stored["call"])

    async def consume() -> None:
        with contextlib.suppress(Exception):  # The caller has handled it.
            if is_sync:
                list(graph.stream(input, config, **options))
            else:
                async for _ in graph.astream(input, config, **options):
                    pass

    scope = Scope(execution_for("invoke"), stored["owner"], stored["place"])
    await scope.run((lambda: drive(consume())) if is_sync else consume, is_sync)
