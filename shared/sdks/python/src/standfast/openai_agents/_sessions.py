"""Reads and writes a session in steps, so that a replay neither sees nor repeats later writes."""

from __future__ import annotations

import asyncio
import contextvars
import copy
import functools
import inspect
import re
from collections import deque
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, cast

from agents import RunContextWrapper, SessionABC, SQLiteSession, Usage

from .._agents.contexts import Body
from .._agents.failures import classified, restored, stored_failure
from .._agents.metering import record_unreserved
from .._agents.prices import ModelName
from .._agents.prices import Usage as PricedUsage
from .._agents.results import pack_result, split_details, unpack_result, with_details
from .._agents.runs import framework_step
from .._codec import encode
from .._functions.context import execution_for, scopes
from .._own_data.objects import has_parts
from .._worker.state import AttemptState, current
from ..errors import StepFailed, UsageError
from ..types import Json
from ._responses import load_usage, store_usage
from ._runs import current_run, resolved

METHODS = ("get_items", "add_items", "pop_item", "clear_session")
_WRITES = "_standfast_writes"
_ID = re.compile(r"(_\w+)?_(session|response|branch)_id|_branch_state")
_ALL_ITEMS = 2**31 - 1


class DurableSession:
    """A proxy with the session's type and signatures, from which the SDK infers its features."""

    def __init__(self, session: Any) -> None:
        self._session = session
        #: The session, followed by those that it wraps.
        self._layers = [session]
        while (inner := getattr(self._layers[-1], "underlying_session", None)) is not None:
            self._layers.append(inner)
        self._store = store = self._layers[-1]
        self._is_volatile = isinstance(store, SQLiteSession) and store.db_path == ":memory:"
        place = getattr(getattr(store, "engine", None), "url", getattr(store, "db_path", ""))
        self._is_lost = str(place).endswith(":memory:") and not self._is_volatile
        # The application's own class may keep the history in its attributes.
        attributes = getattr(store, "__dict__", {}).values()
        has_items = has_parts(store) and any(
            isinstance(it, (list, deque, dict)) for it in attributes
        )
        self._tracked = store if has_items else None

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return self._session.__class__

    def __getattr__(self, name: str) -> Any:
        found = getattr(object.__getattribute__(self, "_session"), name)
        if name in METHODS:
            return functools.wraps(found)(functools.partial(self._call, name))
        if name == "run_compaction":
            return self._run_compaction
        if name.startswith("_") and callable(found):  # It would do I/O outside a step.
            raise AttributeError(name)
        return found

    async def add(self, items: list[Any], wrapper: RunContextWrapper[Any]) -> None:
        """Adds items as the SDK does."""
        takes_it = all(_takes_wrapper(getattr(self._session, name, None)) for name in METHODS)
        await self._call("add_items", items, **({"wrapper": wrapper} if takes_it else {}))

    async def call_directly(self, name: str, method: Any, args: Any, kwargs: Json) -> Any:
        """Makes a call of the task's own code. Its ID leaves those of the runs unchanged."""

        async def work() -> Any:
            try:
                return pack_result(await method(*args, **kwargs))
            except (LookupError, ValueError) as error:  # For example, an unknown branch.
                raise stored_failure(error, permanent=True) from error

        id = execution_for(name).ids.next(*scopes.get(), f"session.own.{name}")
        if not _may_record(id):
            return await method(*args, **kwargs)
        if name == "run_compaction":
            return await self._compaction_step(id, method, *args, **kwargs)
        return unpack_result(await self._step(id, work, _repetition(name, work)))

    async def _call(self, method: str, *args: Any, **kwargs: Any) -> Any:
        async def work() -> Any:
            return await resolved(getattr(self._session, method)(*args, **kwargs))

        if not (run := current_run()):
            return await work()
        args = tuple(map(run.order.sorted, args))
        return await self._step(run.next_id(f"session.{method}"), work, _repetition(method, work))

    async def _step(self, id: str, work: Callable[[], Awaitable[Any]], repeat: Body | None) -> Any:
        """`repeat` receives the output, and makes the same change in an in-memory database."""
        key, store = _key(id), self._store
        if self._is_lost:
            raise UsageError(
                f"a restart would lose the history of this {type(store).__name__}; "
                "give it a database that is not in memory, or use SQLiteSession"
            )

        async def body(_: Any) -> Any:
            before, output = self._ids(), encode(await work(), "output")
            if self._is_volatile:
                vars(store).setdefault(_WRITES, set()).add(key)
            ids = {k: v for k, v in self._ids().items() if v or before.get(k)}
            return with_details(output, ids)

        try:
            stored = await framework_step(id, body, self._tracked)
        except StepFailed as failure:
            error = restored(failure) or failure
            raise error from error.__cause__
        output, ids = split_details(stored)
        if repeat:
            self._repeat_in_memory(id, functools.partial(repeat, output))
        for layer in self._remembering():
            vars(layer).update({k: unpack_result(v) for k, v in ids.items() if k in vars(layer)})
        return output

    def _remembering(self) -> list[Any]:
        layers = self._layers[:-1] if self._is_volatile else self._layers
        return [it for it in layers if isinstance(it, SessionABC)]

    def _ids(self) -> Json:
        """The SDK's sessions keep the ID of a conversation, response or branch only in memory."""
        attributes = (it for layer in self._remembering() for it in vars(layer).items())
        return {k: pack_result(v) for k, v in attributes if _ID.fullmatch(k)}

    def _repeat_in_memory(self, id: str, write: Callable[[], Any]) -> None:
        """Refills an in-memory database. Blocking keeps this invisible to the replay."""
        if self._is_volatile and _key(id) not in vars(self._store).setdefault(_WRITES, set()):
            vars(self._store)[_WRITES].add(_key(id))
            with ThreadPoolExecutor(1) as thread:
                contextvars.Context().run(lambda: thread.submit(asyncio.run, write()).result())

    async def _run_compaction(self, args: Any = None, *, wrapper: Any = None) -> None:
        compact = self._session.run_compaction
        if not (run := current_run()):
            _add_usage(wrapper, await self._compact(compact, args, wrapper))
        elif _may_record(id := run.next_id("session.run_compaction")):
            await self._compaction_step(id, compact, args, wrapper)

    async def _compaction_step(
        self, id: str, compact: Any, args: Any = None, wrapper: Any = None
    ) -> None:
        async def work() -> Json:
            with classified():
                return await self._compact(compact, args, wrapper)

        async def replace(stored: Json) -> None:
            if "items" in stored:
                await self._session.clear_session()
                await self._session.add_items(stored["items"])

        _add_usage(wrapper, await self._step(id, work, replace))

    async def _compact(self, compact: Any, args: Any, wrapper: Any) -> Json:
        """The session decides whether to call a model, so its cost cannot be reserved."""
        own = copy.copy(wrapper) or RunContextWrapper(None)
        own.usage = usage = Usage()
        costs = cast(AttemptState, current.get()).costs
        before, spent = await self._volatile_items(), costs.total()
        await resolved(compact(args, **({"wrapper": own} if _takes_wrapper(compact) else {})))
        after = await self._volatile_items()
        stored = {} if after == before else {"items": after}
        models = (it.model for it in self._layers if isinstance(getattr(it, "model", None), str))
        is_charged = costs.total() != spent  # Its client may use `standfast.httpx`.
        if usage.requests and not is_charged and (model := next(models, None)):
            counts = {"input_tokens": usage.input_tokens, "output_tokens": usage.output_tokens}
            cached = usage.input_tokens_details.cached_tokens
            record_unreserved(ModelName(model), PricedUsage(**counts, cache_read_tokens=cached))
        return stored | ({"usage": store_usage(usage)} if usage.requests else {})

    async def _volatile_items(self) -> Any:
        return await self._session.get_items(_ALL_ITEMS) if self._is_volatile else None


def _key(step: str) -> tuple[str, str]:
    return execution_for(step).attempt.claim["task"], step


def _takes_wrapper(method: Any) -> bool:
    return callable(method) and "wrapper" in inspect.signature(method).parameters


def _may_record(id: str) -> bool:
    """False in a journal from a release in which the call was not a step."""
    execution = execution_for(id)
    return id in execution.replay.ids or execution.can_mark(id)


def _repetition(method: str, work: Callable[[], Awaitable[Any]]) -> Body | None:
    return None if method.startswith(("get_", "list_", "find_")) else lambda _: work()


def _add_usage(wrapper: Any, stored: Json) -> None:
    if wrapper and "usage" in stored:
        wrapper.usage.add(load_usage(stored))
