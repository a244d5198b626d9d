"""The optional second argument of a handler."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextvars
import hashlib
import inspect
import os
import re
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextvars import Context
from pathlib import Path
from queue import SimpleQueue
from typing import Any, TypeVar, cast

from ._client.plans import expand_step, step_target
from ._codec import clip, decode, dumps, encode
from ._handlers import return_type
from ._transport.loops import settle
from ._worker.chunks import CHUNK_BYTES_MAX
from ._worker.costs import Amount, amounts
from ._worker.state import AttemptState, Returned
from .errors import AttemptEnded, Permanent, StandfastError, UsageError
from .types import Json

ARTIFACT_BYTES_MAX = 64 << 20
"""The server's limit. It closes the connection on a larger upload, which looks like an outage."""

PROGRESS_BYTES_MAX = 4 << 10
DESCRIPTION_BYTES_MAX = 256
"""The server's limits on progress text, and on an effect's `target` and `says`."""

T = TypeVar("T")


class _BaseAttempt:
    """The properties and methods that never wait."""

    def __init__(self, state: AttemptState, execution: Any = None) -> None:
        self._first_state, self._execution = state, execution
        claim = state.claim
        self.task: str = claim["task"]
        self.step: str = claim["step"]
        #: The attempt number, starting at 1.
        self.number: int = claim["attempt"]
        self.round: int = claim["round"]
        #: After a `redo`, the failure that caused this round.
        self.failure: Any = claim.get("failure")
        #: The last `progress` text of the previous attempt.
        self.last_progress: str | None = claim.get("last_details")
        #: Artifacts of the steps that this one needs: `step`, `name`, `bytes`, `sha256`, `url`.
        self.inputs: list[Json] = claim.get("inputs", [])
        #: The W3C trace context to continue.
        self.traceparent: str | None = claim.get("traceparent")
        #: A key for requests to other systems, shared by this step's attempts in this round.
        #: The key of an `effect` also stays the same across rounds.
        self.idempotency_key = f"{self.task}/{self.step}/{self.round}"
        #: The key of the effect that the step declares, if any. It stays the same across rounds.
        self.effect_key = state.effect_key
        #: The meters that the task's lease limits, such as `usd`.
        self.limited: tuple[str, ...] = tuple(claim.get("limited", ()))

    @property
    def _state(self) -> AttemptState:
        """A task's code can keep this object while it waits, and resume in a later attempt."""
        return self._execution.attempt if self._execution else self._first_state

    @property
    def workspace(self) -> Path:
        """The directory that the task's steps share. Changes are saved if this attempt succeeds."""
        if self._state.workspace is None:
            raise UsageError(
                "there is no workspace here; set `workspace=True` on the step, and run it in a "
                "task or with `standfast.testing`"
            )
        return self._state.workspace

    @property
    def cancelled(self) -> bool:
        """Whether the handler should stop, after a cancellation, timeout or shutdown."""
        return self._state.cancelled

    @property
    def holds_claim(self) -> bool:
        """Whether it is certain that no other attempt of this step can start right now.

        Check this just before a side effect that does not use `effect`.
        """
        return self._state.holds_claim()

    def log(self, text: object) -> None:
        """Appends a line to the attempt's log. A task's replay does not append it again."""
        if not (self._execution and self._execution.is_replaying):
            self._state.mailbox.post(self._state.log, f"{text}\n".encode(errors="replace"))

    def progress(self, text: object) -> None:
        """Reports progress and resets `timeout.heartbeat`. A retry sees it as `last_progress`."""
        self._state.mailbox.post(self._state.progress, clip(str(text), PROGRESS_BYTES_MAX))

    def emit(self, data: Any) -> None:
        """Appends a chunk to the task's stream, which clients read with `handle.stream()`.

        A chunk is any JSON value of up to 255 KiB. It is sent in the background, and is not part
        of the task's history.

        Only a step can emit, because a task's own code is replayed.
        """
        self._require_step("emit")
        chunk = dumps(encode(data, "chunk"))
        if len(chunk) > CHUNK_BYTES_MAX:
            raise Permanent(
                f"a chunk can have at most 255 KiB of JSON, not {len(chunk)} bytes; "
                "split it, or store it as an artifact"
            )
        self._state.mailbox.post(self._state.emit, chunk)

    def cost(
        self, *, usd: Amount | None = None, usd_micros: int | None = None, **usage: Amount
    ) -> None:
        """Records spending: dollars, millionths of a dollar, or other meters such as `tokens`.

        Costs count even if the attempt fails. An attempt that exceeds a limit is cancelled. A meter
        that is never reported costs the step's estimate, so report 0 if nothing was spent.
        """
        self._state.costs.add(amounts(usd, usd_micros, usage))

    def checkpoint(self, name: str) -> None:
        """Names the checkpoint that the task reaches if this attempt succeeds."""
        self._state.on_success["checkpoint"] = _name("checkpoint", name)

    def add_step(self, step: Mapping[str, Any]) -> None:
        """Adds a step to the task if this attempt succeeds.

        The step has the same form as in a plan, and `uses` may be a handler function. Put data in
        `args`, which is literal. Templates in `with` are evaluated. `approval`, `effect`, `retry`
        and `timeout` also take the short forms of `Client.start`.
        """
        if not isinstance(step, Mapping):
            raise Permanent('add_step takes a mapping such as {"id": …, "uses": …, "args": …}')
        if callable(step.get("uses")):
            target = step_target(step["uses"])
            step = {**target, **step, "uses": target["uses"]}
        self._state.on_success.setdefault("then", []).append(encode(expand_step(step), "step"))

    def set_result(self, value: Any) -> None:
        """Sets the task's result if this attempt succeeds. A plan's `output` takes precedence."""
        self._state.task_result["result"] = encode(value, "result")

    def _require_step(self, method: str) -> None:
        if self._state.is_function:
            raise UsageError(
                f"`{method}` cannot be used in a task's own code, which is replayed; "
                "call it in a step"
            )

    async def _source(self, name: str, version: str) -> None:
        for field, value in (("name", name), ("version", version)):
            if not isinstance(value, str) or not value:
                raise Permanent(
                    f"a data source's `{field}` must be a non-empty string, not {value!r:.80}"
                )
        self._require_step("source")
        await self._state.source(name, version)

    def _submit(self, work: Coroutine[Any, Any, T]) -> concurrent.futures.Future[T]:
        loop = self._state.mailbox.loop
        if os.getpid() != self._state.pid:
            work.close()
            raise Permanent("an attempt cannot be used in a child process")
        if loop.is_closed():
            work.close()
            raise AttemptEnded("the worker has stopped")
        # In the caller's context, the request could get the clock of its task.
        return Context().run(asyncio.run_coroutine_threadsafe, work, loop)

    async def _download(self, step: str, name: str) -> bytes:
        for artifact in self.inputs:
            if (artifact["step"], artifact["name"]) == (step, name):
                content = await self._state.download(artifact)
                if hashlib.sha256(content).hexdigest() != artifact["sha256"]:
                    raise StandfastError(f"artifact {step}/{name} does not match its digest")
                return content
        raise Permanent(f"there is no artifact {step}/{name} among the steps that this one needs")

    def _intent(self, kind: str, request: Any, check: object, **texts: str | None) -> Json:
        if kind not in ("idempotent", "checkable", "irreversible"):
            raise Permanent(f"`kind` must be idempotent, checkable or irreversible, not {kind!r}")
        if kind == "checkable" and check is None:
            raise Permanent("a checkable effect needs a `check` function")
        if self.cancelled:
            raise AttemptEnded("the attempt was cancelled")
        given = {k: clip(str(v), DESCRIPTION_BYTES_MAX) for k, v in texts.items() if v is not None}
        return {"class": kind, "request": encode(request, "request"), **given}


