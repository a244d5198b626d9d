"""Submits tasks through RabbitMQ. Needs `pika`."""

from __future__ import annotations

import asyncio
import copy
import functools
import json
import os
import time
import uuid
from collections.abc import Callable, Coroutine, Iterable, Mapping
from datetime import timedelta
from typing import Any, Generic, cast
from weakref import WeakValueDictionary

from typing_extensions import Self, TypeVar, Unpack

from ._extras import install_command

try:
    import pika
except ImportError as error:
    raise ImportError(f"standfast.amqp needs pika: {install_command('amqp')}") from error

from ._client.connections import refuse_in_task
from ._client.continuations import successor
from ._client.delegating import resolve
from ._client.message_ids import message_id
from ._client.plans import (
    NO_INPUT,
    HandlerCall,
    duration_field,
    encode_plan,
    function_plan,
    idempotency_key,
)
from ._client.results import output_of, seconds, timed_out
from ._codec import Channel, dumps, encode, pack
from ._delegation import OMITTED, Delegation, Id
from ._tracing import trace_fields
from ._transport.broker import REPLY_QUEUE, BrokerConnection
from ._transport.endpoint import clean_token
from ._transport.loops import background_loop, block_on, settle
from ._transport.retries import PATIENCE_SECONDS, Retries, is_transient
from .errors import ApiError, ConfigurationError, StandfastError, Unreachable
from .types import Duration, Json, StartOptions, TaskOptions

TRY_SECONDS_MIN = 1.0
"""The time that a try gets even if `patience` is used up."""

R = TypeVar("R", default=Any)


