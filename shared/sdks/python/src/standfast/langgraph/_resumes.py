"""Keeps a run from repeating effects that its checkpoint does not reflect.

A thread is saved only when a run ends. So a run that resumes it adds a marker before its first
effect, and notes on its last checkpoint that the marker is saved. Another run may pass the marker
only if it continues from that checkpoint.
"""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

from langgraph.checkpoint.base import CheckpointTuple

from ..errors import NotSent, Permanent
from ..types import Json

TAKEN, WITHDRAWN, SAVED = "standfast:taken", "standfast:withdrawn", "standfast:saved"
"""The channels of the markers, and of those that have lost a race or been saved."""

FAILED = "standfast:failed"
"""Has the seed of a run that failed here. Its retry competes with the runs that resume it."""

BEGUN = "standfast:begun"
"""Is on the first checkpoint after new input, if LangGraph has not saved one for the input."""

PARTIAL = "standfast:partial"
"""A subgraph or a finished node has sent an effect, which a copy of the checkpoint may repeat."""

CHANNELS = TAKEN, WITHDRAWN, SAVED, FAILED, BEGUN, PARTIAL

COPIES = "update", "fork"
"""The sources of checkpoints that continue the unfinished nodes of their parent."""

REPEAT = "repeat_effects"
"""The key of `configurable` with which a run passes all markers."""

Ask = Callable[..., Awaitable[Any]]
"""Calls a method of the application's checkpointer."""


class ThreadTaken(NotSent, Permanent):
    """Another run has continued from the same checkpoint."""


@dataclass
class Resume:
    """A run that continues from a saved checkpoint, or that may be the retry of a saved run."""

    ask: Ask
    thread: Json
    #: Returns the configuration of the checkpoint that the run has read, if there was one.
    start: Callable[[], Any]
    task: str
    #: Workers are not told their job, but its other tasks share the run's seed or a receipt.
    seed: str
    senders: set[str]
    #: The markers that were saved when this task read the thread.
    known: set[str]
    #: The seeds of this task's runs that have been saved.
    ended: set[str] = field(default_factory=set)
    #: Whether the application has named the checkpoint.
    is_chosen: bool = False
    #: Whether LangGraph runs the finished nodes of that checkpoint's superstep again.
    reruns: bool = False
    may_repeat: bool = False
    has_new_input: bool = False
    has_sent: bool = False
    #: For each effect, its checkpoint, and a test of whether that is `PARTIAL`.
    sending_nodes: list[tuple[str, Callable[[], bool]]] = field(default_factory=list)
    _is_taken: bool = False
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def take(self) -> None:
        """Call it in the step of an effect, so that an unanswered approval takes nothing."""
        async with self._lock:
            if self._is_taken:
                return
            try:
                if self.start() and (self.is_chosen or not self.has_new_input):
                    await self._compete(self.start())
                for failure in await self._failures():
                    await self._compete(failure.config)
            except ThreadTaken:
                raise
            except Exception as error:
                raise NotSent(f"the checkpointer failed before the effect: {error!r}") from error
            self._is_taken = self.has_sent = True

    async def note_failed(self, config: Any) -> None:
        await self._write(config, FAILED, self.seed)

    async def check_save(self) -> None:
        """A run that ended in its first superstep is saved on the checkpoint that this one read."""
        start = not (self.has_new_input or self.may_repeat) and self.start()
        if found := start and await self.ask("get_tuple", start):
            if unread := [it for it in written(found, SAVED) if not self._has_read(it)]:
                raise _taken(unread[0]["task"], **start["configurable"])

    async def note_saved(self, first: CheckpointTuple, last: Any) -> None:
        """Takes the run's first checkpoint, and the configuration of its last one."""
        if any(id == _id(last) and would_repeat() for id, would_repeat in self.sending_nodes):
            await self._write(last, PARTIAL, True)
        if self.has_new_input:
            if first.metadata.get("source") != "input":
                await self._write(first.config, BEGUN, True)
            if not self.has_sent:
                return
            await self._write(first.config, TAKEN, self._marker())
        history = await self._history()
        if any(_id(it.parent_config) == _id(last) for it in history.values()):
            return  # A concurrent save has superseded this one.
        for marker in self._unsaved(history, _id(last)):
            if self._may_pass(marker):
                await self._write(last, SAVED, self._marker() | {"id": marker["id"]})

    async def _compete(self, start: Any) -> None:
        """There is no conditional write, but of two that write and then read, one sees both."""
        if not (rival := await self._rival(start)):
            await self._write(start, TAKEN, marker := self._marker())
            if rival := await self._rival(start):
                await self._write(start, WITHDRAWN, marker["id"])
        if rival:
            raise _taken(rival, **start["configurable"])

    async def _rival(self, config: Any) -> str | None:
        history, start = await self._history(), _id(config)
        markers = self._unsaved(history, start)
        if self.is_chosen:
            later = [it for id, it in history.items() if id > start]
            if self.has_new_input and not later:
                return None
            markers += _markers(later)
        return next((it["task"] for it in markers if not self._may_pass(it)), None)

    def _unsaved(self, history: dict[str, CheckpointTuple], id: str) -> list[Json]:
        """Returns the markers since the last input, on any branch, that a checkpoint lacks."""
        if not (path := _since_input(history, id)):
            return []
        sources = ["fork" if self.reruns else "loop", *(it.metadata.get("source") for it in path)]
        saved = {
            it["id"]
            for found, source in zip(path, sources, strict=False)
            if not (source in COPIES and written(found, PARTIAL))
            for it in written(found, SAVED)
            if found is not path[0] or self._has_read(it)
        }
        marked = (key for key, it in history.items() if written(it, TAKEN))
        related = [history[it] for it in marked if _since_input(history, it)[-1] is path[-1]]
        return [it for it in _markers(related) if it["id"] not in saved]

    def _marker(self) -> Json:
        return {"id": uuid.uuid4().hex, "task": self.task, "seed": self.seed}

    def _is_own(self, marker: Json) -> bool:
        is_of_run = marker["seed"] in {self.seed, *self.ended}
        return is_of_run or marker["task"] in {self.task, *self.senders}

    def _has_read(self, saved: Json) -> bool:
        return saved["id"] in self.known or self._is_own(saved)

    def _may_pass(self, marker: Json) -> bool:
        return self.may_repeat or (self._is_own(marker) and marker["seed"] not in self.ended)

    async def _history(self) -> dict[str, CheckpointTuple]:
        return {_id(it.config): it for it in await self.ask("list", self.thread)}

    async def _failures(self) -> list[CheckpointTuple]:
        """A retry withdraws `thread.save`, so only the checkpointer knows where the run failed."""
        latest = await self.ask("get_tuple", self.thread)
        if not latest or latest.config == self.start():
            return []
        history = await self.ask("list", self.thread)
        return [it for it in history if self.seed in written(it, FAILED)]

    async def _write(self, config: Any, channel: str, item: Any) -> None:
        await self.ask("put_writes", config, [(channel, item)], str(uuid.uuid4()), "")


