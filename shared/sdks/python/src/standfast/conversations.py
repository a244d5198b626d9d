"""The objects that `@app.conversation` and its `send` return."""

from __future__ import annotations

import copy
from collections.abc import AsyncGenerator, Callable, Coroutine
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast
from uuid import UUID

from typing_extensions import Self, Unpack

from ._client.conversations import Mailbox
from ._client.delegating import binds_at_call
from ._client.message_ids import message_id
from ._client.operations import Operations
from ._client.plans import function_fields
from ._client.results import output_of
from ._client.wrappers import Blocking, _iterator, _method
from ._codec import Channel, pack
from ._floor import overridden
from ._functions.states import decode_state
from ._functions.turns import ConversationHandler
from ._functions.values import start_encoding
from ._transport.loops import block_on
from .handles import AsyncTaskHandle, TaskHandle
from .types import ConversationEvent, ConversationInfo, Json, RewindPlan, TaskOptions, TokenOptions

if TYPE_CHECKING:
    from .app import App

S = TypeVar("S", covariant=True)
M = TypeVar("M", contravariant=True)
R = TypeVar("R", covariant=True)

Key = str | int | UUID
Timeout = float | timedelta | None


class _Turn:
    def __init__(self, mailbox: Mailbox, sent: Json, result_type: Any) -> None:
        #: The number of the message, which is also that of its turn.
        self.number: int = sent["number"]
        #: The deduplication ID of the message.
        self.id: str = sent["id"]
        #: True if a message with the same `id` was already stored.
        self.duplicate: bool = sent.get("duplicate", False)
        self._mailbox, self._result_type = mailbox, result_type

    def __repr__(self) -> str:
        return f"<Turn {self.number} of {self._mailbox.name} {self._mailbox.key!r}>"

    async def _result(self, timeout: Timeout) -> Any:
        return await self._mailbox.within(timeout, self._mailbox.result(self.number, self.id))

    async def _task(self, kind: type[Any], timeout: Timeout) -> Any:
        task = await self._mailbox.within(timeout, self._mailbox.task(self.number, self.id))
        return kind(self._mailbox.operations, task, self._result_type)


class AsyncTurn(_Turn, Generic[R]):
    """The asyncio version of `Turn`."""

    async def result(self, timeout: Timeout = None) -> R:
        """Waits for the turn's result. Raises like `TaskHandle.result`."""
        return cast(R, output_of(await self._result(timeout), self._result_type))

    async def task(self, timeout: Timeout = None) -> AsyncTaskHandle[R]:
        """Waits for the turn to start. Its task has its stream, approvals and effects."""
        return cast(AsyncTaskHandle[R], await self._task(AsyncTaskHandle, timeout))

    async def edit(self, message: Any) -> RewindPlan:
        """Replaces the message, and runs its turn and all later ones again."""
        return await self._mailbox.edit(self.number, self.id, message)

    async def stop(self) -> bool:
        """Stops this turn, even before it starts. Returns false if it has already ended."""
        return await self._mailbox.stop(self.number)


class Turn(_Turn, Blocking, Generic[R]):
    """A stored message, and the turn that handles it."""

    def result(self, timeout: Timeout = None) -> R:
        """Waits for the turn's result. Raises like `TaskHandle.result`."""
        return cast(R, output_of(block_on(self._result(timeout)), self._result_type))

    def task(self, timeout: Timeout = None) -> TaskHandle[R]:
        """Waits for the turn to start. Its task has its stream, approvals and effects."""
        return cast(TaskHandle[R], block_on(self._task(TaskHandle, timeout)))

    edit = _method(AsyncTurn.edit)
    stop = _method(AsyncTurn.stop)


