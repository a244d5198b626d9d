"""Keeps two jobs from sending the effects that follow one checkpoint.

A thread is saved only when a run ends. So a run that resumes it adds a marker to the checkpoint
before its first effect, and another job may pass that marker only if it has read the saved run.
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
"""The channels of the markers, and of the IDs of those that have lost a race or been saved."""

FAILED = "standfast:failed"
"""Has the seed of a run that failed here. Its retry competes with the runs that resume it."""

CHANNELS = TAKEN, WITHDRAWN, SAVED, FAILED

Ask = Callable[..., Awaitable[Any]]
"""Calls a method of the application's checkpointer."""


class ThreadTaken(NotSent, Permanent):
    """Another job has resumed the same checkpoint."""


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
    is_time_travel: bool = False
    has_new_input: bool = False
    _is_taken: bool = False
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def take(self) -> None:
        """Call it in the step of an effect, so that an unanswered approval takes nothing."""
        async with self._lock:
            if self._is_taken:
                return
            try:
                if (origin := await self._origin()) and (rival := await self._compete(origin)):
                    raise _taken(rival, **self.start()["configurable"])
                for failure in await self._failures():
                    if rival := await self._compete(failure):
                        raise _taken(rival, **failure.config["configurable"])
            except ThreadTaken:
                raise
            except Exception as error:
                raise NotSent(f"the checkpointer failed before the effect: {error!r}") from error
            self._is_taken = True

    async def note_failed(self, config: Any) -> None:
        await self._write(config, FAILED, self.seed)

    async def note_saved(self) -> None:
        if origin := await self._origin():
            ids = {it["id"] for it in _markers(origin) if self._may_pass(it)}
            for id in ids.difference(written(origin, SAVED)):
                await self._write(origin.config, SAVED, id)

    async def _compete(self, origin: CheckpointTuple) -> str | None:
        """There is no conditional write, but of two that write and then read, one sees both."""
        if rival := self._rival(origin):
            return rival
        marker = {"id": uuid.uuid4().hex, "task": self.task, "seed": self.seed}
        await self._write(origin.config, TAKEN, marker)
        if rival := self._rival(await self.ask("get_tuple", origin.config)):
            await self._write(origin.config, WITHDRAWN, marker["id"])
        return rival

    def _rival(self, origin: CheckpointTuple) -> str | None:
        return next((it["task"] for it in _markers(origin) if not self._may_pass(it)), None)

    def _may_pass(self, marker: Json) -> bool:
        is_own = marker["task"] in {self.task, *self.senders} or marker["seed"] == self.seed
        return is_own or self.is_time_travel or marker["id"] in self.known

    async def _origin(self) -> CheckpointTuple | None:
        start = not self.has_new_input and self.start()
        found = start and await self.ask("get_tuple", start)
        return (await through_updates(self.ask, found))[-1] if found else None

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
    """Returns a checkpoint and its ancestors, up to one that `update_state` has not added."""
    chain = [found]
    while chain[-1].metadata.get("source") == "update" and (config := chain[-1].parent_config):
        # A checkpointer without history may return its latest checkpoint for any ID.
        if not (parent := await ask("get_tuple", config)) or parent.config == chain[-1].config:
            break
        chain.append(parent)
    return chain


def written(found: CheckpointTuple, channel: str) -> list[Any]:
    return [it[2] for it in found.pending_writes or () if it[1] == channel]


def _markers(origin: CheckpointTuple) -> list[Json]:
    withdrawn = written(origin, WITHDRAWN)
    return [it for it in written(origin, TAKEN) if it["id"] not in withdrawn]


def _taken(rival: str, thread_id: str, checkpoint_id: str, **_: Any) -> ThreadTaken:
    return ThreadTaken(
        f"task {rival} has also resumed thread {thread_id}, so this effect could be sent twice; "
        "cancel this task and let that one finish, with a retry or fork if it has stopped, or "
        f'resume with `"checkpoint_id": "{checkpoint_id}"` in `configurable` to repeat its effects'
    )