class AmqpPublisher:
    """Publishes to one broker. It connects on first use and is thread- and fork-safe.

    `url` has the form `amqp://user:password@host/vhost`. The publisher acts as the principal of
    `token`, or else as the broker user. While the broker is unavailable, a call is retried with
    the same message ID for `patience` seconds. `tenant`, `user` and `groups` are as for `Client`.

    Calls wait for the server's reply. With `wait=False`, they return the `message_id` as soon as
    the broker has confirmed the message.

    `start`, `start_function` and `start_plan` receive results on a temporary queue, so the broker
    user needs the configure and read permissions on `standfast.results.*`. From async code, call
    the publisher with `asyncio.to_thread`.
    """

    def __init__(
        self,
        url: str,
        *,
        token: str | None = None,
        exchange: str = "standfast",
        patience: float = PATIENCE_SECONDS,
        tenant: Id = OMITTED,
        user: Id = OMITTED,
        groups: Iterable[Id] | None = None,
    ) -> None:
        self._delegation, self._is_bound = Delegation.of(tenant, user, groups), False
        try:
            if not url.strip().startswith(("amqp://", "amqps://")):
                raise ValueError
            self._parameters = pika.URLParameters(url.strip())
        except (ValueError, TypeError):
            # The parser's own message can contain part of the password.
            raise ConfigurationError(
                "the broker URL must be amqp:// or amqps:// followed by user:password@host/vhost, "
                "with special characters percent-encoded and only options that pika supports"
            ) from None
        self._headers = {} if token is None else {"standfast-token": clean_token(token)}
        self._user = (
            None if self._headers else getattr(self._parameters.credentials, "username", None)
        )
        self._exchange, self._patience = exchange, patience
        self._sessions: dict[int, _Session] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connection. Handles stop receiving results."""
        if session := self._sessions.pop(os.getpid(), None):
            block_on(session.close())

    def start(
        self,
        handler: str | Callable[..., Any],
        input: Any = NO_INPUT,
        *,
        result_type: type[R] | None = None,
        key: str | None = None,
        **options: Unpack[StartOptions],
    ) -> AmqpTaskHandle[R]:
        """Starts a task that calls a handler. See `Client.start`."""
        call = HandlerCall(handler, result_type, options)
        return self.start_plan(call.plan(input), result_type=call.result_type, key=key)

    def start_function(
        self,
        name: str,
        input: Any = NO_INPUT,
        *,
        result_type: type[R] | None = None,
        key: str | None = None,
        **options: Unpack[TaskOptions],
    ) -> AmqpTaskHandle[R]:
        """Starts a durable function by name."""
        plan = function_plan(name, input, options)
        return self.start_plan(plan, result_type=result_type, key=key)

    def start_plan(
        self, plan: Mapping[str, Any], *, result_type: type[R] | None = None, key: str | None = None
    ) -> AmqpTaskHandle[R]:
        """Submits a plan and returns a handle that receives its result through the broker."""
        session, body = self._session(), {"plan": encode_plan(plan)}
        properties = self._properties(plan.get("idempotency_key") or key, True, session.queue)
        result = session.results[properties.correlation_id] = _LatestResult()
        submission = self._send("submit", body, properties)
        return AmqpTaskHandle(
            self._bound(), submission, result_type or Any, functools.partial(session.result, result)
        )

    def submit(
        self,
        plan: Mapping[str, Any],
        *,
        key: str | None = None,
        wait: bool = True,
        result_to: str | None = None,
    ) -> Json:
        """Submits a plan. Repeating a `key` with the same plan returns the existing task.

        `result_to` names an existing queue to which the server publishes the task's result.
        """
        body = {"plan": encode_plan(plan)}
        return self._send(
            "submit", body, self._properties(plan.get("idempotency_key") or key, wait, result_to)
        )

    def stop(
        self, task: str, *, mode: str = "halt", reason: str | None = None, wait: bool = True
    ) -> Json:
        """Cancels a task. Idempotent."""
        body = encode({"task": task, "mode": mode, "reason": reason}, "stop")
        return self._send("stop", body, self._properties(None, wait))

    def signal(
        self,
        name: str,
        task: str | None = None,
        *,
        key: str | None = None,
        payload: Any = None,
        id: str | None = None,
        wait: bool = True,
        keep: Duration | None = None,
        start: str | Mapping[str, Any] | None = None,
        to: str | None = None,
    ) -> Json:
        """Sends a signal to one task, or by key. See `Client.signal`."""
        fields = dict(name=name, task=task, key=key, keep=duration_field(keep), start=start, to=to)
        body = encode({k: v for k, v in fields.items() if v is not None}, "signal")
        body["payload"] = pack(payload, Any, "signal.payload", Channel.EXTERNAL)
        if keep is not None or start:
            id = message_id(id, body, self._bound()._delegation.tenant)
        return self._send("signal", body, self._properties(id, wait))

    def announce_source(self, name: str, version: str, *, wait: bool = True) -> Json:
        """Announces the current version of a data source. See `Client.announce_source`."""
        body = encode({"name": name, "version": version}, "source")
        return self._send("source.announce", body, self._properties(None, wait))

    def _bound(self) -> Self:
        """Returns a copy that shares the connection, and keeps the current tenant and user."""
        if self._is_bound:
            return self
        bound = copy.copy(self)
        bound._delegation, bound._is_bound = resolve(self._delegation), True
        return bound

    def _session(self) -> _Session:
        pid = os.getpid()
        return self._sessions.get(pid) or self._sessions.setdefault(
            pid, _Session(self._parameters, self._exchange, self._patience)
        )

    def _properties(self, key: str | None, wait: bool, result_to: str | None = None) -> Any:
        message_id = idempotency_key(key)
        headers: Any = {
            **self._headers,
            **self._bound()._delegation.headers(),
            **trace_fields(),
            **({"standfast-result-to": result_to} if result_to else {}),
        }
        return pika.BasicProperties(
            content_type="application/json",
            delivery_mode=2,  # Persistent.
            message_id=message_id,
            # Without a reply, the message ID is all that the caller can match a result by.
            correlation_id=message_id if result_to and not wait else uuid.uuid4().hex,
            reply_to=REPLY_QUEUE if wait else None,
            user_id=self._user,
            headers=headers,
        )

    def _send(self, routing_key: str, body: Json, properties: Any) -> Json:
        refuse_in_task()
        reply = block_on(self._session().publish(routing_key, dumps(body), properties))
        if reply is None:
            return {"message_id": properties.message_id}
        ((name, response),) = json.loads(reply).items()
        if name == "problem":
            raise ApiError.of(response["status"], response)
        return cast(Json, response)


class AmqpTaskHandle(Generic[R]):
    """A task whose result arrives through the broker."""

    def __init__(
        self,
        publisher: AmqpPublisher,
        submission: Json,
        result_type: Any,
        receive: Callable[[float | None], Coroutine[Any, Any, bytes | None]],
    ) -> None:
        self.id: str = submission["id"]
        self.created: bool = submission["created"]
        self._publisher, self._result_type, self._receive = publisher, result_type, receive

    def result(self, timeout: float | timedelta | None = None) -> R:
        """Waits for the task's result. Raises like `TaskHandle.result`.

        `TaskBlocked` is raised once each time the task blocks. The next call waits for the result
        that follows an operator's decision.

        A result above 256 KiB raises `ApiError`. Read it with `client.task(id).result()`.
        """
        refuse_in_task()
        message = block_on(self._receive(seconds(timeout)))
        if message is None:
            raise timed_out(self.id, seconds(timeout))
        line = json.loads(message)
        if problem := line.get("problem"):
            raise ApiError(problem["status"], problem)
        if successor(line["result"].get("output")):  # A stored chain of detached tasks.
            raise StandfastError(
                f"task {self.id} has continued as new, and the broker does not deliver the result "
                "of its successor; read it with `client.task(id).result()`"
            )
        return cast(R, output_of(line["result"], self._result_type))

    def cancel(self, reason: str | None = None, *, mode: str = "halt") -> Json:
        """Cancels the task. Idempotent."""
        return self._publisher.stop(self.id, mode=mode, reason=reason)

    def signal(
        self, name: str, payload: Any = None, *, key: str | None = None, id: str | None = None
    ) -> Json:
        """Sends a signal to the task. `id` deduplicates it."""
        return self._publisher.signal(name, self.id, payload=payload, key=key, id=id)


class _LatestResult:
    """A task's newest result message. A retry or a rewind publishes another."""

    def __init__(self) -> None:
        self.future: asyncio.Future[bytes] = background_loop().create_future()
        self._seen: set[str] = set()

    def receive(self, message_id: str, body: bytes) -> None:
        if message_id in self._seen:
            return
        self._seen.add(message_id)
        if self.future.done():
            self.future = background_loop().create_future()
        settle(self.future, body)

    def read(self, future: asyncio.Future[bytes]) -> bytes:
        """Forgets that the task is blocked, since no message says when it continues."""
        body = future.result()
        if future is self.future and json.loads(body).get("result", {}).get("status") == "blocked":
            self.future = background_loop().create_future()
        return body


