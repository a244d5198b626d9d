"""Builds requests, and sends them for the caller's tenant and end user."""

from __future__ import annotations

import copy
import json
from collections.abc import AsyncIterator, Iterable
from typing import Any, TypeVar, cast

from typing_extensions import Self

from .. import types
from .._codec import Channel, dumps, encode, pack
from .._delegation import OMITTED, Delegation, Id
from .._transport.endpoint import Target
from .._transport.retries import PATIENCE_SECONDS
from .._transport.session import RESPONSE_SECONDS, Call, path
from ..errors import StandfastError
from ..types import Json
from .connections import Connections
from .delegating import binds_at_call, resolve
from .plans import task_id
from .results import timed_out

T = TypeVar("T")


def _given(**fields: Any) -> Json:
    return {name: value for name, value in fields.items() if value is not None}


def _get(*segments: str, **params: Any) -> Call:
    query = encode(_given(**params), "query")
    query = {k: json.dumps(v) if isinstance(v, bool) else v for k, v in query.items()}
    timeout = RESPONSE_SECONDS + query.get("wait_ms", 0) / 1000
    return Call("GET", path(*segments), params=query, timeout=timeout)


def _field(value: Any, name: str) -> Any:
    if name == "payload":
        return pack(value, Any, name, Channel.EXTERNAL)
    if name in ("input", "inputs", "output", "receipt"):
        # This refuses secrets. Its result would escape the markers of an edited, stored value.
        pack(value, Any, name)
    return encode(value, name)


def _post(*segments: str, **fields: Any) -> Call:
    body = {name.rstrip("_"): _field(value, name) for name, value in _given(**fields).items()}
    return Call("POST", path(*segments), dumps(body))


def _delete(*segments: str) -> Call:
    return Call("DELETE", path(*segments))


def _accumulate(total: Json, page: Json) -> None:
    """Adds a page's counts and lists to the total. Strings keep their first value."""
    for name, value in page.items():
        if name not in total:
            total[name] = value
        elif not isinstance(value, str):
            total[name] += value


@binds_at_call
class Requests:
    """Bound copies share the connections of their client."""

    def __init__(
        self,
        url: str | None = None,
        token: str | None = None,
        *,
        patience: float = PATIENCE_SECONDS,
        tenant: Id = OMITTED,
        user: Id = OMITTED,
        groups: Iterable[Id] | None = None,
    ) -> None:
        self._delegation, self._is_bound = Delegation.of(tenant, user, groups), False
        self._connections = Connections(Target.of(url, token), patience)

    def _bound(self) -> Self:
        """Returns a copy that keeps the current tenant and user."""
        return self if self._is_bound else self._acting(resolve(self._delegation))

    def _acting(self, delegation: Delegation) -> Self:
        bound = copy.copy(self)
        bound._delegation, bound._is_bound = delegation, True
        return bound

    async def close(self) -> None:
        """Closes the connections. Calls that are still waiting raise `StandfastError`."""
        await self._connections.close()

    async def _send(self, _: type[T], call: Call) -> T:
        call.headers = {**(call.headers or {}), **self._delegation.headers()}
        return cast(T, await (await self._connections.get()).send(call))

    async def _items(self, name: str, *segments: str, **params: Any) -> AsyncIterator[Any]:
        while True:
            page = await self._send(Json, _get(*segments, **params))
            for item in page[name]:
                yield item
            if page.get("next_cursor") is None:
                return
            params["cursor"] = page["next_cursor"]

    async def _total(self, *segments: str, **fields: Any) -> Json:
        """Sends a request for each page of a bulk operation, and adds up the responses."""
        total: Json = {}
        while True:
            page = await self._send(Json, _post(*segments, **fields))
            fields["cursor"] = page.pop("next_cursor", None)
            _accumulate(total, page)
            if not fields["cursor"]:
                return total

    async def _submit(self, item: bytes) -> types.Submission:
        return await (await self._connections.get()).submissions(self._delegation).submit(item)

    async def _submit_all(self, items: list[bytes]) -> list[types.Submission | StandfastError]:
        return await (await self._connections.get()).submissions(self._delegation).submit_all(items)

    async def _masked_status(self, task: str, *, follow: bool = True) -> types.TaskResult:
        """For callers that do not use the output, and so need no permission to reveal it."""
        call = _get("tasks", task, "result", follow=follow)
        call.headers = {"standfast-reveal": "false"}
        return await self._send(types.TaskResult, call)

    async def _result(self, task: str, timeout: float | None) -> types.TaskResult:
        if timeout is None or timeout > 0:
            results = (await self._connections.get()).results(self._delegation)
            return await results.wait(task_id(task), timeout)
        result = await self._send(types.TaskResult, _get("tasks", task, "result", follow=True))
        if result["status"] == "pending":
            raise timed_out(task, timeout)
        return result
