"""The worker's real attempts, with fakes, crashes and a record of what the handlers do."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from .._functions.identity import token
from .._functions.running import RunningFunction, Sync
from .._running import RunningAttempt
from .._worker.outcomes import means_not_sent
from .._worker.state import Perform, Returned
from ..errors import StandfastError
from ..types import Json
from ._script import StepRun

if TYPE_CHECKING:
    from ._worker import KitWorker

HEAD_START_SECONDS = 0.02
"""How long a step runs alone before other code starts, so that quick steps end in a fixed order."""

SLOW_SECONDS = 0.1
"""Code that ends sooner takes no time, so that runs are repeatable. Slower code takes real time."""


class KitAttempt(RunningAttempt):
    """`KitWorker` sets the attributes, and decides when its code runs."""

    worker: KitWorker
    #: The time that its fake takes.
    delay_ms = 0
    is_fake = False
    #: Whether its code may be running, rather than waiting for its turn or for the clock.
    is_active = False
    #: The namespace's clock and the loop's `waited` at its last progress.
    since: tuple[int, float] = 0, 0.0
    _is_delayed = False
    #: True if the effect that its step declares was not sent, or was replaced by its own.
    _is_unsent = False

    @property
    def key(self) -> tuple[str, str]:
        return self.claim["task"], self.claim["step"]

    @property
    def head_start(self) -> float:
        return HEAD_START_SECONDS

    def begin(self) -> None:
        self.log_package, self._uploads = None, dict[str, bytes]()
        self.worker.record.exceptions.pop(self.key, None)
        self.worker.activate(self)
        self.prepare()

    def abort(self) -> None:
        """Stops its code, and reports nothing."""
        self.cancelled = self._machine.is_over = True
        if self._invocation:
            self._invocation.cancel()
        self._end()

    @property
    def is_running_code(self) -> bool:
        return self._invocation is not None

    def _start(self) -> None:
        if not self.delay_ms:
            return super()._start()
        self.was_called, self._is_delayed, self.is_active = True, True, False
        self.worker.after(self.delay_ms, lambda: self.worker.turns.append(self._resume))

    def _resume(self) -> None:
        if self._is_delayed:
            self._is_delayed = False
            self.worker.activate(self)
            super()._start()

    def _cancel_when_idle(self) -> None:
        if self.cancelled and self._is_delayed:
            self._is_delayed = False
            self._complete(Returned(error=asyncio.CancelledError()))
        super()._cancel_when_idle()

    def _log_failure(self, error: BaseException) -> None:
        """The run raises an exception that matters."""

    def _returned(self, completion: Json, error: BaseException | None) -> None:
        if self.is_fake and isinstance(error, AssertionError):
            self.worker.namespace.failure = error  # The task could catch it as a failed step.
        if error and not self.cancelled:
            self.worker.record.exceptions[self.key] = error
        if error and self.claim.get("is_faked_task"):
            completion["outcome"]["class"] = "permanent"  # The fake stands for the whole task.
        self._is_unsent |= means_not_sent(error)
        super()._returned(completion, error)

    def _end(self) -> None:
        run, reported = self.worker.record.run, self.costs.reported()
        self.worker.record.reported_micros.update({k: round(v * 1e6) for k, v in reported.items()})
        if self.claim.get("effect") and self.was_called and not self._is_unsent:
            run.effects.append(self.worker.record.step_run(self.claim))
        if self.response.get("state") == "succeeded":
            run.artifacts |= self._uploads
            if name := self.on_success.get("checkpoint"):
                self.worker.record.checkpoint(name, None)
        super()._end()

    def log(self, line: bytes) -> None:
        self.worker.record.run.logs.append(line.decode().removesuffix("\n"))

    def emit(self, chunk: bytes) -> None:
        self.worker.record.run.chunks.append(json.loads(chunk))

    async def source(self, name: str, version: str) -> None:
        await super().source(name, version)
        self.worker.record.run.sources[name] = version

    async def upload(self, name: str, content: bytes) -> Json:
        stored = await super().upload(name, content)
        self._uploads[f"{self.claim['step']}/{name}"] = content
        return stored

    async def effect(self, name: str, intent: Json, perform: Perform) -> Returned:
        async def observe(function: str, key: str) -> Returned:
            if function == "send":
                self.worker.record.run.effects.append(StepRun(name, intent["request"]))
            return await perform(function, key)

        self._is_unsent = True
        return await super().effect(name, intent, observe)


class KitFunction(KitAttempt, RunningFunction):
    skips_time = True
    _crashes = _made_calls = False

    @property
    def head_start(self) -> float:
        return HEAD_START_SECONDS if self._calls else SLOW_SECONDS

    def beginning(self) -> tuple[int, str]:
        return self.worker.namespace.now_ms, token(*self.key)

    def _send(self, sync: Sync) -> None:
        calls = self.worker.record.new_calls(self.key, sync.request)
        self.worker.offer(calls)
        self._made_calls = bool(calls)
        if start := sync.request.get("start"):
            # It is unaware of its slow fakes, and the server would return their claims again.
            running = {it.key for it in self.worker.attempts}
            start[:] = (id for id in start if (self.claim["task"], id) not in running)
        if calls and self.worker.crashes(f"before {calls[0]['step']['id']}"):
            self._crashes = True
            sync.request.pop("start", None)
        super()._send(sync)

    def _received(self, sync: Sync, response: Json | StandfastError) -> None:
        if isinstance(response, dict) and response["status"] == "ended":
            cause = self.driver.code.unexpected_error() if self.driver else None
            self.worker.record.ended(self.key, sync.request, cause)
        try:
            super()._received(sync, response)
        except Exception as error:  # The script lacks a fake, or has an invalid answer.
            self.worker.namespace.failure = error

    def _respond(self, sync: Sync, response: Json | StandfastError) -> None:
        """Lets the claimed calls run first, so that the code resumes in a fixed order."""
        respond: Callable[[Any, Any], None] = super()._respond
        if not isinstance(response, dict) or response["status"] != "running":
            return respond(sync, response)
        claims = response.get("claims", ())
        may_wait = self._made_calls and len(response.get("open", ())) > len(claims)
        if may_wait and self.worker.answer_holds():
            # As on a server, a signal that was sent earlier arrives with its wait.
            poll = {k: v for k, v in sync.request.items() if k not in ("calls", "start")}
            response = self.worker.namespace.post(self._path("sync"), **self._holder, **poll)
        # Unaware of its slow fakes, the function suspends, and time can be skipped.
        response["claims"] = [it for it in claims if not it.get("is_delayed")]
        if settled := self.worker.record.new_entries(self.key, response.get("entries", ())):
            self._crashes |= self.worker.crashes(f"after {settled[0]}")

        def resume() -> None:
            if self._machine.is_over:
                return respond(sync, {"status": "ended"})
            if self._crashes:
                # Unlike an expired claim, this uses no retry and takes no time.
                self.worker.namespace.post(self._path("hand-back"), **self._holder)
                return self._received(sync, {"status": "ended"})
            is_poll = not (self._made_calls or response.get("entries"))
            self.worker.activate(self, has_progressed=not is_poll)
            respond(sync, response)

        self.is_active = False
        self.worker.turns.append(resume)
