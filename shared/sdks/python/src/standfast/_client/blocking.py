"""Blocking versions of the operations, with the same signatures and docstrings."""

from __future__ import annotations

import functools
import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from typing import Any, Concatenate, ParamSpec, TypeVar

from .._transport.loops import block_on
from .operations import Operations

P = ParamSpec("P")
T = TypeVar("T")


def _method(
    operation: Callable[Concatenate[Operations, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[BlockingOperations, P], T]:
    def method(self: BlockingOperations, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return block_on(operation(self._operations, *args, **kwargs))

    return _document(method, operation)


def _iterator(
    operation: Callable[Concatenate[Operations, P], AsyncIterator[T]],
) -> Callable[Concatenate[BlockingOperations, P], Iterator[T]]:
    def method(self: BlockingOperations, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        return iterate(operation(self._operations, *args, **kwargs))

    return _document(method, operation)


def iterate(items: AsyncIterator[T]) -> Iterator[T]:
    """Advances an iterator on the background loop, which also finalizes an abandoned one."""

    async def advance() -> T | None:
        return await anext(items, None)

    while (item := block_on(advance())) is not None:
        yield item


def _document(method: Callable[P, T], operation: Callable[..., Any]) -> Callable[P, T]:
    functools.update_wrapper(method, inspect.unwrap(operation))
    # Tools such as `mock.create_autospec` would follow `__wrapped__` and see a coroutine function.
    vars(method)["__signature__"] = inspect.signature(vars(method).pop("__wrapped__"))
    return method


class BlockingOperations:
    """Runs each operation on the background event loop."""

    _operations: Operations

    close = _method(Operations.close)
    submit = _method(Operations.submit)
    get = _method(Operations.get)
    status = _method(Operations.status)
    events = _iterator(Operations.events)
    stream = _iterator(Operations.stream)
    wait = _method(Operations.wait)
    explain = _method(Operations.explain)
    step = _method(Operations.step)
    steps = _iterator(Operations.steps)
    effects = _iterator(Operations.effects)
    journal = _method(Operations.journal)
    logs = _method(Operations.logs)
    follow_logs = _iterator(Operations.follow_logs)
    artifacts = _method(Operations.artifacts)
    artifact = _method(Operations.artifact)
    list = _iterator(Operations.list)
    search = _iterator(Operations.search)
    inbox = _iterator(Operations.inbox)
    question = _method(Operations.question)
    queues = _method(Operations.queues)
    change_queue = _method(Operations.change_queue)
    limits = _method(Operations.limits)
    change_limit = _method(Operations.change_limit)
    tenant_budget = _method(Operations.tenant_budget)
    set_tenant_budget = _method(Operations.set_tenant_budget)
    apply_schedule = _method(Operations.apply_schedule)
    preview_schedule = _method(Operations.preview_schedule)
    schedules = _method(Operations.schedules)
    schedule = _method(Operations.schedule)
    pause_schedule = _method(Operations.pause_schedule)
    resume_schedule = _method(Operations.resume_schedule)
    trigger_schedule = _method(Operations.trigger_schedule)
    backfill_schedule = _method(Operations.backfill_schedule)
    delete_schedule = _method(Operations.delete_schedule)
    apply_trigger = _method(Operations.apply_trigger)
    triggers = _method(Operations.triggers)
    send_event = _method(Operations.send_event)
    delete_trigger = _method(Operations.delete_trigger)
    workers = _method(Operations.workers)
    report = _method(Operations.report)
    lease = _method(Operations.lease)
    change_lease = _method(Operations.change_lease)
    answer = _method(Operations.answer)
    standing_approvals = _method(Operations.standing_approvals)
    purge = _method(Operations.purge)
    revoke_standing_approval = _method(Operations.revoke_standing_approval)
    announce_source = _method(Operations.announce_source)
    signal = _method(Operations.signal)
    signals = _iterator(Operations.signals)
    conversations = _iterator(Operations.conversations)
    stop_plan = _method(Operations.stop_plan)
    stop = _method(Operations.stop)
    hand_over = _method(Operations.hand_over)
    take = _method(Operations.take)
    escalate = _method(Operations.escalate)
    pause = _method(Operations.pause)
    resume = _method(Operations.resume)
    checkpoints = _method(Operations.checkpoints)
    rewind_plan = _method(Operations.rewind_plan)
    rewind = _method(Operations.rewind)
    fork_plan = _method(Operations.fork_plan)
    fork = _method(Operations.fork)
    count_rewinds = _method(Operations.count_rewinds)
    rewind_many = _method(Operations.rewind_many)
    verify = _method(Operations.verify)
    repair = _method(Operations.repair)