class _Session:
    """A publisher's state in one process. Its result queue outlives each connection."""

    def __init__(self, parameters: pika.URLParameters, exchange: str, patience: float) -> None:
        self._parameters, self._exchange, self._patience = parameters, exchange, patience
        self.queue = f"{exchange}.results.{uuid.uuid4().hex}"
        #: By correlation ID, for as long as the handle exists.
        self.results: WeakValueDictionary[str, _LatestResult] = WeakValueDictionary()
        self._connection: BrokerConnection | None = None
        self._listener: asyncio.Task[StandfastError] | None = None
        self._is_closed = False

    async def close(self) -> None:
        self._is_closed = True
        if self._connection:
            await self._connection.close(self.queue)

    async def publish(self, routing_key: str, body: bytes, properties: Any) -> bytes | None:
        async def once() -> Any:
            connection = self._connect()
            if properties.correlation_id in self.results:
                await connection.consume(self.queue, self._receive)
                self._listening()
            return await connection.publish(self._exchange, routing_key, body, properties)

        retries, end = Retries(self._patience), time.monotonic() + self._patience
        unknown = f"message {properties.message_id} got no reply, but may still be processed"
        while True:
            try:
                return cast(
                    bytes | None,
                    await asyncio.wait_for(once(), max(end - time.monotonic(), TRY_SECONDS_MIN)),
                )
            except asyncio.TimeoutError:
                raise Unreachable(unknown) from None
            except Unreachable as error:
                await retries.wait(
                    Unreachable(f"{unknown}: {error}") if is_transient(error) else error
                )

    async def result(self, latest: _LatestResult, timeout: float | None) -> bytes | None:
        """Returns a result message, or `None` after the timeout."""
        future = latest.future
        if not future.done():
            listener = self._listening()
            either: list[asyncio.Future[Any]] = [future, listener]
            await asyncio.wait(either, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
            if listener.done() and not future.done():
                raise listener.result()
        return latest.read(future) if future.done() else None

    def _connect(self) -> BrokerConnection:
        if self._is_closed:
            raise StandfastError("the publisher was closed")
        if self._connection is None or self._connection.error:
            self._connection = BrokerConnection(self._parameters)
        return self._connection

    def _listening(self) -> asyncio.Task[StandfastError]:
        if self._listener is None or self._listener.done():
            self._listener = asyncio.create_task(self._listen())
        return self._listener

    async def _listen(self) -> StandfastError:
        """Reconnects so that the result queue does not expire. Returns why it gave up."""
        retries = Retries(self._patience)
        try:
            while True:
                try:
                    connection = self._connect()
                    await connection.consume(self.queue, self._receive)
                    await asyncio.shield(connection.closed)
                    retries = Retries(self._patience)
                except Unreachable as error:
                    await retries.wait(error)
        except StandfastError as error:
            return error

    def _receive(self, properties: Any, body: bytes) -> None:
        if latest := self.results.get(properties.correlation_id):
            latest.receive(properties.message_id, body)
