"""A function's journal in memory, and the attempts that read it."""

from __future__ import annotations

import copy
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, cast

from .._codec import encode
from .._codec.warnings import quoted
from .._functions.cache import Cache
from .._functions.driver import OPEN_CALLS_MAX, Driver, Local
from .._handlers import Handler
from ..types import Journal, Json
from ._handlers import LocalAttempt
from ._script import ReplayMismatch


class MemoryHost(LocalAttempt):
    """One attempt of a function. `sync` stands for the server."""

    skips_time = True
    free_slots = OPEN_CALLS_MAX

    def __init__(
        self,
        claim: Json,
        handlers: Mapping[str, Handler],
        cache: Cache,
        sync: Callable[[Json, Local], Awaitable[Json]],
        wake: Callable[[], None] = lambda: None,
    ) -> None:
        super().__init__(claim["input"], {})
        self.claim |= copy.deepcopy(claim)
        self.handlers, self.cache, self.sync = handlers, cache, sync
        self.wake, self.is_draining = wake, False
        self.driver: Driver | None = None

    def explain(self, error: Exception, request: Json) -> Exception:
        """Replaces the report of a missing call by the exception that kept the code from it."""
        cause = self.driver.code.unexpected_error() if self.driver else None
        return cause if cause and "missing" in request else error

    def hand_back(self) -> None:
        raise AssertionError("a test run never shuts down")


class MemoryJournal:
    def __init__(self, journal: Journal) -> None:
        self.journal = journal
        self._fingerprints = {e["step"]: e.get("fingerprint") for e in journal["entries"]}
        #: The fingerprints and hints of the open calls.
        self.described: Json = cast(Json, journal).setdefault("described", {})
        #: The whole arguments of the calls received.
        self._args: Json = {}

    def add(self, request: Json) -> list[Json]:
        """Returns the steps of a request's new calls. Raises `ReplayMismatch` if one differs."""
        if id := request.get("missing"):
            raise ReplayMismatch(id, "is in the journal, but the code did not make it")
        return [step for call in request.get("calls", ()) if (step := self._add(call))]

    def settle(self, id: str, entry: Json) -> None:
        self.journal["open"].remove(id)
        self.journal["entries"].append({"step": id, **self.described.pop(id, {}), **entry})

    def suspend(self, request: Json) -> None:
        cast(Json, self.journal)["delivered"] = request["from"]

    def response(self, request: Json, status: str, **fields: Any) -> Json:
        entries = self.journal["entries"]
        return {
            "status": status,
            "run": 1,
            "runtime": self.journal.get("runtime", 1),
            "delivered": self.journal.get("delivered", 0),
            "described": dict(self.described) if request.get("describe") else {},
            "length": len(entries),
            "entries": copy.deepcopy(entries[request["from"] :]),
            "open": list(self.journal["open"]),
            **fields,
        }

    def _add(self, call: Json) -> Json | None:
        step = {**call, **encode(call["step"], "step")}
        id = step["id"]
        if copies := call.get("copies"):
            opening = next(it for it in self.journal["entries"] if it["step"] == call["base"])
            step["args"] = apply_patch(opening["output"]["state"], step["args"], copies)
        elif base := self._args.get(call.get("base", "")):
            restore(base, step["args"], call["shared"])
        if recorded := self.described.get(id, {}).get("fingerprint"):
            self._fingerprints[id] = recorded
        if id not in self._fingerprints:
            self._fingerprints[id], self._args[id] = call["fingerprint"], step.get("args")
            self.described[id] = {k: call[k] for k in ("fingerprint", "hint") if k in call}
            if id not in self.journal["open"]:
                self.journal["open"].append(id)
            return step
        if self._fingerprints[id] != call["fingerprint"]:
            was = f", recorded {self._args[id]!r:.500}" if id in self._args else ""
            values = quoted(f"now {step.get('args')!r:.500}{was}")
            raise ReplayMismatch(
                id,
                f"has different arguments: {values}; compute values "
                "that vary in a step, or guard a code change with `patched`",
            )
        return None


def restore(base: Json, args: Json, shared: Json) -> None:
    """Puts the parts that a call shares with its base back into `args`."""
    for pointer, count in shared.items():
        old, key = _locate({"": base}, pointer)
        new, _ = _locate({"": args}, pointer)
        if count is None:
            new[key] = old[key]
        elif isinstance(old[key], str):
            new[key] = old[key].encode()[:count].decode() + new[key]
        else:
            new[key] = old[key][:count] + new[key]


def apply_patch(base: Any, value: Any, copies: Iterable[Json]) -> Any:
    """Returns a value with the parts that it shares with a conversation's state."""
    root = {"": copy.deepcopy(value)}
    for part in copies:
        source, name = _locate({"": base}, str(part.get("from", part["to"])))
        target, key = _locate(root, part["to"])
        old, new = copy.deepcopy(source[name]), target[key]
        at, start = part.get("at", 0), part.get("start", 0)
        shared = slice(start, start + part.get("count", 0))
        if isinstance(old, dict):
            target[key] = {k: v for k, v in old.items() if k not in part.get("without", ())} | new
        elif isinstance(old, str):
            target[key] = (new.encode()[:at] + old.encode()[shared] + new.encode()[at:]).decode()
        else:
            new[at:at] = old[shared]
    return root[""]


def _locate(root: Json, pointer: str) -> tuple[Json, str]:
    *parents, key = (k.replace("~1", "/").replace("~0", "~") for k in pointer.split("/"))
    for parent in parents:
        root = root[parent]
    return root, key
