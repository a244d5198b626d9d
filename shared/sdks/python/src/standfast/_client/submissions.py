"""Combines concurrent submissions into batch requests, without delaying a lone one."""

from __future__ import annotations

import asyncio
import copy
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from typing import Any, TypeVar

from .._codec import dumps
from .._tracing import trace_fields
from .._transport.loops import TaskSet, settle
from .._transport.retries import Retries
from .._transport.session import Call, Session
from ..errors import ApiError, BatchError, CodecError, StandfastError, Unreachable
from ..types import Json, Submission
from .plans import idempotency_key

BATCH_TASKS_MAX = 1000
"""The server's limit."""

BATCH_BYTES_MAX = 900_000
"""Keeps a batch below the 1 MiB body limit that proxies commonly have."""

REQUESTS_MAX = 4
"""Batches in flight. Further submissions accumulate into the next batch."""

OVERTAKE_SECONDS = 0.05
"""How long submissions wait behind a request in flight before they get their own.

A request costs far more CPU time than an item, so fewer and larger batches are faster.
"""

T = TypeVar("T")
Entry = tuple[bytes, "asyncio.Future[Submission]"]


def batch_item(plan: Json, key: str | None) -> bytes:
    """Serializes an encoded plan with its idempotency key and the caller's trace context."""
    item: Json = {"plan": plan, **trace_fields()}
    if not plan.get("idempotency_key"):
        item["idempotency_key"] = idempotency_key(key)
    return dumps(item)


def batch_items(
    to_plan: Callable[[Any], Json], values: Iterable[Any], keys: Iterable[str | None] | None
) -> list[bytes]:
    """Serializes all items first, so that an encoding error submits nothing."""
    if isinstance(values, (str, bytes, Mapping)):
        raise TypeError(f"expected a list with one item per task, not a {type(values).__name__}")
    plans = []
    try:
        for value in values:
            plans.append(to_plan(value))
    except CodecError as error:
        raise CodecError(f"item {len(plans)}: {error}") from None
    keys = [None] * len(plans) if keys is None else list(keys)
    if len(keys) != len(plans):
        raise ValueError(f"`keys` needs one key per task: expected {len(plans)}, found {len(keys)}")
    return list(map(batch_item, plans, keys))


def accepted(
    results: list[Submission | StandfastError], convert: Callable[[Submission], T]
) -> list[T]:
    """Converts a batch's responses, and raises `BatchError` unless all were accepted."""
    items: list[Any] = [item if isinstance(item, Exception) else convert(item) for item in results]
    if any(isinstance(item, Exception) for item in items):
        raise BatchError(items)
    return items


class Submissions:
    """The submission queue of one client, tenant and user. All queues share `slots`."""

    def __init__(self, session: Session, headers: dict[str, str], slots: asyncio.Semaphore) -> None:
        self._session, self._headers, self._slots = session, headers, slots
        self._queue: deque[Entry] = deque()
        self._senders = TaskSet()
        self._sending = 0
        self._timer: asyncio.TimerHandle | None = None
        self._closed = False

    async def submit(self, item: bytes) -> Submission:
        retries = Retries(self._session.patience)
        while not self._closed:
            future: asyncio.Future[Submission] = asyncio.get_running_loop().create_future()
            self._queue.append((item, future))
            self._schedule()
            try:
                return await future
            except StandfastError as error:
                await retries.wait(error)
        raise StandfastError("the client was closed")

    async def submit_all(self, items: list[bytes]) -> list[Submission | StandfastError]:
        """Returns each item's response or error, in order."""

        async def submit(item: bytes) -> Submission | StandfastError:
            try:
                return await self.submit(item)
            except StandfastError as error:
                return error

        results: list[Submission | StandfastError] = []
        window = BATCH_TASKS_MAX * REQUESTS_MAX
        for start in range(0, len(items), window):
            if results and isinstance(results[-1], Unreachable):
                return results + results[-1:] * (len(items) - start)
            results += await asyncio.gather(*map(submit, items[start : start + window]))
        return results

    async def close(self) -> None:
        self._closed = True
        await self._senders.close()
        _fail(self._queue, StandfastError("the client was closed"))

    def _schedule(self) -> None:
        if not self._sending:
            self._add_sender()
        elif self._queue and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(OVERTAKE_SECONDS, self._add_sender)

    def _add_sender(self) -> None:
        if self._sending < REQUESTS_MAX and not self._closed:
            self._sending += 1
            self._senders.spawn(self._drain())

    async def _drain(self) -> None:
        try:
            while batch := self._take():
                self._schedule()
                await self._send(batch)
        finally:
            self._sending -= 1

    def _take(self) -> list[Entry]:
        if self._timer:
            self._timer.cancel()
            self._timer = None
        batch: list[Entry] = []
        size = 0
        while self._queue and len(batch) < BATCH_TASKS_MAX:
            item, future = self._queue[0]
            if batch and size + len(item) > BATCH_BYTES_MAX:
                break
            self._queue.popleft()
            if not future.cancelled():
                batch.append((item, future))
                size += len(item)
        return batch

    async def _send(self, batch: list[Entry]) -> None:
        try:
            await self._request(batch)
        except asyncio.CancelledError:
            _fail(batch, StandfastError("the client was closed"))
            raise
        except Exception as error:
            _fail(batch, error)

    async def _request(self, batch: list[Entry]) -> None:
        body = b'{"tasks":[%b]}' % b",".join(item for item, _ in batch)
        call = Call("POST", "/v1/tasks/batch", body, headers=self._headers)
        try:
            async with self._slots:
                response = await self._session.request(call)
        except ApiError as error:
            if len(batch) == 1 or error.passes or error.status not in (400, 413, 422):
                raise
            # One caller's item must not fail the calls that happen to share its batch.
            await self._send(batch[: len(batch) // 2])
            await self._send(batch[len(batch) // 2 :])
            return
        for (_, future), result in zip(batch, response["results"], strict=True):
            problem = result.get("problem")
            rejection = ApiError.of(problem["status"], problem) if problem else None
            settle(future, rejection or result["submitted"])


def _fail(entries: Iterable[Entry], error: Exception) -> None:
    for _, future in entries:
        settle(future, copy.copy(error))  # A shared exception would collect every traceback.