class Attempt(_BaseAttempt):
    """The current attempt of a synchronous step or handler. See `current_attempt`."""

    def reserve(self, *, usd: Amount = 0, usd_micros: int = 0, **usage: Amount) -> None:
        """Reserves budget before a call, or raises `LimitReached`.

        Record the actual amount with `cost` afterwards. For parallel calls, reserve their total.
        """
        self._submit(self._state.reserve(amounts(usd, usd_micros, usage))).result()

    def source(self, name: str, version: str) -> None:
        """Records that this step reads a version of a data source.

        Raises `LimitReached` if `lease.data` does not allow the source. Once a newer version is
        announced, the task is blocked before its next side effect.
        """
        self._submit(self._source(name, version)).result()

    def artifact(self, name: str, data: bytes | str | os.PathLike[str]) -> Json:
        """Stores bytes, a string or the file at a `Path`, replacing any artifact of that name."""
        return self._submit(self._state.upload(name, _content(data))).result()

    def input_artifact(self, step: str, name: str) -> bytes:
        """Downloads an artifact of a step that this one needs, and verifies its digest."""
        return self._submit(self._download(step, name)).result()

    def save_input_artifact(self, step: str, name: str, path: str | os.PathLike[str]) -> None:
        """Writes an `input_artifact` to a file."""
        Path(path).write_bytes(self.input_artifact(step, name))

    def effect(
        self,
        name: str,
        kind: str,
        request: Any,
        send: Callable[[str], T],
        *,
        check: Callable[[str], T | None] | None = None,
        target: str | None = None,
        says: str | None = None,
        receipt_type: type[T] | None = None,
    ) -> T:
        """Performs a side effect once across attempts, and returns its receipt.

        `send(key)` must send exactly `request`. `kind` is `idempotent`, `irreversible`, or
        `checkable`, which needs `check(key)`. `target` and `says` describe the effect to operators.
        Later attempts get the stored receipt, decoded as `receipt_type` or the return annotation
        of `send`. It is `None` if an operator confirmed the effect without a receipt.

        `check` returns the receipt if the effect happened, and otherwise `None`. Raise `NotSent` in
        `send` if it certainly did not happen. If a receipt cannot be stored, the effect is still
        recorded, with `null` for the invalid parts, and the step fails permanently.
        """
        intent = self._intent(kind, request, check, target=target, says=says)
        functions: Json = {"send": send, "check": check}
        annotation = receipt_type or return_type(send)
        mailbox = self._state.mailbox
        calls: SimpleQueue[tuple[str, str, asyncio.Future[Returned]] | None] = SimpleQueue()

        def perform(function: str, key: str) -> asyncio.Future[Returned]:
            reply = mailbox.loop.create_future()
            calls.put((function, key, reply))
            return reply

        future = self._submit(self._state.effect(_name("effect", name), intent, perform))
        future.add_done_callback(lambda _: calls.put(None))
        # The functions run on the handler's thread, where its thread-local state is.
        for function, key, reply in iter(calls.get, None):
            try:
                value = functions[function](key)
                value = asyncio.run(value) if inspect.iscoroutine(value) else value
                returned = Returned(value, annotation=annotation)
            except BaseException as error:
                returned = Returned(error=error)
            mailbox.post(settle, reply, returned)
        return cast(T, _receipt(future.result(), annotation))


