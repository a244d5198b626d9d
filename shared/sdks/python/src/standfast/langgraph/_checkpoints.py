"""A task's own view of a checkpointer.

A replay must not see the checkpoints that its first run wrote. So the task reads a thread once,
in a step, and works on a copy. Another step saves the new checkpoints when a run ends.
"""

from __future__ import annotations

import builtins
import functools
import time
import uuid
import weakref
from collections import defaultdict
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from langgraph.checkpoint.base import (
    WRITES_IDX_MAP,
    BaseCheckpointSaver,
    CheckpointTuple,
    copy_checkpoint,
    get_checkpoint_metadata,
)
from langgraph.runtime import Runtime

from .._agents.results import split_details, with_details
from .._codec.exceptions import _SENSITIVE
from .._functions.clock import unrecorded
from .._functions.execution import Execution
from .._functions.identity import token
from ..types import Json
from ._journal import Journal, framework_step
from ._restarts import Histories
from ._resumes import CHANNELS, COPIES, SAVED, Ask, Resume, through_updates, written
from ._runs import GraphRun
from ._scopes import drive, in_thread, on_task, refuse
from ._values import pack, unpack

Line = tuple[str, str]
"""A thread and a namespace."""

_CALLS = "standfast:calls"
"""The channel of the writes that list the calls of a checkpoint's unfinished nodes.

They belong to no node, so LangGraph ignores them. A write cannot be replaced, so each is numbered.
"""

_NEW_THREAD: list[Any] = [[], []]
"""The output of a read that has found no checkpoint."""

_views: weakref.WeakKeyDictionary[Execution, dict[int, TaskSaver]] = weakref.WeakKeyDictionary()


@dataclass
class _Stored:
    #: The serialized checkpoint and its metadata.
    content: Any
    parent: str | None
    new_versions: Any = None
    #: The latest write to `_CALLS`, and its number.
    calls: str = ""
    calls_number: int = 0

    @property
    def is_new(self) -> bool:
        return self.new_versions is not None


