"""The requests of one conversation."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Awaitable, Mapping
from datetime import timedelta
from typing import Any, TypeVar

from .._codec import dumps
from .._tracing import trace_fields
from .._transport.session import RESPONSE_SECONDS, Call, path
from ..errors import ApiError, ResultTimeout, StandfastError, TaskCancelled, UsageError
from ..types import ConversationEvent, ConversationInfo, Json, RewindPlan, TaskResult, TokenOptions
from .operations import Operations
from .plans import business_key, check_options
from .published import Published
from .results import WAIT_SECONDS, seconds
from .streams import read_events
from .tokens import scoped_token

T = TypeVar("T")


class Mailbox:
    def __init__(self, operations: Operations, name: str, key: object, owner: str | None) -> None:
        self.operations, self.name, self.key = operations._bound(), name, business_key(key)
        self._owner = owner
        self._query = {"key": self.key, **({"owner": owner} if owner else {})}

    async def get(self, *action: str, **query: Any) -> Any:
        call = Call("GET", path("conversations", self.name, *action), params=self._query | query)
        call.timeout = RESPONSE_SECONDS + query.get("wait_ms", 0) / 1000
        return await self.operations._send(Json, call)

    async def post(self, action: str, **body: Any) -> Json:
        url = path("conversations", self.name, action)
        call = Call("POST", url, dumps(body), self._query, headers=trace_fields())
        return await self.operations._send(Json, call)

    def published(self) -> Published:
        return Published(self.operations, ("conversations", self.name), self._query)

    async def token(self, fields: Json, options: Mapping[str, Any]) -> str:
        """`fields` are the options of the turns that the token starts."""
        check_options(options, TokenOptions)
        scope = {"conversation": self.name, **self._query, "options": fields}
        return str((await scoped_token(self.operations, scope, options))["token"])

    async def info(self) -> ConversationInfo | None:
        try:
            found: ConversationInfo = await self.get()
        except ApiError as error:
            if error.type == "not_found":
                return None
            raise
        return found

    async def stop(self, turn: int | None) -> bool:
        if turn is None:
            if not (info := await self.info()) or "turn" not in info:
                return False
            turn = info["turn"]["number"]
        return bool((await self.post("stop", turn=turn))["stopped"])

    async def close(self) -> bool:
        if not (info := await self.info()) or info["status"] == "closed":
            return False
        await self.post("close", through=info["last_message"])
        return True

    async def stream(self, after: str | None, turn: int) -> AsyncGenerator[ConversationEvent, None]:
        url, query = path("conversations", self.name, "stream"), self._query | {"from": turn}
        events = read_events(self.operations, url, query, after, last="closed")
        async with contextlib.aclosing(events):
            async for event in events:
                yield event

    async def message(self, number: int, id: str) -> Json:
        """Waits until a message has reached a turn."""
        query = {"from": number, "count": 1, "wait_ms": WAIT_SECONDS * 1000}
        while messages := (await self.get("messages", **query))["messages"]:
            if messages[0]["id"] != id:  # Numbers start again after a purge.
                break
            if messages[0]["status"] == "discarded":
                error: Any = {"message": f"the conversation was closed before message {number}"}
                raise TaskCancelled(
                    {"task": "", "status": "cancelled", "state": "cancelled", "error": error}
                )
            if "task" in messages[0]:
                return dict(messages[0])
        raise StandfastError(f"message {number} of {self.name} {self.key!r} has been deleted")

    async def task(self, number: int, id: str) -> str:
        return str((await self.message(number, id))["task"])

    async def edit(self, number: int, id: str, message: Any) -> RewindPlan:
        found, input = await self.message(number, id), {"message": message}
        if found["status"] == "steered":
            raise UsageError(f"message {number} has steered another turn, so it cannot be edited")
        preview = await self.operations.rewind_plan(found["task"], input=input)
        await self.operations.rewind(found["task"], preview["digest"], input=input)
        return preview

    async def result(self, number: int, id: str) -> TaskResult:
        """Follows a message to its new turn if a rewind replaces the first."""
        task = await self.task(number, id)
        while True:
            result, ended = await self.operations._result(task, None), task
            if result["status"] != "cancelled" or (task := await self.task(number, id)) == ended:
                return result

    async def within(self, timeout: float | timedelta | None, work: Awaitable[T]) -> T:
        limit = seconds(timeout)
        try:
            # Even a result that exists takes two requests to find.
            return await asyncio.wait_for(work, 1 if limit == 0 else limit)
        except asyncio.TimeoutError:
            scope = {"tenant": self.operations._delegation.tenant, "owner": self._owner}
            flags = "".join(f" --{name} {value}" for name, value in scope.items() if value)
            raise ResultTimeout(
                f"the message has no result after {limit} s; "
                f"`standfast conversation show {self.name} {self.key!r}{flags}` shows why"
            ) from None
