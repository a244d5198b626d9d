"""One RabbitMQ connection with publisher confirms and direct replies, on the background loop."""

from __future__ import annotations

import asyncio
import copy
import ssl
from collections.abc import Callable
from typing import Any

import pika
from pika import exceptions
from pika.adapters.asyncio_connection import AsyncioConnection

from ..errors import StandfastError, Unreachable
from .loops import settle
from .retries import Misconfigured

REPLY_QUEUE = "amq.rabbitmq.reply-to"
"""RabbitMQ's pseudo-queue for replies to one channel. It needs no declaration."""

CLOSE_SECONDS = 5.0
"""How long the closing handshake may take."""

RESULT_QUEUE_EXPIRES_MS = 3_600_000
"""How long the broker keeps the result queue of a publisher that has disappeared."""


class BrokerConnection:
    """A connection and its only channel. It is replaced after any failure."""

    def __init__(self, parameters: pika.URLParameters) -> None:
        self._loop = asyncio.get_running_loop()
        self._vhost = parameters.virtual_host
        #: Resolves when the connection has ended.
        self.closed: asyncio.Future[None] = self._loop.create_future()
        self.error: StandfastError | None = None
        self._ready: asyncio.Future[None] = self._loop.create_future()
        self._consuming: asyncio.Future[None] | None = None
        self._channel: Any = None
        self._published = 0
        #: Unconfirmed messages by delivery tag, with whether each also waits for a reply.
        self._unconfirmed: dict[int, tuple[asyncio.Future[Any], bool]] = {}
        self._calls: dict[str, asyncio.Future[Any]] = {}
        self._connection = AsyncioConnection(
            parameters, self._on_open, self._on_closed, self._on_closed, self._loop
        )

    async def wait(self, future: asyncio.Future[Any]) -> Any:
        """Waits for a future, or raises if the connection ends first."""
        if not future.done():
            await asyncio.wait([future, self.closed], return_when=asyncio.FIRST_COMPLETED)
        if not future.done():
            self._check()
        return future.result()

    async def publish(self, exchange: str, routing_key: str, body: bytes, properties: Any) -> Any:
        """Returns the reply's body, or `None` on confirmation if no reply was requested."""
        await self.wait(self._ready)
        self._check()
        self._channel.basic_publish(exchange, routing_key, body, properties, mandatory=True)
        future = self._calls[properties.correlation_id] = self._loop.create_future()
        self._published += 1
        self._unconfirmed[self._published] = future, properties.reply_to is not None
        try:
            return await self.wait(future)
        finally:
            future.cancel()
            self._calls.pop(properties.correlation_id, None)

    async def consume(self, queue: str, receive: Callable[[Any, bytes], None]) -> None:
        """Declares and consumes the publisher's result queue, once per connection."""

        def on_message(channel: Any, method: Any, properties: Any, body: bytes) -> None:
            receive(properties, body)
            channel.basic_ack(method.delivery_tag)

        await self.wait(self._ready)
        self._check()
        if self._consuming is None:
            started = self._consuming = self._loop.create_future()
            arguments = {"x-expires": RESULT_QUEUE_EXPIRES_MS}
            self._channel.queue_declare(
                queue, durable=True, arguments=arguments, callback=lambda _: None
            )
            self._channel.basic_consume(queue, on_message, callback=lambda _: settle(started, None))
        await self.wait(self._consuming)

    async def close(self, queue: str) -> None:
        """Deletes the result queue, if it was declared, and disconnects."""
        error = StandfastError("the publisher was closed")
        if self._consuming and not self.error:
            self.error = error
            self._channel.queue_delete(queue, callback=lambda _: self._end(error))
        else:
            self._end(error)
        await asyncio.wait([self.closed], timeout=CLOSE_SECONDS)
        self._end(error)

    def _check(self) -> None:
        if self.error:
            raise copy.copy(self.error)

    def _on_open(self, connection: Any) -> None:
        connection.channel(on_open_callback=self._on_channel)

    def _on_channel(self, channel: Any) -> None:
        self._channel = channel
        channel.add_on_close_callback(lambda _, error: self._end(self._explain(error)))
        channel.add_on_cancel_callback(
            lambda _: self._end(Unreachable("the result queue is unavailable"))
        )
        channel.add_on_return_callback(self._on_return)
        channel.confirm_delivery(self._on_confirm)
        channel.basic_consume(
            REPLY_QUEUE, self._on_reply, auto_ack=True, callback=lambda _: settle(self._ready, None)
        )

    def _on_confirm(self, frame: Any) -> None:
        last = frame.method.delivery_tag
        for tag in [t for t in self._unconfirmed if t <= last] if frame.method.multiple else [last]:
            future, awaits_reply = self._unconfirmed.pop(tag)
            if isinstance(frame.method, pika.spec.Basic.Nack):
                settle(future, Unreachable("the broker's queue is full or unavailable"))
            elif not awaits_reply:
                settle(future, None)

    def _on_reply(self, _channel: Any, _method: Any, properties: Any, body: bytes) -> None:
        if future := self._calls.get(properties.correlation_id):
            settle(future, body)

    def _on_return(self, _channel: Any, _method: Any, properties: Any, _body: bytes) -> None:
        if future := self._calls.get(properties.correlation_id):
            settle(future, StandfastError("no scheduler consumes messages from this exchange"))

    def _end(self, error: StandfastError) -> None:
        self.error = self.error or error
        if not (self._connection.is_closing or self._connection.is_closed):
            self._connection.close()

    def _on_closed(self, _connection: Any, error: BaseException) -> None:
        self.error = self.error or self._explain(error)
        settle(self.closed, None)

    def _explain(self, error: BaseException) -> StandfastError:
        # pika nests the cause in several ways, and sometimes keeps only its text.
        text = repr(error)
        if ssl.SSLCertVerificationError.__name__ in text or "WRONG_VERSION_NUMBER" in text:
            return Misconfigured(f"the TLS connection to the broker failed: {text}")
        if "NOT_ALLOWED" in text:
            return StandfastError(f"the broker denied access to vhost {self._vhost!r}: {text}")
        if "ACCESS_REFUSED" in text or isinstance(error, exceptions.ChannelClosedByBroker):
            return StandfastError(f"the broker rejected the request: {text}")
        return Unreachable(f"cannot reach the broker: {text}")
