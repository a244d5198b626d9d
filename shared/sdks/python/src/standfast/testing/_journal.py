"""The server's side of the function protocol, in memory."""

from __future__ import annotations

import copy
from collections.abc import Mapping
from typing import Any

from .._functions.cache import Cache
from .._functions.driver import Driver, Local
from .._functions.execution import Execution
from .._handlers import Handler
from .._worker.state import Returned
from ..types import Journal, Json
from ._handlers import LocalAttempt, invoke
from ._script import ReplayMismatch


class Interrupt(Exception):
    """Ends the attempt without a result, like a crash."""


class MemoryJournal(LocalAttempt):
    """Serves a recorded journal, and ends the attempt when the code waits for anything else."""

    def __init__(self, handler: Handler, journal: Journal) -> None:
        super().__init__(None, {})
        self.claim |= {"step": journal.get("step", "main"), "queue": handler.queue or "default"}
        self.cache, self.is_draining = Cache(), False
        self.handlers: Mapping[str, Handler] = {}
        self.driver: Driver | None = None
        self.execution: Execution | None = None
        self.journal, self.is_root = journal, True
        self.status = "running"
        #: The steps of the calls received, with their whole arguments.
        self.steps: dict[str, Json] = {}
        self._handler = handler
        self._fingerprints = {e["step"]: e.get("fingerprint") for e in journal["entries"]}
        self._failure: Exception | None = None

    async def attempt(self) -> Returned:
        self.status = "running"
        self.claim["attempt"] += 1
        self.claim["input"] = copy.deepcopy(self.journal["input"])
        returned = await invoke(self._handler, self)
        if self._failure:
            raise self._failure
        return returned

    def hand_back(self) -> None:
        raise AssertionError("a test run never shuts down")

    async def sync(self, request: Json, local: Local) -> Json:
        self.execution = self.driver.code if self.driver else None
        try:
            if id := request.get("missing"):
                raise ReplayMismatch(id, "is in the journal, but the code did not make it")
            for call in request.get("calls", ()):
                self._add(call)
            for id in request.get("cancel", ()):
                self.settle(id, "cancelled")
            await self.proceed(request, local)
        except Exception as error:
            self.status = "ended"
            self._failure = None if isinstance(error, Interrupt) else error
        entries = self.journal["entries"]
        return {
            "status": self.status,
            "run": 1,
            "is_root": self.is_root,
            "length": len(entries),
            "entries": copy.deepcopy(entries[request["from"] :]),
            "open": self.journal["open"],
        }

    async def proceed(self, request: Json, local: Local) -> None:
        if request.get("suspend"):
            raise Interrupt

    def settle(self, id: str, status: str, **fields: Any) -> None:
        self.journal["open"].remove(id)
        entry = {"step": id, "fingerprint": self._fingerprints.get(id), "status": status}
        self.journal["entries"].append(entry | fields)

    def _add(self, call: Json) -> None:
        step = {**copy.deepcopy(call["step"]), "kind": call.get("kind", "step")}
        id = step["id"]
        if base := self.steps.get(call.get("base", "")):
            restore(base["args"], step["args"], call["shared"])
        if id not in self._fingerprints:
            self._fingerprints[id], self.steps[id] = call["fingerprint"], step
            if id not in self.journal["open"]:
                self.journal["open"].append(id)
        elif self._fingerprints[id] != call["fingerprint"]:
            was = f", recorded {self.steps[id].get('args')!r:.500}" if id in self.steps else ""
            raise ReplayMismatch(
                id,
                f"has different arguments: now {step.get('args')!r:.500}{was}; compute values "
                "that vary in a step, or guard a code change with `patched`",
            )


def restore(base: Json, args: Json, shared: Json) -> None:
    """Puts the parts that a call shares with its base back into `args`."""
    for pointer, count in shared.items():
        *parents, key = (k.replace("~1", "/").replace("~0", "~") for k in pointer.split("/")[1:])
        old, new = base, args
        for parent in parents:
            old, new = old[parent], new[parent]
        if count is None:
            new[key] = old[key]
        elif isinstance(old[key], str):
            new[key] = old[key].encode()[:count].decode() + new[key]
        else:
            new[key] = old[key][:count] + new[key]