class TaskSaver(BaseCheckpointSaver[Any]):
    """Without a `real` checkpointer, it only lets one run resume after its interrupts."""

    def __init__(self, real: Any = None, histories: Histories | None = None) -> None:
        super().__init__(serde=real.serde if real else None)
        self._real, self._histories = real, histories or Histories()
        self._lines: defaultdict[Line, dict[str, _Stored]] = defaultdict(dict)
        self._writes: defaultdict[str, dict[Any, Any]] = defaultdict(dict)
        self._queries: set[tuple[Line, str | None]] = set()
        #: The threads whose subgraphs may have checkpoints: unfinished ones, and inspected ones.
        self._with_subgraphs: set[str] = set()
        self._unsaved: defaultdict[str, dict[str, Line]] = defaultdict(dict)
        self._unsaved_ids: defaultdict[str, Json] = defaultdict(dict)
        self._known_markers: set[str] = set()
        self._saved_seeds: set[str] = set()
        self._created: set[str] = set()

    @staticmethod
    def of(execution: Execution, real: Any) -> TaskSaver:
        views = _views.setdefault(execution, {})
        return views.get(id(real)) or views.setdefault(
            id(real), TaskSaver(real, Histories.of(execution))
        )

    @unrecorded()  # A random suffix keeps the versions of a thread's branches apart.
    def get_next_version(self, current: Any, channel: None) -> Any:
        return self._real.get_next_version(current, channel) if self._real else (current or 0) + 1

    def get_tuple(self, config: Any) -> CheckpointTuple | None:
        return drive(self.aget_tuple(config, is_sync=True))

    async def aget_tuple(self, config: Any, is_sync: bool = False) -> CheckpointTuple | None:
        line, id = _line(config), config["configurable"].get("checkpoint_id")
        if id not in self._lines[line]:
            await self._load(config, id, is_sync)
        id = id or max(self._lines[line], default=None)
        return self._tuple(line, id) if id in self._lines[line] else None

    def list(self, config: Any, **terms: Any) -> Iterator[CheckpointTuple]:
        return iter(drive(self._history(config, True, **terms)))

    async def alist(self, config: Any, **terms: Any) -> AsyncIterator[CheckpointTuple]:
        for found in await self._history(config, False, **terms):
            yield found

    def put(self, config: Any, checkpoint: Any, metadata: Any, new_versions: Any) -> Any:
        line, id = _line(config), checkpoint["id"]
        content = self._dump(
            [copy_checkpoint(checkpoint), get_checkpoint_metadata(config, metadata)]
        )
        parent = config["configurable"].get("checkpoint_id")
        self._lines[line][id] = _Stored(content, parent, new_versions)
        self._created.add(id)
        if parent and metadata.get("source") in COPIES:
            self._histories.inherit(id, parent)
        self._unsaved[line[0]][id] = line
        return _config(line, id)

    async def aput(self, config: Any, checkpoint: Any, metadata: Any, new_versions: Any) -> Any:
        return self.put(config, checkpoint, metadata, new_versions)

    def put_writes(self, config: Any, writes: Any, task_id: str, task_path: str = "") -> None:
        line, id = _line(config), config["configurable"]["checkpoint_id"]
        self._unsaved[line[0]][id] = line
        for index, (channel, item) in enumerate(writes):
            key = task_id, WRITES_IDX_MAP.get(channel, index)
            if key[1] < 0 or key not in self._writes[id]:
                self._writes[id][key] = task_id, task_path, channel, self._dump(item)

    async def aput_writes(
        self, config: Any, writes: Any, task_id: str, task_path: str = ""
    ) -> None:
        self.put_writes(config, writes, task_id, task_path)

    def delete_thread(self, thread_id: str) -> None:
        drive(self.adelete_thread(thread_id, is_sync=True))

    async def adelete_thread(self, thread_id: str, is_sync: bool = False) -> None:
        delete = functools.partial(self._ask, "delete_thread", is_sync, thread_id)
        await _step("delete", str(thread_id), delete, is_sync)
        for line in [it for it in self._lines if it[0] == str(thread_id)]:
            del self._lines[line]

    def unsaved_ids(self, config: Any) -> Json:
        """Returns the thread's new checkpoint IDs by run, which `save` records for replays."""
        return self._unsaved_ids[_line(config)[0]]

    def resume(self, run: GraphRun, config: Any, chosen: Json, is_sync: bool) -> Resume:
        """`chosen` has the checkpoints that the application has named, by namespace."""

        def start(namespace: str) -> Any:
            line = _line(config)[0], namespace
            saved = (id for id, it in self._lines[line].copy().items() if not it.is_new)
            id = chosen.get(namespace) or max(saved, default=None)
            return id and _config(line, id)

        return Resume(
            self._asking(is_sync),
            _config(_line(config), None),
            functools.cache(start),
            task=run.execution.attempt.claim["task"],
            seed=run.seed,
            senders=Journal.current().senders,
            known=self._known_markers,
            ended=self._saved_seeds,
            created=self._created,
            chosen={*chosen},
        )

    async def save(
        self, config: Any, is_sync: bool, resume: Resume | None, has_failed: bool
    ) -> None:
        calls = self._changed_calls(_line(config)[0])
        changed = self._unsaved.pop(_line(config)[0], {})
        changed = {id: line for id, line in sorted(changed.items()) if id in self._lines[line]}
        ids = self._unsaved_ids.pop(_line(config)[0], {})

        async def write() -> Json:
            if resume:
                await resume.check_save()
                await resume.check_branch(changed)
            for id, line in changed.items():
                await self._save(line, id, is_sync, changed, id in calls)
            if resume:
                await self._note_saved(resume, changed, has_failed)
            return ids

        if self._real:
            await _step("save", _line(config)[0], write, is_sync)
            self._saved_seeds.update([resume.seed] if resume else [])
            for id, line in changed.items():
                self._lines[line][id].new_versions = None

    async def _note_saved(self, resume: Resume, saved: dict[str, Line], has_failed: bool) -> None:
        """The outermost graph is last, because its note lets other tasks continue."""
        for line in sorted({*saved.values()}, reverse=True):
            ids, lineage = [id for id in saved if saved[id] == line], self._lines[line]
            first = next((id for id in ids if lineage[id].is_new), ids[-1])
            last = _config(line, ids[-1])
            if has_failed and not line[1] and lineage[ids[-1]].is_new:
                await resume.note_failed(last)
            await resume.within(line[1]).note_saved(self._tuple(line, first), last)

    def _changed_calls(self, thread: str) -> set[str]:
        """Marks the checkpoints whose nodes have made calls or finished, and returns their IDs."""
        changed = set()
        for line in [it for it in [*self._lines] if it[0] == thread]:
            for id, stored in self._lines[line].copy().items():
                if (calls := self._histories.dump(id)) != stored.calls:
                    stored.calls, stored.calls_number = calls, stored.calls_number + 1
                    self._unsaved[thread][id] = line
                    changed.add(id)
        return changed

    async def _save(self, line: Line, id: str, is_sync: bool, batch: Any, has_calls: bool) -> None:
        stored, lineage = self._lines[line][id], self._lines[line]
        if (versions := stored.new_versions) is not None:
            checkpoint, metadata = self._read(stored.content)
            parent = stored.parent or ""
            # Versions are random, so the saved parent may not have this run's.
            if parent not in batch or not lineage[parent].is_new:
                versions = checkpoint["channel_versions"]
            config = _config(line, parent)
            await self._ask("put", is_sync, config, checkpoint, metadata, versions)
        by_task = defaultdict(builtins.list)
        if has_calls:  # It precedes the interrupt. After a rewind, the time breaks the tie.
            write = _CALLS, [stored.calls_number, time.time(), stored.calls]
            by_task[str(uuid.uuid4()), "", False].append(write)
        for task, path, channel, item in self._writes[id].values():
            by_task[task, path, channel in WRITES_IDX_MAP].append((channel, self._read(item)))
        for (task, path, _), writes in by_task.items():
            config = _config(line, id)
            await self._ask("put_writes", is_sync, config, writes, task, path)

    async def _load(self, config: Any, id: str | None, is_sync: bool) -> None:
        """Reads one checkpoint, the latest (`None`) or all of them (`""`)."""
        line, fields = _line(config), config["configurable"]
        if ":" in line[1] and (id or not any(isinstance(it, Runtime) for it in fields.values())):
            self._with_subgraphs.add(line[0])
        is_new_subgraph = ":" in line[1] and line[0] not in self._with_subgraphs
        if not self._real or is_new_subgraph or (line, id) in self._queries:
            return

        async def read() -> Any:
            found = await self._ask("list" if id == "" else "get_tuple", is_sync, _config(line, id))
            own, ask = self._lines[line], self._asking(is_sync)
            found = [it for it in (found if id == "" else [found]) if it]
            chains = [
                await through_updates(ask, it) for it in found if it.checkpoint["id"] not in own
            ]
            markers = [it["id"] for chain in chains for it in written(chain[0], SAVED)]
            return pack([markers, [[*_recorded(it[0]), _latest_calls(it)] for it in chains]])

        markers, loaded = unpack(await _step("load", line[0], read, is_sync))
        self._known_markers.update(markers)
        for checkpoint, metadata, parent, writes, (source, number, calls) in loaded:
            parent = parent and parent["configurable"]["checkpoint_id"]
            self._lines[line][checkpoint["id"]] = _Stored(
                self._dump([checkpoint, metadata]), parent, calls=calls, calls_number=number
            )
            self._histories.load(source, calls)
            self._histories.inherit(checkpoint["id"], source)
            for task in dict.fromkeys(write[0] for write in writes):
                own = [write[1:] for write in writes if write[0] == task]
                self.put_writes(_config(line, checkpoint["id"]), own, task)
                self._with_subgraphs.update([line[0]] if id != "" else [])
            self._unsaved[line[0]].pop(checkpoint["id"], None)
        self._queries.add((line, id))

    async def _history(
        self, config: Any, is_sync: bool, filter: Any = None, before: Any = None, limit: Any = None
    ) -> Sequence[CheckpointTuple]:
        await self._load(config, "", is_sync)
        line = _line(config)
        only = config["configurable"].get("checkpoint_id")
        end = before and before["configurable"].get("checkpoint_id")
        ids = [id for id in self._lines[line] if only in (None, id) and (not end or id < end)]
        found = [self._tuple(line, id) for id in sorted(ids, reverse=True)]
        terms = (filter or {}).items()
        return [it for it in found if all(it.metadata.get(k) == v for k, v in terms)][:limit]

    def _asking(self, is_sync: bool) -> Ask:
        return lambda method, *args: self._ask(method, is_sync, *args)

    async def _ask(self, method: str, is_sync: bool, *args: Any) -> Any:
        function = getattr(self._real, method if is_sync else f"a{method}")
        if is_sync:
            return await in_thread(
                lambda: [*function(*args)] if method == "list" else function(*args)
            )
        return [it async for it in function(*args)] if method == "list" else await function(*args)

    def _tuple(self, line: Line, id: str) -> CheckpointTuple:
        stored = self._lines[line][id]
        checkpoint, metadata = self._read(stored.content)
        parent = _config(line, stored.parent) if stored.parent else None
        writes = [(it[0], it[2], self._read(it[3])) for it in [*self._writes[id].values()]]
        return CheckpointTuple(
            _config(line, id), copy_checkpoint(checkpoint), metadata, parent, writes
        )

    def _dump(self, value: Any) -> Any:
        return self.serde.dumps_typed(value) if self._real else value

    def _read(self, stored: Any) -> Any:
        return self.serde.loads_typed(stored) if self._real else stored


