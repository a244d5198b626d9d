"""Replays a recorded journal offline. No step runs, so it needs no server."""

from __future__ import annotations

import copy
import json
import os
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import cast

from .._codec import encode
from .._codec.exceptions import failure_of
from .._codec.masking import quoted
from .._functions.cache import Cache
from .._functions.driver import OPEN_CALLS_MAX, Driver, Local
from .._functions.execution import Execution
from .._functions.values import start_encoding
from .._handlers import Handler
from ..errors import CallError
from ..types import Journal, Json
from ._handlers import LocalAttempt, claim_fields, invoke, scripted_delegation
from ._script import ReplayMismatch, TaskRun
from ._tasks import Testable, block, definition


def replay(task: Testable, recorded: Journal | str | os.PathLike[str]) -> None:
    """Raises `ReplayMismatch` unless the code can continue a recorded task. No step runs.

    `recorded` is a task ID, the result of `Client.journal`, or the `Path` of a JSON file with one.
    """
    block(replay_async(task, recorded))


async def replay_async(task: Testable, recorded: Journal | str | os.PathLike[str]) -> None:
    """Like `replay`, on the current event loop."""
    app, handler = definition(task)
    if isinstance(recorded, os.PathLike):
        journal: Journal = json.loads(Path(recorded).read_bytes())
    elif isinstance(recorded, str):
        journal = await app.client._operations.journal(recorded)
    elif isinstance(recorded, TaskRun):
        raise TypeError("`replay` takes a journal; pass `run.journal`")
    else:
        journal = recorded
    if journal["function"] != task.name:
        raise ValueError(f"the journal belongs to {journal['function']}, not to {task.name}")
    memory = MemoryJournal(copy.deepcopy(journal))
    mismatches: list[Exception] = []
    code: Execution | None = None

    async def sync(request: Json, local: Local) -> Json:
        nonlocal code
        code = host.driver.code if host.driver else None
        try:
            memory.add(request)
        except ReplayMismatch as mismatch:
            cause = code.unexpected_error() if code and "missing" in request else None
            mismatches.append(cause or mismatch)
        for id in request.get("cancel", ()):
            if id in memory.journal["open"]:
                memory.settle(id, {"status": "cancelled"})
        is_over = mismatches or request.get("suspend")
        return memory.response(request, "ended" if is_over else "running")

    claim = {"step": journal.get("step", "main"), "attempt": 2, "input": journal["input"]}
    claim |= start_encoding(journal["input"])
    claim |= claim_fields(scripted_delegation(journal))
    host = MemoryHost(claim, app._handlers, sync)
    error = (await invoke(handler, host)).error
    if mismatches:
        raise mismatches[0]
    if error and not isinstance(failure_of(error), CallError):
        raise error
    if unmade := code and code.history():
        raise ReplayMismatch(min(unmade), "is in the journal, but the code did not make it")


class MemoryHost(LocalAttempt):
    """One attempt of a function. `sync` stands for the server."""

    skips_time, is_draining, free_slots = True, False, OPEN_CALLS_MAX

    def __init__(
        self,
        claim: Json,
        handlers: Mapping[str, Handler],
        sync: Callable[[Json, Local], Awaitable[Json]],
    ) -> None:
        super().__init__(claim["input"], {})
        self.claim |= copy.deepcopy(claim)
        self.handlers, self.cache, self.sync = handlers, Cache(), sync
        self.driver: Driver | None = None


class MemoryJournal:
    def __init__(self, journal: Journal) -> None:
        self.journal = journal
        #: The fingerprints and hints of the open calls.
        self._described: Json = cast(Json, journal).setdefault("described", {})
        self._fingerprints = {e["step"]: e.get("fingerprint") for e in journal["entries"]}
        known = {id: it.get("fingerprint") for id, it in self._described.items()}
        self._fingerprints |= {id: it for id, it in known.items() if it}

    def add(self, request: Json) -> None:
        """Opens a request's new calls. Raises `ReplayMismatch` if a recorded one differs."""
        if id := request.get("missing"):
            raise ReplayMismatch(id, "is in the journal, but the code did not make it")
        for call in request.get("calls", ()):
            if (id := call["step"]["id"]) not in self._fingerprints:
                self._fingerprints[id] = call["fingerprint"]
                self._described[id] = {k: call[k] for k in ("fingerprint", "hint") if k in call}
                if id not in self.journal["open"]:
                    self.journal["open"].append(id)
            elif self._fingerprints[id] != call["fingerprint"]:
                values = quoted(f"now {encode(call['step'], 'step').get('args')!r:.500}")
                raise ReplayMismatch(
                    id,
                    f"has different arguments: {values}; compute values "
                    "that vary in a step, or guard a code change with `patched`",
                )

    def settle(self, id: str, entry: Json) -> None:
        self.journal["open"].remove(id)
        self.journal["entries"].append({"step": id, **self._described.pop(id, {}), **entry})

    def response(self, request: Json, status: str) -> Json:
        entries = self.journal["entries"]
        stored = cast(Json, self.journal)
        return {
            **{name: stored[name] for name in ("started_at_ms", "seed") if name in stored},
            "status": status,
            "run": 1,
            "is_root": True,
            "runtime": self.journal.get("runtime", 1),
            "delivered": self.journal.get("delivered", 0),
            "described": dict(self._described) if request.get("describe") else {},
            "length": len(entries),
            "entries": copy.deepcopy(entries[request["from"] :]),
            "open": list(self.journal["open"]),
        }
