"""Paces a model's stream in a node or tool, which runs outside the task's scheduler."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import AsyncGenerator, Sequence
from typing import Any, TypeVar

from .._functions.background import spawned
from .._functions.execution import Execution
from .._functions.streams import (
    ROUNDS_MAX,
    STALL_SECONDS,
    UNRECORDED_SECONDS,
    Stream,
    paced,
    warn_of_stall,
)
from .._functions.versions import Since
from ._journal import Journal
from ._runs import graph_runs
from ._scopes import Scope, active, can_call, on_task, repeated

T = TypeVar("T")

CHUNK_TURNS = 32
"""A chunk that is ready gets from a graph to its reader within this many turns of the loop."""

LISTENER_TURNS = 8
"""A task that does no I/O handles a queued chunk within this many turns."""


async def await_reader(is_sync: bool) -> None:
    """Keeps a node from acting on a reply that the graph's reader is still checking."""
    if not (can_call() and (runs := graph_runs()) and (pace := runs[-1].pace)):
        return

    async def wait() -> None:
        # In a replay, the graph's next entry may precede that of the check.
        if not Journal.current().has_unmade_call(runs[-1].execution, runs[-1].owner):
            await repeated(lambda: _catch_up(runs[-1].execution, pace), False)

    await on_task(wait, is_sync)


async def _catch_up(execution: Execution, pace: Stream) -> None:
    """Returns when the reader has run out of chunks, or waits for something other than a check."""
    position = None
    while position != pace.position:
        position = pace.position
        for _ in range(CHUNK_TURNS):
            await asyncio.sleep(0)
        if ready := execution.streams.get(pace):
            await on_task(functools.partial(asyncio.wait, [ready]), False)


def paced_chunks(chunks: Sequence[T]) -> AsyncGenerator[T, None]:
    scope = active.get()
    if scope and scope.execution.runtime >= Since.PACED_STREAMS:
        return _in_scope(chunks, scope)
    return paced(chunks)


async def _in_scope(chunks: Sequence[T], scope: Scope) -> AsyncGenerator[T, None]:
    """Waits for the asyncio tasks that the reader starts, and lets those run that it feeds."""
    tasks, pace, is_patient = spawned.get().tasks, Stream(), True
    turns = LISTENER_TURNS if pace.watch().tasks else 0
    for chunk in chunks:
        earlier = set(tasks)
        yield chunk
        started = {it for it in tasks - earlier if it is not asyncio.current_task()}
        if is_patient and started and not (is_patient := await _finish(started, scope)):
            pace.warn(f"an asyncio task that {scope.owner} started")
        for _ in range(turns):
            await asyncio.sleep(0)
    pace.finish()


async def _finish(tasks: set[asyncio.Task[Any]], scope: Scope) -> bool:
    """Returns false if the tasks do not end, because they may be waiting for the stream."""
    first = scope.calls_made
    report = functools.partial(warn_of_stall, scope.execution, f"a call of {scope.owner}")
    stall = asyncio.get_running_loop().call_later(STALL_SECONDS, report)
    try:
        while (made := scope.calls_made) - first <= ROUNDS_MAX:
            had_calls = scope.has_calls
            _, tasks = await asyncio.wait(tasks, timeout=UNRECORDED_SECONDS)
            if not tasks or not (had_calls or scope.calls_made > made):
                break
    finally:
        stall.cancel()
    return not tasks
