"""What `Attempt` needs from its environment: a worker, or `standfast.testing`."""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Future
from contextvars import ContextVar
from dataclasses import dataclass
from fractions import Fraction
from pathlib import Path
from typing import Any, Generic, NamedTuple, TypeVar

from .._transport.loops import Mailbox
from ..types import Json
from .costs import Costs

T = TypeVar("T")

current: ContextVar[object] = ContextVar("standfast.current", default=None)
"""The `AttemptState` of the running handler, or the `Execution` of the running function."""


class setting(Generic[T]):
    """Sets a context variable for the duration of a `with` block."""

    def __init__(self, variable: ContextVar[T], value: T) -> None:
        self._variable, self._value = variable, value

    def __enter__(self) -> None:
        self._token = self._variable.set(self._value)

    def __exit__(self, *_: object) -> None:
        self._variable.reset(self._token)


@dataclass
class Returned:
    """The value or exception of a user's function.

    Exceptions travel as data because futures mishandle `SystemExit` and `StopIteration`.
    """

    value: Any = None
    error: BaseException | None = None
    #: True if the value is the stored receipt of an earlier attempt.
    stored: bool = False
    #: The type that a later attempt decodes the value as, if it is a receipt.
    annotation: Any = Any

    def unwrap(self) -> Any:
        if self.error is not None:
            raise self.error
        return self.value


class Headroom(NamedTuple):
    """What an attempt can spend in total on each limited meter, in millionths."""

    reserved: dict[str, int]
    #: The most that it could reserve if no other attempt were running.
    unspent: dict[str, int]


Perform = Callable[[str, str], Awaitable[Returned]]
"""Calls an effect's `send` or `check` function with the idempotency key."""


class AttemptState(ABC):
    """One attempt. Its methods run on the mailbox's event loop."""

    #: Distinguishes it from an `Execution`.
    is_scheduler = False
    #: True for the attempt that runs a durable function's own code.
    is_function = False
    #: The handler's top-level package, for as long as `logging` output belongs to this attempt.
    log_package: str | None = None
    #: Whether that output is appended to the attempt's log.
    captures_logs = False

    def __init__(self, claim: Json, mailbox: Mailbox) -> None:
        self.claim, self.mailbox = claim, mailbox
        self.pid = os.getpid()
        self.cancelled = False
        #: Whether its job has sensitive values, which the worker's own log must not quote.
        self.is_sensitive = claim.get("sensitive") not in (None, False)
        #: False until the input is decoded and the handler's own code runs.
        self.was_called = False
        self.effect_key: str | None = (claim.get("effect") or {}).get("key")
        #: The calls that an `async` handler has to await, with their methods and names.
        self.must_await: list[tuple[str, str, Coroutine[Any, Any, Any]]] = []
        self.costs = Costs()
        #: Unfinished work that the handler has handed to executors.
        self.jobs: set[Future[Any]] = set()
        #: The task's directory, if the step has `workspace`.
        self.workspace: Path | None = None
        #: Fields of a successful outcome: `artifacts`, `checkpoint` and `then`.
        self.on_success: Json = {}
        #: Has the key `result` once the handler sets the task's result.
        self.task_result: Json = {}

    @abstractmethod
    def holds_claim(self) -> bool: ...

    @abstractmethod
    def log(self, line: bytes) -> None: ...

    @abstractmethod
    def progress(self, text: str) -> None: ...

    @abstractmethod
    def emit(self, chunk: bytes) -> None: ...

    @abstractmethod
    async def source(self, name: str, version: str) -> None: ...

    @abstractmethod
    async def reserve(self, more: dict[str, Fraction]) -> None: ...

    @abstractmethod
    async def headroom(self, more: dict[str, Fraction]) -> Headroom:
        """Reserves as much of `more` as is free."""

    @abstractmethod
    async def upload(self, name: str, content: bytes) -> Json: ...

    @abstractmethod
    async def download(self, artifact: Json) -> bytes: ...

    @abstractmethod
    async def effect(self, name: str, intent: Json, perform: Perform) -> Returned: ...
