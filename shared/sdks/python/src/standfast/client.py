"""The blocking client and the asyncio client."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, Concatenate, overload

from typing_extensions import Self, TypeVar, Unpack

from ._client.blocking import BlockingOperations
from ._client.delegating import binds_at_call
from ._client.operations import Operations
from ._client.plans import NO_INPUT, HandlerCall, encode_plan, function_plan
from ._client.submissions import accepted, batch_item, batch_items
from ._delegation import OMITTED, Id
from ._transport.endpoint import DEFAULT_URL, Target
from ._transport.loops import block_on
from ._transport.retries import PATIENCE_SECONDS
from .conversations import Conversation
from .handles import AsyncTaskHandle, TaskHandle
from .types import StartOptions, Submission, TaskOptions

T = TypeVar("T")
R = TypeVar("R", default=Any)


class Client(BlockingOperations):
    """Starts, inspects and controls tasks. It connects on first use and is thread- and fork-safe.

    Share one client within a process, because it combines concurrent starts and waits into a few
    requests. Responses are dictionaries, typed in `standfast.types`. It uses the first of:

    1. `url` or `STANDFAST_URL`.
    2. The `standfast dev` of `STANDFAST_DATA` or `./.standfast`, which it follows across restarts.
    3. `http://127.0.0.1:8080`.

    `token` defaults to `STANDFAST_TOKEN`, then to the dev server's own. `HTTP_PROXY`, `HTTPS_PROXY`
    and `NO_PROXY` apply only in the first case, and SOCKS is not supported. To trust a private CA,
    set `SSL_CERT_FILE`.

    Calls are retried for `patience` seconds (120) while the server is unavailable. Submissions
    carry an idempotency key, so a retry creates no duplicate.

    `tenant`, `user` and `groups` apply to all of its requests, and it then refuses an `acting_for`
    block that names others. Without them, it follows `acting_for`. Inside a step it acts in the
    task's tenant but not for its user, and its token needs the role `delegate`.
    """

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
        self._operations = Operations(
            url, token, patience=patience, tenant=tenant, user=user, groups=groups
        )

    @classmethod
    def local(cls, folder: str | Path | None = None, **options: Any) -> Self:
        """Creates a client for the `standfast dev` server of a data directory."""
        client = cls(DEFAULT_URL, "", **options)
        client._operations._connections.target = Target.local(folder)
        return client

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @overload
    def start(
        self,
        handler: str | Callable[..., Any],
        input: Any = ...,
        *,
        result_type: type[R],
        key: str | None = None,
        **options: Unpack[StartOptions],
    ) -> TaskHandle[R]: ...

    @overload
    def start(
        self,
        handler: Callable[Concatenate[T, ...], Awaitable[R]],
        input: T = ...,
        *,
        key: str | None = None,
        **options: Unpack[StartOptions],
    ) -> TaskHandle[R]: ...

    @overload
    def start(
        self,
        handler: Callable[Concatenate[T, ...], R],
        input: T = ...,
        *,
        key: str | None = None,
        **options: Unpack[StartOptions],
    ) -> TaskHandle[R]: ...

    @overload
    def start(
        self,
        handler: str | Callable[[], Any],
        input: Any = ...,
        *,
        result_type: Any = None,
        key: str | None = None,
        **options: Unpack[StartOptions],
    ) -> TaskHandle[Any]: ...

    def start(
        self,
        handler: str | Callable[..., Any],
        input: Any = NO_INPUT,
        *,
        result_type: Any = None,
        key: str | None = None,
        **options: Unpack[StartOptions],
    ) -> TaskHandle[Any]:
        """Starts a task that calls a handler.

        `handler` is a name or the handler function, whose return annotation is then the default
        `result_type`. `input` is literal data and is never evaluated. Repeating a `key` with the
        same arguments returns a handle for the existing task.

        A function also supplies its worker's queue. The step's ID is `main`. Set `result_type` if a
        step that the handler adds produces a result of another type.
        """
        call = HandlerCall(handler, result_type, options)
        submission = block_on(self._operations._submit(batch_item(call.plan(input), key)))
        return TaskHandle(self._operations, submission, call.result_type)

    @overload
    def start_many(
        self,
        handler: str | Callable[..., Any],
        inputs: Iterable[Any],
        *,
        result_type: type[R],
        keys: Iterable[str | None] | None = None,
        **options: Unpack[StartOptions],
    ) -> list[TaskHandle[R]]: ...

    @overload
    def start_many(
        self,
        handler: Callable[Concatenate[T, ...], Awaitable[R]],
        inputs: Iterable[T],
        *,
        keys: Iterable[str | None] | None = None,
        **options: Unpack[StartOptions],
    ) -> list[TaskHandle[R]]: ...

    @overload
    def start_many(
        self,
        handler: Callable[Concatenate[T, ...], R],
        inputs: Iterable[T],
        *,
        keys: Iterable[str | None] | None = None,
        **options: Unpack[StartOptions],
    ) -> list[TaskHandle[R]]: ...

    @overload
    def start_many(
        self,
        handler: str | Callable[[], Any],
        inputs: Iterable[Any],
        *,
        result_type: Any = None,
        keys: Iterable[str | None] | None = None,
        **options: Unpack[StartOptions],
    ) -> list[TaskHandle[Any]]: ...

    def start_many(
        self,
        handler: str | Callable[..., Any],
        inputs: Iterable[Any],
        *,
        result_type: Any = None,
        keys: Iterable[str | None] | None = None,
        **options: Unpack[StartOptions],
    ) -> list[TaskHandle[Any]]:
        """Starts one task per input, in batches.

        Returns the handles in input order. If some tasks are rejected, the others still start, and
        `BatchError` has the handle or error of each.
        """
        call = HandlerCall(handler, result_type, options)
        results = block_on(self._operations._submit_all(batch_items(call.plan, inputs, keys)))
        return accepted(results, lambda task: TaskHandle(self._operations, task, call.result_type))

    def start_function(
        self,
        name: str,
        input: Any = NO_INPUT,
        *,
        result_type: type[R] | None = None,
        key: str | None = None,
        **options: Unpack[TaskOptions],
    ) -> TaskHandle[R]:
        """Starts a durable function by name. `input` has its arguments by name."""
        plan = function_plan(name, input, options)
        return self.start_plan(plan, result_type=result_type, key=key)

    def start_plan(
        self, plan: Mapping[str, Any], *, result_type: type[R] | None = None, key: str | None = None
    ) -> TaskHandle[R]:
        """Submits a plan and returns a handle for its task."""
        submission = block_on(self._operations._submit(batch_item(encode_plan(plan), key)))
        return self.task(submission, result_type=result_type)

    def submit_many(
        self, plans: Iterable[Mapping[str, Any]], *, keys: Iterable[str | None] | None = None
    ) -> list[Submission]:
        """Submits plans in batches.

        Returns the responses in order. If some plans are rejected, the others still start, and
        `BatchError` has the response or error of each.
        """
        results = block_on(self._operations._submit_all(batch_items(encode_plan, plans, keys)))
        return accepted(results, lambda submission: submission)

    def task(
        self, task: str | Mapping[str, Any], *, result_type: type[R] | None = None
    ) -> TaskHandle[R]:
        """Returns a handle for a task ID, or for a response that has an `id`. Sends no request."""
        return TaskHandle(self._operations, task, result_type or Any)

    def conversation(self, name: str) -> Conversation[Any, Any, Any]:
        """Returns a conversation that another process defines. Its initial state is `None`."""
        return Conversation(lambda: self._operations, name)


@binds_at_call
class AsyncClient(Operations):
    """The asyncio version of `Client`, with the same arguments and methods."""

    @classmethod
    def local(cls, folder: str | Path | None = None, **options: Any) -> Self:
        """Creates a client for the `standfast dev` server of a data directory."""
        client = cls(DEFAULT_URL, "", **options)
        client._connections.target = Target.local(folder)
        return client

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    @overload
    async def start(
        self,
        handler: str | Callable[..., Any],
        input: Any = ...,
        *,
        result_type: type[R],
        key: str | None = None,
        **options: Unpack[StartOptions],
    ) -> AsyncTaskHandle[R]: ...

    @overload
    async def start(
        self,
        handler: Callable[Concatenate[T, ...], Awaitable[R]],
        input: T = ...,
        *,
        key: str | None = None,
        **options: Unpack[StartOptions],
    ) -> AsyncTaskHandle[R]: ...

    @overload
    async def start(
        self,
        handler: Callable[Concatenate[T, ...], R],
        input: T = ...,
        *,
        key: str | None = None,
        **options: Unpack[StartOptions],
    ) -> AsyncTaskHandle[R]: ...

    @overload
    async def start(
        self,
        handler: str | Callable[[], Any],
        input: Any = ...,
        *,
        result_type: Any = None,
        key: str | None = None,
        **options: Unpack[StartOptions],
    ) -> AsyncTaskHandle[Any]: ...

    async def start(
        self,
        handler: str | Callable[..., Any],
        input: Any = NO_INPUT,
        *,
        result_type: Any = None,
        key: str | None = None,
        **options: Unpack[StartOptions],
    ) -> AsyncTaskHandle[Any]:
        """Starts a task that calls a handler. See `Client.start`."""
        call = HandlerCall(handler, result_type, options)
        submission = await self._submit(batch_item(call.plan(input), key))
        return AsyncTaskHandle(self, submission, call.result_type)

    @overload
    async def start_many(
        self,
        handler: str | Callable[..., Any],
        inputs: Iterable[Any],
        *,
        result_type: type[R],
        keys: Iterable[str | None] | None = None,
        **options: Unpack[StartOptions],
    ) -> list[AsyncTaskHandle[R]]: ...

    @overload
    async def start_many(
        self,
        handler: Callable[Concatenate[T, ...], Awaitable[R]],
        inputs: Iterable[T],
        *,
        keys: Iterable[str | None] | None = None,
        **options: Unpack[StartOptions],
    ) -> list[AsyncTaskHandle[R]]: ...

    @overload
    async def start_many(
        self,
        handler: Callable[Concatenate[T, ...], R],
        inputs: Iterable[T],
        *,
        keys: Iterable[str | None] | None = None,
        **options: Unpack[StartOptions],
    ) -> list[AsyncTaskHandle[R]]: ...

    @overload
    async def start_many(
        self,
        handler: str | Callable[[], Any],
        inputs: Iterable[Any],
        *,
        result_type: Any = None,
        keys: Iterable[str | None] | None = None,
        **options: Unpack[StartOptions],
    ) -> list[AsyncTaskHandle[Any]]: ...

    async def start_many(
        self,
        handler: str | Callable[..., Any],
        inputs: Iterable[Any],
        *,
        result_type: Any = None,
        keys: Iterable[str | None] | None = None,
        **options: Unpack[StartOptions],
    ) -> list[AsyncTaskHandle[Any]]:
        """Starts one task per input, in batches. See `Client.start_many`."""
        call = HandlerCall(handler, result_type, options)
        results = await self._submit_all(batch_items(call.plan, inputs, keys))
        return accepted(results, lambda task: AsyncTaskHandle(self, task, call.result_type))

    async def start_function(
        self,
        name: str,
        input: Any = NO_INPUT,
        *,
        result_type: type[R] | None = None,
        key: str | None = None,
        **options: Unpack[TaskOptions],
    ) -> AsyncTaskHandle[R]:
        """Starts a durable function by name. See `Client.start_function`."""
        plan = function_plan(name, input, options)
        return await self.start_plan(plan, result_type=result_type, key=key)

    async def start_plan(
        self, plan: Mapping[str, Any], *, result_type: type[R] | None = None, key: str | None = None
    ) -> AsyncTaskHandle[R]:
        """Submits a plan and returns a handle for its task."""
        submission = await self._submit(batch_item(encode_plan(plan), key))
        return self.task(submission, result_type=result_type)

    async def submit_many(
        self, plans: Iterable[Mapping[str, Any]], *, keys: Iterable[str | None] | None = None
    ) -> list[Submission]:
        """Submits plans in batches. See `Client.submit_many`."""
        results = await self._submit_all(batch_items(encode_plan, plans, keys))
        return accepted(results, lambda submission: submission)

    def task(
        self, task: str | Mapping[str, Any], *, result_type: type[R] | None = None
    ) -> AsyncTaskHandle[R]:
        """Returns a handle for a task ID, or for a response that has an `id`. Sends no request."""
        return AsyncTaskHandle(self, task, result_type or Any)

    def conversation(self, name: str) -> Conversation[Any, Any, Any]:
        """Returns a conversation that another process defines. Its initial state is `None`."""
        return Conversation(lambda: self, name)