async def _step(name: str, thread: str, work: Any, is_sync: bool) -> Any:
    """A record belongs to its thread, unless it only says that the thread was new.

    That exception lets a node that starts over give its sub-agent another random thread.
    """

    async def body() -> Any:
        output = await work()
        return output if output == _NEW_THREAD else with_details(output, {"thread": token(thread)})

    stored = await on_task(lambda: framework_step(f"thread.{name}", body), is_sync)
    output, details = split_details(stored)
    if details.get("thread", token(thread)) != token(thread):
        refuse(
            f"the recorded `thread.{name}` belongs to another thread than {thread!r}; take the "
            "`thread_id` from the task's input, a step's result or the graph's state, and rewind "
            "the task"
        )
    return output


def _latest_calls(chain: Sequence[CheckpointTuple]) -> list[Any]:
    """Looks past the checkpoints that `update_state` has added outside a task."""
    found = next((it for it in chain if written(it, _CALLS)), chain[-1])
    number, _, calls = max(written(found, _CALLS), default=(0, 0, ""))
    return [found.checkpoint["id"], number, calls]


def _recorded(found: CheckpointTuple) -> list[Any]:
    """The metadata repeats the run's configuration, which may have credentials."""
    metadata = {k: v for k, v in found.metadata.items() if not _SENSITIVE.search(k)}
    writes = [it for it in found.pending_writes or () if it[1] not in (_CALLS, *CHANNELS)]
    return [found.checkpoint, metadata, found.parent_config, writes]


def _line(config: Any) -> Line:
    fields = config["configurable"]
    return str(fields.get("thread_id", "")), fields.get("checkpoint_ns", "")


def _config(line: Line, id: str | None) -> Any:
    fields = {"thread_id": line[0], "checkpoint_ns": line[1]}
    return {"configurable": fields | ({"checkpoint_id": id} if id else {})}