async def through_updates(ask: Ask, found: CheckpointTuple) -> list[CheckpointTuple]:
    """Returns a checkpoint and its ancestors, up to one that is not a copy."""
    chain = [found]
    while chain[-1].metadata.get("source") in COPIES and (config := chain[-1].parent_config):
        # A checkpointer without history may return its latest checkpoint for any ID.
        if not (parent := await ask("get_tuple", config)) or parent.config == chain[-1].config:
            break
        chain.append(parent)
    return chain


def written(found: CheckpointTuple, channel: str) -> list[Any]:
    return [it[2] for it in found.pending_writes or () if it[1] == channel]


def _id(config: Any) -> str:
    return str(config["configurable"]["checkpoint_id"]) if config else ""


def _since_input(history: dict[str, CheckpointTuple], id: str) -> list[CheckpointTuple]:
    """Returns a checkpoint and its ancestors, up to the last new input."""
    path: list[CheckpointTuple] = []
    while (found := history.get(id)) and len(path) < len(history):
        path.append(found)
        is_first = found.metadata.get("source") == "input" or written(found, BEGUN)
        id = "" if is_first else _id(found.parent_config)
    return path


def _markers(checkpoints: list[CheckpointTuple]) -> list[Json]:
    withdrawn = {id for found in checkpoints for id in written(found, WITHDRAWN)}
    return [it for each in checkpoints for it in written(each, TAKEN) if it["id"] not in withdrawn]


def _taken(rival: str, thread_id: str, **_: Any) -> ThreadTaken:
    return ThreadTaken(
        f"task {rival} has also resumed thread {thread_id} or run past this checkpoint, so its "
        "effects could be sent twice; cancel this task, let that one finish and resume without a "
        f'`checkpoint_id`, or set `"{REPEAT}": True` in `configurable` to send them again'
    )