@binds_at_call
class Conversation(Blocking, Generic[S, M, R]):
    """Handles the messages of each key one turn at a time, and keeps a state between turns."""

    #: The undecorated function, if this process defines it. Calling it is never durable.
    function: Callable[..., Any]

    def __init__(
        self,
        operations: Callable[[], Operations],
        name: str,
        handler: ConversationHandler | None = None,
        app: App | None = None,
    ) -> None:
        self.name, self._operations, self._handler = name, operations, handler
        self._app = app
        self._fields: Json = {}
        self._owner: str | None = None
        if handler:
            self.function = handler.function
            self._fields = {"wait_for_handlers": True, **handler.defaults}

    def __repr__(self) -> str:
        return f"<Conversation {self.name}>"

    def options(self, **options: Unpack[TaskOptions]) -> Self:
        """Returns a copy whose messages start turns with other options, such as `labels`."""
        other = copy.copy(self)
        fields = function_fields(options)
        if self._handler and self._app:
            fields = self._handler.checked(fields, self._app._handlers.values())
        other._fields = overridden(self._fields, fields)
        return other

    def of(self, owner: str) -> Self:
        """Returns a copy that uses the keys of one of your groups. An admin can name anyone."""
        other = copy.copy(self)
        other._owner = owner
        return other

    def send(self, key: Key, message: M, *, id: Key | None = None) -> Turn[R]:
        """Stores a message. Repeating an `id` returns the turn of the first message."""
        return cast(Turn[R], block_on(self._send(Turn, key, message, id)))

    async def send_async(self, key: Key, message: M, *, id: Key | None = None) -> AsyncTurn[R]:
        """The asyncio version of `send`."""
        return cast(AsyncTurn[R], await self._send(AsyncTurn, key, message, id))

    def state(self, key: Key) -> S:
        """Returns the state after the last finished turn. No worker is needed."""
        return self._state(block_on(self._mailbox(key).get("state")))

    async def state_async(self, key: Key) -> S:
        """The asyncio version of `state`."""
        return self._state(await self._mailbox(key).get("state"))

    async def info_async(self, key: Key) -> ConversationInfo | None:
        """Describes the conversation, or returns `None` for an unknown key.

        The result has its `status`, the number of `waiting` messages and the spending in `limits`.
        `turn` has the `number`, `task` and `state` of the latest turn.
        """
        return await self._mailbox(key).info()

    info = _method(info_async)

    async def stop_async(self, key: Key, turn: int | None = None) -> bool:
        """Stops a turn, by default the running one. Returns false if it has already ended.

        Pass the number of the turn that the user saw, so that a late click cannot stop the next.
        """
        return await self._mailbox(key).stop(turn)

    stop = _method(stop_async)

    async def close_async(self, key: Key) -> bool:
        """Stops the running turn, and discards the waiting messages and the state.

        Returns false if the key has no open conversation. A later message opens a new one.
        """
        return await self._mailbox(key).close()

    close = _method(close_async)

    def stream_async(
        self, key: Key, after: str | None = None, *, from_turn: int = 0
    ) -> AsyncGenerator[ConversationEvent, None]:
        """Yields the messages and chunks of all turns, past and future, until it is closed.

        `after` is the `id` of the last event that you have. The stream reconnects automatically.
        """
        return self._mailbox(key).stream(after, from_turn)

    stream = _iterator(stream_async)

    async def published_async(self, key: Key) -> Json:
        """Returns the values that the turns have published. No worker is needed."""
        return await self._mailbox(key).published().values()

    published = _method(published_async)

    async def wait_published_async(self, key: Key, name: str, timeout: Timeout = None) -> Any:
        """Waits until a value is published as `name`, and returns it. Raises `ResultTimeout`."""
        return await self._mailbox(key).published().wait(name, timeout)

    wait_published = _method(wait_published_async)

    def watch_published_async(self, key: Key) -> AsyncGenerator[Json, None]:
        """Yields all published values, now and when they change. It never ends."""
        return self._mailbox(key).published().watch()

    watch_published = _iterator(watch_published_async)

    async def token_async(self, key: Key, **options: Unpack[TokenOptions]) -> str:
        """Creates a short-lived token that gives a browser access to only this key.

        The turns that it starts have this object's options, which its holder can read.
        """
        return await self._mailbox(key).token(self._fields, options)

    token = _method(token_async)

    @property
    def _async(self) -> Self:
        return self._bound()

    def _bound(self) -> Self:
        bound, operations = copy.copy(self), self._operations()._bound()
        bound._operations = lambda: operations
        return bound

    def _mailbox(self, key: Key) -> Mailbox:
        return Mailbox(self._operations(), self.name, key, self._owner)

    def _state(self, found: Json) -> S:
        state = found["state"]
        if handler := self._handler:
            if found["initial"]:
                return cast(S, handler.initial())
            state = decode_state(state, handler.state_type)
        return cast(S, state)

    def _send(
        self, kind: type[Any], key: Key, message: Any, id: object
    ) -> Coroutine[Any, Any, Any]:
        mailbox, handler, options = self._mailbox(key), self._handler, self._fields
        if handler:
            args = handler.arguments((message,), {})
            message, options = args["message"], options | start_encoding(args)
        else:
            message = pack(message, Any, "message", Channel.EXTERNAL)
        tenant = mailbox.operations._delegation.tenant
        id = message_id(id, [self.name, self._owner, mailbox.key, message], tenant)

        async def send() -> Any:
            sent = await mailbox.post("messages", message=message, id=id, options=options)
            return kind(mailbox, sent | {"id": id}, handler.output_type if handler else Any)

        return send()