class AsyncAttempt(_BaseAttempt):
    """The asyncio version of `Attempt`.

    Await `reserve`, `source`, `effect` and the artifact methods. A step that returns without
    awaiting `source` or `effect` fails permanently. A cancelled one gets `asyncio.CancelledError`.
    """

    async def _wait(self, work: Coroutine[Any, Any, T]) -> T:
        return await asyncio.wrap_future(self._submit(work))

    async def reserve(self, *, usd: Amount = 0, usd_micros: int = 0, **usage: Amount) -> None:
        """Reserves budget before a call. See `Attempt.reserve`."""
        await self._wait(self._state.reserve(amounts(usd, usd_micros, usage)))

    def source(self, name: str, version: str) -> Coroutine[Any, Any, None]:
        """Records that this step reads a version of a data source. See `Attempt.source`.

        The step fails permanently if the handler returns without awaiting it.
        """

        async def source() -> None:
            await self._wait(self._source(name, version))

        call = source()
        self._state.must_await.append(("source", name, call))
        return call

    async def artifact(self, name: str, data: bytes | str | os.PathLike[str]) -> Json:
        """Stores bytes, a string or the file at a `Path`, replacing any artifact of that name."""
        content = await asyncio.to_thread(_content, data)
        return await self._wait(self._state.upload(name, content))

    async def input_artifact(self, step: str, name: str) -> bytes:
        """Downloads an artifact of a step that this one needs, and verifies its digest."""
        return await self._wait(self._download(step, name))

    async def save_input_artifact(self, step: str, name: str, path: str | os.PathLike[str]) -> None:
        """Writes an `input_artifact` to a file."""
        content = await self.input_artifact(step, name)
        await asyncio.to_thread(Path(path).write_bytes, content)

    def effect(
        self,
        name: str,
        kind: str,
        request: Any,
        send: Callable[[str], Awaitable[T]],
        *,
        check: Callable[[str], Awaitable[T | None]] | None = None,
        target: str | None = None,
        says: str | None = None,
        receipt_type: type[T] | None = None,
    ) -> Coroutine[Any, Any, T]:
        """Performs a side effect once across attempts. See `Attempt.effect`.

        The step fails permanently if the handler returns without awaiting it.
        """

        async def effect() -> T:
            intent = self._intent(kind, request, check, target=target, says=says)
            annotation = receipt_type or return_type(send)
            returned = await self._perform(name, intent, {"send": send, "check": check}, annotation)
            return cast(T, _receipt(returned, annotation))

        call = effect()
        self._state.must_await.append(("effect", name, call))
        return call

    async def _perform(self, name: str, intent: Json, functions: Json, annotation: Any) -> Returned:
        loop, context = asyncio.get_running_loop(), contextvars.copy_context()

        async def call(function: str, key: str) -> Returned:
            try:
                value = functions[function](key)
                value = await value if inspect.isawaitable(value) else value
                return Returned(value, annotation=annotation)
            except BaseException as error:
                return Returned(error=error)

        def perform(function: str, key: str) -> asyncio.Future[Returned]:
            calling = context.run(asyncio.run_coroutine_threadsafe, call(function, key), loop)
            return asyncio.wrap_future(calling)

        return await self._wait(self._state.effect(_name("effect", name), intent, perform))


def _name(kind: str, name: object) -> str:
    text = str(name)
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}", text):
        raise Permanent(
            f"invalid {kind} name {text[:80]!r}: "
            "expected a letter or digit, then up to 63 letters, digits, `.`, `_` or `-`"
        )
    return text


def _receipt(returned: Returned, annotation: Any) -> Any:
    if returned.error is not None:
        raise returned.error
    # An operator may confirm an effect without a receipt.
    if returned.stored and returned.value is not None:
        return decode(returned.value, annotation, "receipt")
    return returned.value


def _content(data: bytes | str | os.PathLike[str]) -> bytes:
    if isinstance(data, str):
        content = data.encode()
    elif isinstance(data, os.PathLike):
        with open(data, "rb") as file:
            content = file.read(ARTIFACT_BYTES_MAX + 1)
    else:
        content = bytes(memoryview(data))
    if len(content) > ARTIFACT_BYTES_MAX:
        raise Permanent("an artifact can have at most 64 MiB")
    return content
