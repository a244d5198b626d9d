"""Keeps a run from repeating effects that its checkpoint does not reflect.

A thread is saved only when a run ends. So a run that resumes it adds a marker before its first
effect, and notes on its last checkpoint that the marker is saved. Another run may pass the marker
only if it continues from that checkpoint.
"""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Awaitable, Callable, Container, Iterable
from dataclasses import dataclass, field, replace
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

BRANCHED = "standfast:branched"
"""Is on the first checkpoint after one that the application has named."""

CHANNELS = TAKEN, WITHDRAWN, SAVED, FAILED, BEGUN, PARTIAL, BRANCHED

COPIES = "update", "fork"
"""The sources of checkpoints that continue the unfinished nodes of their parent."""

REPEAT = "repeat_effects"
"""The key of `configurable` with which a run passes all markers."""

READ_BACK_DELAYS_SECONDS = 0, 0.1, 0.4, 1.5, 3
"""The delay before each attempt to read a new marker, which a replica may not have yet."""

Ask = Callable[..., Awaitable[Any]]
"""Calls a method of the application's checkpointer."""


class ThreadTaken(NotSent, Permanent):
    """Another run has continued, or may have continued, from the same checkpoint."""


@dataclass
class Resume:
    """A run that continues from a saved checkpoint, or that may be the retry of a saved run."""

    ask: Ask
    thread: Json
    #: Returns the configuration of the checkpoint that the run has read in a namespace, if any.
    start_in: Callable[[str], Any]
    task: str
    #: Workers are not told their job, but its other tasks share the run's seed or a receipt.
    seed: str
    senders: set[str]
    #: The markers that were saved when this task read the thread.
    known: set[str]
    #: The seeds of this task's runs that have been saved.
    ended: set[str] = field(default_factory=set)
    #: The checkpoints that this task has added to the thread.
    created: set[str] = field(default_factory=set)
    #: Empty, except in the copy that covers a subgraph's checkpoints.
    namespace: str = ""
    #: The namespaces whose checkpoint the application has named.
    chosen: set[str] = field(default_factory=set)
    #: Whether LangGraph runs the finished nodes of that checkpoint's superstep again.
    reruns: bool = False
    may_repeat: bool = False
    has_new_input: bool = False
    answers_interrupt: bool = False
    #: The namespaces in which the run has sent an effect.
    sent_in: set[str] = field(default_factory=set)
    #: For each effect, its checkpoints, each with a test of whether it is `PARTIAL`.
    sending_nodes: list[tuple[str, Callable[[], bool]]] = field(default_factory=list)
    _taken_in: set[str] = field(default_factory=set)
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    def is_chosen(self) -> bool:
        return self.namespace in self.chosen

    def start(self) -> Any:
        return self.start_in(self.namespace)

    def within(self, namespace: str) -> Resume:
        """A subgraph has its own checkpoints, which can branch while its parent's do not."""
        if not namespace:
            return self
        thread = {"configurable": self.thread["configurable"] | {"checkpoint_ns": namespace}}
        return replace(self, thread=thread, namespace=namespace, reruns=namespace in self.chosen)

    async def take(self, namespaces: Iterable[str] = ()) -> None:
        """Call it in the step of an effect, so that an unanswered approval takes nothing."""
        async with self._lock:
            # The outermost graph is last, so that a refusal in a subgraph leaves no marker.
            pending = sorted({"", *namespaces} - self._taken_in, reverse=True)
            try:
                for namespace in pending:
                    await self.within(namespace)._take()
            except ThreadTaken:
                raise
            except Exception as error:
                raise NotSent(f"the checkpointer failed before the effect: {error!r}") from error
            self._taken_in.update(pending)
            self.sent_in.update(pending)

    async def _take(self) -> None:
        if not (start := self.start()):
            # LangGraph starts over if it finds nothing to resume.
            if self.answers_interrupt and not (self.namespace or self.may_repeat):
                raise _unreadable("the interrupted run", **self.thread["configurable"])
        elif not self.namespace and (self.is_chosen or not self.has_new_input):
            await self._compete(start)
        elif rival := self._rival(await self._history(), _id(start), self.has_new_input):
            raise _taken(rival, **start["configurable"])
        for failure in () if self.namespace else await self._failures():
            await self._compete(failure.config)

    async def note_failed(self, config: Any) -> None:
        await self._write(config, FAILED, self.seed)

    async def check_save(self) -> None:
        """A run that ended in its first superstep is saved on the checkpoint that this one read."""
        start = not (self.has_new_input or self.may_repeat) and self.start()
        if found := start and await self.ask("get_tuple", start):
            if unread := [it for it in written(found, SAVED) if not self._has_read(it)]:
                raise _taken(unread[0]["task"], **start["configurable"])

    async def check_branch(self, saving: Container[str]) -> None:
        """Without the history, later runs could not see which effects a branch has left behind."""
        for line in () if self.may_repeat else map(self.within, self.chosen):
            history, id = await line._history(), _id(line.start())
            if id not in history and any(it > id and it not in saving for it in history):
                raise _unreadable("the named checkpoint", **self.thread["configurable"])

    async def note_saved(self, first: CheckpointTuple, last: Any) -> None:
        """Takes the run's first checkpoint, and the configuration of its last one."""
        if any(id == _id(last) and would_repeat() for id, would_repeat in self.sending_nodes):
            await self._write(last, PARTIAL, True)
        if self.is_chosen and _id(first.config) != _id(self.start()):
            await self._write(first.config, BRANCHED, True)
        has_sent = self.namespace in self.sent_in
        if self.namespace:
            if has_sent:
                await self._write(last, TAKEN, self._marker())
        elif self.has_new_input:
            if first.metadata.get("source") != "input":
                await self._write(first.config, BEGUN, True)
            if has_sent:
                await self._write(first.config, TAKEN, self._marker())
        if (self.namespace or self.has_new_input) and not (has_sent or self.may_repeat):
            return
        history = await self._history()
        if any(_id(it.parent_config) == _id(last) for it in history.values()):
            return  # A concurrent save has superseded this one.
        lacking = self._unsaved(history, _id(last)) + _left_behind(history, _id(last))
        for id in {it["id"] for it in lacking if self._may_pass(it)}:
            await self._write(last, SAVED, self._marker() | {"id": id})

    async def _compete(self, start: Any) -> None:
        """There is no conditional write, but of two that write and then read, one sees both.

        That holds for a replica too, once it returns the reader's own marker.
        """
        history, id = await self._history(), _id(start)
        is_new_turn = self.has_new_input and self.is_chosen and max(history, default=id) <= id
        if rival := self._rival(history, id, is_new_turn):
            raise _taken(rival, **start["configurable"])
        await self._write(start, TAKEN, marker := self._marker())
        # A restart empties an in-memory checkpointer, and then no other task can read the run.
        if self.may_repeat or (id in self.created and max(history, default="") < id):
            return
        for seconds in READ_BACK_DELAYS_SECONDS:
            await asyncio.sleep(seconds)
            history = await self._history()
            if rival := self._rival(history, id, is_new_turn):
                break
            if id in history and marker in written(history[id], TAKEN):
                return
        await self._write(start, WITHDRAWN, marker["id"])
        if rival:
            raise _taken(rival, **start["configurable"])
        raise _unreadable("this task's write to the checkpoint", **start["configurable"])

    def _rival(self, history: dict[str, CheckpointTuple], id: str, is_new_turn: bool) -> str | None:
        """A new turn abandons the unfinished run before it."""
        markers = [] if is_new_turn else self._unsaved(history, id)
        markers += _left_behind(history, id)
        if self.is_chosen:
            markers += _markers([it for key, it in history.items() if key > id])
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


