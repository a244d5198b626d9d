"""Runs one attempt of a handler in a unit test."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import os
import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from fractions import Fraction
from pathlib import Path
from typing import Any

from typing_extensions import TypedDict, Unpack

from .._client.plans import NO_INPUT, check_options
from .._codec import decode, encode
from .._delegation import OMITTED, Delegation, Id, acting
from .._handlers import Handler
from .._transport.loops import Mailbox, background_loop, settle
from .._worker.invocation import Executor, Invocation
from .._worker.state import AttemptState, Headroom, Perform, Returned
from ..errors import AttemptEnded, UsageError
from ..types import Json
from ._budget import LeasedClaim, check_repeat

UNWIND_SECONDS = 1.0
"""How long a cancelled handler may take to end before it is abandoned."""


class RunOptions(TypedDict, total=False):
    """The situation in which the handler runs."""

    #: If false, the handler's exception is returned as `error` instead of raised.
    check: bool
    #: The attempt number.
    number: int
    last_progress: str
    #: The value of `attempt.cancelled`.
    cancelled: bool
    #: Receipts of effects that have already happened, by name. They are not sent again.
    receipts: Mapping[str, Any]
    #: The requests of those effects, such as an earlier run's `effects`. They must not change.
    requests: Mapping[str, Any]
    #: Artifacts of earlier steps, by step and name.
    input_artifacts: Mapping[tuple[str, str], bytes]
    #: The budget that `attempt.reserve` checks, such as `{"usd": 1}`.
    limits: Mapping[str, float]
    #: The data sources that `attempt.source` allows, as in `lease.data`. The default is all.
    data: Sequence[str]
    #: The directory for `attempt.workspace`. The default is a temporary one.
    workspace: str | os.PathLike[str]
    #: The task's tenant and end user. The defaults are those of `acting_for`.
    tenant: Id
    user: Id


@dataclass
class HandlerRun:
    """What a handler did. Values are in the JSON form that the server would store."""

    #: The return value after a round trip through JSON, decoded by the return annotation.
    output: Any = None
    error: BaseException | None = None
    #: The value passed to `set_result`.
    result: Any = None
    #: The steps passed to `add_step`.
    steps: list[Json] = field(default_factory=list)
    checkpoint: str | None = None
    logs: list[str] = field(default_factory=list)
    progress: list[str] = field(default_factory=list)
    #: The values passed to `emit`.
    chunks: list[Any] = field(default_factory=list)
    #: The versions passed to `source`, by name.
    sources: dict[str, str] = field(default_factory=dict)
    cost: dict[str, float] = field(default_factory=dict)
    artifacts: dict[str, bytes] = field(default_factory=dict)
    #: The requests of the effects that this run sent, by name.
    effects: Json = field(default_factory=dict)
    #: All receipts by name. Pass them to another run to simulate a retry.
    receipts: Json = field(default_factory=dict)


def run_handler(
    handler: Callable[..., Any], input: Any = NO_INPUT, **options: Unpack[RunOptions]
) -> HandlerRun:
    """Runs one attempt of a synchronous or `async` handler, the way a worker would.

    `limits`, `data` and repeated effects need the `standfast` command, like `run_task`.

    ```python
    first = run_handler(pay, {"cents": 500})
    retry = run_handler(pay, {"cents": 500}, receipts=first.receipts, requests=first.effects)
    assert retry.effects == {} and retry.output == first.output
    ```
    """
    if asyncio._get_running_loop():
        raise RuntimeError("an event loop is already running; use `await run_handler_async(…)`")
    return asyncio.run(run_handler_async(handler, input, **options))


async def run_handler_async(
    handler: Callable[..., Any], input: Any = NO_INPUT, **options: Unpack[RunOptions]
) -> HandlerRun:
    """Like `run_handler`, on the current event loop."""
    check_options(options, RunOptions)
    target, state = Handler.of(handler), ScriptedAttempt(input, options)
    state.claim |= claim_fields(scripted_delegation(options))
    async with contextlib.AsyncExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="standfast-"))
        state.workspace = Path(options.get("workspace", folder)).absolute()
        if terms := {name: it for name, it in options.items() if name in ("limits", "data")}:
            state.lease = LeasedClaim(encode(terms, "options"))
            stack.push_async_callback(state.lease.namespace.close)
        returned = await invoke(target, state)
    run = state.run
    run.error, run.cost = returned.error, state.costs.total()
    if run.error is None:
        run.output = decode(returned.value, target.output_type, "output")
        run.result = state.task_result.get("result")
        run.steps = state.on_success.get("then", [])
        run.checkpoint = state.on_success.get("checkpoint")
    elif options.get("check", True):
        raise run.error
    return run


async def invoke(target: Handler, state: AttemptState) -> Returned:
    loop = asyncio.get_running_loop()
    executor = Executor(loop)
    finished: asyncio.Future[Returned] = loop.create_future()

    def done(returned: Returned) -> None:
        # Passes through the attempt's mailbox, to arrive after the last log line.
        state.mailbox.post(executor.mailbox.post, settle, finished, returned)

    invocation = Invocation(executor, target, state, done)
    invocation.start()
    try:
        return await asyncio.shield(finished)
    except asyncio.CancelledError:
        state.cancelled = True
        invocation.cancel()
        await asyncio.wait([finished], timeout=UNWIND_SECONDS)
        raise
    finally:
        executor.close()


class LocalAttempt(AttemptState):
    """Records what a worker would send to the server, and responds as the options say."""

    lease: LeasedClaim | None = None

    def __init__(self, value: Any, options: RunOptions) -> None:
        self._artifacts = options.get("input_artifacts", {})
        claim = {
            "task": "test",
            "step": "main",
            "round": 1,
            "attempt": options.get("number", 1),
            "input": encode(value, "input"),
            "limited": sorted(options.get("limits", {})),
            "last_details": options.get("last_progress"),
            "inputs": [_describe(*key, content) for key, content in self._artifacts.items()],
        }
        super().__init__(claim, Mailbox(background_loop()))
        self.cancelled = options.get("cancelled", False)
        self.run = HandlerRun(receipts=encode(options.get("receipts", {}), "receipts"))

    def holds_claim(self) -> bool:
        return True

    def log(self, line: bytes) -> None:
        self.run.logs.append(line.decode().removesuffix("\n"))

    def progress(self, text: str) -> None:
        self.run.progress.append(text)

    def emit(self, chunk: bytes) -> None:
        self.run.chunks.append(json.loads(chunk))

    async def source(self, name: str, version: str) -> None:
        if self.lease:
            self.lease.ask("sources", name=name, version=version)
        self.run.sources[name] = version

    async def reserve(self, more: dict[str, Fraction]) -> None:
        if self.cancelled:
            raise AttemptEnded("the attempt was cancelled")
        if self.lease:
            self.lease.ask("reserve", cost=self.costs.total(more))

    async def headroom(self, more: dict[str, Fraction]) -> Headroom:
        if not self.lease:
            return Headroom({}, {})
        room = self.lease.ask("headroom", cost=self.costs.total(more))
        return Headroom(room["reserved_micros"], room["unspent_micros"])

    async def upload(self, name: str, content: bytes) -> Json:
        self.run.artifacts[name] = content
        return _describe("main", name, content)

    async def download(self, artifact: Json) -> bytes:
        return self._artifacts[artifact["step"], artifact["name"]]

    async def effect(self, name: str, intent: Json, perform: Perform) -> Returned:
        if name in self.run.receipts:
            raise UsageError(f"effect {name} was already sent, and only a task can repeat its name")
        self.run.effects[name] = intent["request"]
        returned = await perform("send", f"test/main/{name}/1")
        if returned.error is None:
            self.run.receipts[name] = encode(returned.value, "receipt")
        return returned


class ScriptedAttempt(LocalAttempt):
    """Follows the attempts that `receipts` and `requests` describe."""

    def __init__(self, value: Any, options: RunOptions) -> None:
        super().__init__(value, options)
        self._requests: Json = encode(options.get("requests", {}), "requests")

    async def effect(self, name: str, intent: Json, perform: Perform) -> Returned:
        if name in self._requests:
            await check_repeat(name, intent, self._requests[name])
        if name in self.run.receipts:
            return Returned(self.run.receipts[name], stored=True)
        returned = await super().effect(name, intent, perform)
        if returned.error is None:
            self._requests[name] = intent["request"]
        return returned


def scripted_delegation(options: Mapping[str, Any]) -> Delegation:
    given = Delegation.of(options.get("tenant", OMITTED), options.get("user", OMITTED), None)
    return given.within(acting.get())


def claim_fields(of: Delegation) -> Json:
    return {name: it for name, it in (("tenant", of.tenant), ("user", of.user)) if it}


def _describe(step: str, name: str, content: bytes) -> Json:
    digest = hashlib.sha256(content).hexdigest()
    return {"step": step, "name": name, "bytes": len(content), "sha256": digest, "url": ""}
