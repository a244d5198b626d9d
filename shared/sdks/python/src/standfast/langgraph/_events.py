"""Records what a node or tool sends to streams and stores, and repeats it in a replay."""

from __future__ import annotations

import contextlib
import uuid
import weakref
from collections.abc import Iterable, Iterator, Mapping
from contextvars import ContextVar
from typing import Any

from langchain_core.callbacks import adispatch_custom_event, dispatch_custom_event
from langchain_core.runnables.config import ensure_config, var_child_runnable_config
from langgraph.config import get_store, get_stream_writer
from langgraph.runtime import Runtime
from langgraph.store.base import PutOp
from langgraph.store.memory import InMemoryStore

from .._worker.state import setting
from ..types import Json
from ._callbacks import Covered, note
from ._replies import RecordedModel
from ._scopes import finished
from ._values import unpack

#: True while a replay fills a store, which must not add steps.
is_restoring = ContextVar("standfast.langgraph.is_restoring", default=False)


@contextlib.contextmanager
def watching(config: Any) -> Iterator[Any]:
    """Yields a node's configuration with a recording runtime, and makes it the current one."""
    given = config.get("configurable", {})
    own = {key: _watched(it) for key, it in given.items() if isinstance(it, Runtime)}
    config = {**config, "configurable": {**given, **own}}
    with setting(var_child_runnable_config, config):
        yield config


def _watched(runtime: Runtime[Any]) -> Runtime[Any]:
    send = getattr(runtime.stream_writer, "unrecorded", runtime.stream_writer)

    def write(chunk: Any) -> None:
        note("custom", chunk)
        send(chunk)

    vars(write)["unrecorded"] = send
    store = runtime.store
    if isinstance(store, InMemoryStore) and not isinstance(store, _MemoryStore):
        store = _MemoryStore(store)
    return runtime.override(stream_writer=write, store=store)


class _MemoryStore(InMemoryStore):
    """A restart empties such a store, so a replay repeats the writes that it has lost."""

    def __init__(self, store: InMemoryStore) -> None:
        self._store, self._applied = store, _applied.setdefault(store, set())

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_store"), name)

    def batch(self, ops: Iterable[Any]) -> Any:
        results = self._store.batch(ops := list(ops))
        self._note(uuid.uuid4().hex, ops)
        return results

    async def abatch(self, ops: Iterable[Any]) -> Any:
        results = await self._store.abatch(ops := list(ops))
        self._note(uuid.uuid4().hex, ops)
        return results

    async def restore(self, id: str, writes: list[Any], is_sync: bool) -> None:
        ops = [PutOp(*fields) for fields in writes]
        if id not in self._applied:
            with setting(is_restoring, True):
                await finished((self._store.batch if is_sync else self._store.abatch)(ops), is_sync)
        self._note(id, ops)

    def _note(self, id: str, ops: list[Any]) -> None:
        if writes := [list(op) for op in ops if isinstance(op, PutOp)]:
            self._applied.add(id)
            note("store", [id, writes])


_applied: weakref.WeakKeyDictionary[InMemoryStore, set[str]] = weakref.WeakKeyDictionary()


async def repeat(events: list[Json], entries: Mapping[str, Json], is_sync: bool) -> None:
    for event in events:
        match unpack(event):
            case {"custom": chunk}:
                get_stream_writer()(chunk)
            case {"event": [name, data]}:
                dispatch: Any = dispatch_custom_event if is_sync else adispatch_custom_event
                await finished(dispatch(name, data), is_sync)
            case {"store": [id, writes]} if isinstance(store := get_store(), _MemoryStore):
                await store.restore(id, writes, is_sync)
            case {"model": call} if call["step"] in entries:
                await _repeat_reply(call, entries[call["step"]]["output"], is_sync)


async def _repeat_reply(call: Json, reply: Json, is_sync: bool) -> None:
    note("model", call)
    fields = {"name": call["name"], "reply": reply, "parameters": call["parameters"]}
    model = RecordedModel(**fields, streaming="stream" in reply, callbacks=[Covered()], cache=False)
    invoke: Any = model.invoke if is_sync else model.ainvoke
    config = {"tags": call["tags"], "metadata": {**ensure_config()["metadata"], **call["metadata"]}}
    await finished(invoke([], config), is_sync)