def _left_behind(history: dict[str, CheckpointTuple], id: str) -> list[Json]:
    """Returns the markers of the runs that time travel has removed from a checkpoint's past."""
    others, path = dict(history), []
    while found := others.pop(id, None):
        path.append(found)
        id = _id(found.parent_config)
    jumps = [
        (_id(it.parent_config), _id(it.config))
        for it in path
        if it.metadata.get("source") in COPIES or written(it, BRANCHED)
    ]
    skipped = [it for key, it in others.items() if any(old < key < new for old, new in jumps)]
    markers = _markers(skipped) + [it for found in skipped for it in written(found, SAVED)]
    saved = {it["id"] for found in path for it in written(found, SAVED)}
    return [it for it in markers if it["id"] not in saved]


def _markers(checkpoints: list[CheckpointTuple]) -> list[Json]:
    withdrawn = {id for found in checkpoints for id in written(found, WITHDRAWN)}
    return [it for each in checkpoints for it in written(each, TAKEN) if it["id"] not in withdrawn]


def _taken(rival: str, thread_id: str, **_: Any) -> ThreadTaken:
    return ThreadTaken(
        f"task {rival} has also resumed thread {thread_id} or run on another branch of it, so its "
        "effects could be sent twice; cancel this task and continue from that one's last "
        f'checkpoint, or set `"{REPEAT}": True` in `configurable` to send them again'
    )


def _unreadable(missing: str, thread_id: str, **_: Any) -> ThreadTaken:
    return ThreadTaken(
        f"the checkpointer does not return {missing} of thread {thread_id}, so another task may "
        "have sent this effect; use one that all workers share, that keeps old checkpoints and "
        f'that reads from the primary database, or set `"{REPEAT}": True` in `configurable`'
    )
