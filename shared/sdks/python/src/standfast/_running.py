"""Drives one attempt: feeds events to its state machine and carries out the actions.

This runs on the worker's own event loop, whatever the handler does meanwhile. An ordinary attempt
uses only callbacks; tasks are created for HTTP requests.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import random
from collections.abc import Awaitable, Callable
from fractions import Fraction
from typing import Any

from ._codec import dumps
from ._handlers import Handler
from ._machine import AttemptMachine, Settings
from ._transport.loops import TaskSet, settle
from ._transport.retries import backoff, is_transient
from ._transport.session import RESPONSE_SECONDS, Call, path
from ._transport.socket import Reply, Socket
from ._worker.chunks import ChunkWriter
from ._worker.declared_effect import HANDLER_EFFECT, DeclaredEffect, needs_intent
from ._worker.effects import LIMITS, EffectExchange
from ._worker.failure_log import log_failure
from ._worker.invocation import Invocation
from ._worker.link import Link
from ._worker.logs import LogWriter
from ._worker.outcomes import completion_of, failed, is_fenced, means_not_sent, report_answer
from ._worker.state import AttemptState, Headroom, Perform, Returned
from ._workspace import Workspace
from .errors import ApiError, AttemptEnded, LimitReached, Permanent, StandfastError
from .types import Json

HEARTBEAT_SECONDS = 10.0
"""The timeout of a heartbeat. By then, the next one is due."""

LISTEN_AFTER_SECONDS = 0.25
"""Without a WebSocket, attempts that run longer than this poll for their cancellation."""

CONTROL_SECONDS = 25
"""The duration of one such poll."""

SOCKET_BYTES_MAX = 4 << 20
"""A larger request goes over HTTP, so it does not delay other attempts' heartbeats."""

STILL_RUNNING = "StillRunning: the handler has not returned"
"""With this `cause`, the server refuses `not_happened` until the worker reports again."""

_SETTINGS = [Settings(retry_jitter_permille=jitter) for jitter in range(0, 250, 10)]
_random = random.Random()  # Leaves the sequence of a handler that seeds `random` alone.

log = logging.getLogger("standfast")


class RunningAttempt(AttemptState):
    """A claimed attempt. It occupies a slot until its handler has really returned."""

    _SILENCE = "the handler reported no progress within `timeout.heartbeat`"

    def __init__(
        self,
        link: Link,
        handler: Handler,
        claim: Json,
        on_end: Callable[[], None],
        *,
        has_slot: bool = True,
    ) -> None:
        super().__init__(claim, link.mailbox)
        self._link, self._handler, self._on_end = link, handler, on_end
        self.captures_logs = link.captures_logs
        self.log_package = str(getattr(handler._declared, "__module__", "")).partition(".")[0]
        self._holder = {"worker": link.worker, "attempt": claim["attempt"], "epoch": claim["epoch"]}
        self._machine = AttemptMachine(claim, _random.choice(_SETTINGS), self._now_ms())
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = float("inf")
        self._tasks = TaskSet()
        self._effects: dict[str, EffectExchange] = {}
        self._declared: DeclaredEffect | None = None
        self._log: LogWriter | None = None
        self._chunks: ChunkWriter | None = None
        self._files: Workspace | None = None
        self._saving: asyncio.Task[None] | None = None
        #: Set while the handler runs, and until its workspace is saved.
        self._invocation: Invocation | None = None
        self._has_slot = has_slot
        #: The server's response to the completion.
        self.response: Json = {}
        self._is_listening = self._has_warned = False
        #: After a failure, requests use HTTP, in case the socket is the problem.
        self._prefers_http = False
        self._completion: Json = {}
        #: Why the server rejected the handler's outcome.
        self._rejection = ""
        self._progress: str | None = None
        self._has_effects = needs_intent(claim)
        #: True if the server was told that the handler is still running.
        self._is_left_running = False
        #: The handler's own outcome, even if it came too late to be the attempt's.
        self._own_completion: Json = {}

    def __str__(self) -> str:
        return f"{self._handler.name} ({self.claim['task']}/{self.claim['step']})"

    def _now_ms(self) -> float:
        return self.mailbox.loop.time() * 1000

    def handle(self, event: Json) -> None:
        """Passes an event to the machine and starts the resulting actions."""
        now = self._now_ms()
        for action in self._machine.handle(now, event):
            self._execute(action)
        # Waking early is harmless, so the timer is replaced only by an earlier one.
        wake_at = self._machine.next_wake()
        if wake_at is not None and wake_at < self._timer_at:
            if self._timer:
                self._timer.cancel()
            self._timer_at = wake_at
            self._timer = self.mailbox.loop.call_later((wake_at - now) / 1000, self._wake)

    def prepare(self) -> None:
        """Lets the handler start, after restoring its workspace if it has one."""
        if self.claim.get("workspace") is None:
            self.handle({"type": "handler_ready"})
        else:
            self._tasks.spawn(self._restore())

    async def _restore(self) -> None:
        try:
            self._files = await self._link.workspaces.open(self.claim, self._holder)
        except Exception as error:
            log.warning("could not restore the workspace of %s: %s", str(self), error)
            self._handler_ended(completion_of(error))
        else:
            self.workspace = self._files.path
            self.handle({"type": "handler_ready"})

    def _wake(self) -> None:
        self._timer, self._timer_at = None, float("inf")
        self.handle({"type": "time_passed"})

    def _execute(self, action: Json) -> None:
        match action["type"]:
            case "start_handler" if needs_intent(self.claim):
                self._start_as_effect()
            case "start_handler":
                self._start()
            case "complete":
                self._report("complete", self._completion_body(action.get("failure")))
            case "end":
                self._end()
            case "hand_back":
                self._report("hand_back", {"reason": "the worker is shutting down"})
            case "send_heartbeat":
                body: Json = {"details": self._progress} if action["progress"] == "details" else {}
                if cost := self.costs.total():
                    body["cost"] = cost
                self._request("heartbeat", body, HEARTBEAT_SECONDS, self._renewed)
            case "cancel_handler":
                self.cancelled = True
                self._cancel_when_idle()
            case "abandon_handler":
                self._abandon()
            case "end_effect":
                self._effects.pop(action["effect"]).end(action["end"])
                self._cancel_when_idle()
            case _:
                self._tasks.spawn(self._advance(self._effects[action["effect"]], action))

    def _start(self) -> None:
        self._invocation = Invocation(self._link.executor, self._handler, self, self._done)
        self._invocation.start()

    def _start_as_effect(self) -> None:
        self._declared = DeclaredEffect(self, self._post, self._start, self._handler_ended)
        self._effects[HANDLER_EFFECT] = self._declared.exchange
        # Unlike a request in flight, a cancelled handler gets no extra time.
        terms = {**LIMITS, "intent": True, "request_timeout_ms": 0}
        self.handle({"type": "effect_requested", "effect": HANDLER_EFFECT, **terms})

    def _done(self, returned: Returned) -> None:
        if isinstance(returned.error, asyncio.CancelledError) and not self.cancelled:
            # A loop that closes cancels all its tasks, and `serve` may be the last to notice.
            self._link.executor.mailbox.post(self._cancelled_by_host, returned)
        else:
            self._complete(returned)

    def _cancelled_by_host(self, returned: Returned) -> None:
        if self._link.is_stopped():
            self.cancelled = True
            self.mailbox.post(self.handle, {"type": "force_shutdown"})
        self._complete(returned)

    def _complete(self, returned: Returned) -> None:
        """Runs on the handler's thread, because formatting an exception calls user code."""
        if returned.error is None:
            outcome = {"status": "succeeded", "output": returned.value, **self.on_success}
            self.mailbox.post(self._returned, {"outcome": outcome, **self.task_result}, None)
            return
        completion = completion_of(returned.error)
        if not self.cancelled and completion["outcome"]["class"] != "rate_limited":
            with contextlib.suppress(Exception):
                self._log_failure(returned.error)
        self.mailbox.post(self._returned, completion, returned.error)

    def _log_failure(self, error: BaseException) -> None:
        if isinstance(error, LimitReached):
            log.warning("%s reached a limit: %s", str(self), error)
        else:
            log_failure(self, error, "%s failed", str(self))

    def _returned(self, completion: Json, error: BaseException | None) -> None:
        jobs = [it for it in self.jobs.copy() if not it.done()] if error else []
        if jobs and self._has_effects:
            # Cancelling `asyncio.to_thread` does not stop its thread, which may yet send.
            again = functools.partial(self.mailbox.post, self._returned, completion, error)
            jobs[0].add_done_callback(lambda _: again())
            return
        self._own_completion = completion
        is_abandoned = self._machine.is_over or self._completion
        if self._files and error is None and not is_abandoned:
            # Saving counts as part of the handler, so a cancellation grants it the same time.
            self._saving = self._tasks.spawn(self._files.save())
            self._saving.add_done_callback(functools.partial(self._saved, completion))
        elif self._declared:
            self._declared.finish(completion, error)
        else:
            is_unsent = not self.was_called or (means_not_sent(error) and not self._has_effects)
            if error and self.claim.get("effect") and is_unsent:
                completion["outcome"]["effect"] = {"not_landed": "not_sent"}
            self._handler_ended(completion)

    def _saved(self, completion: Json, saving: asyncio.Task[None]) -> None:
        error = AttemptEnded("the attempt has ended") if saving.cancelled() else saving.exception()
        if error:
            log.warning("could not save the workspace of %s: %s", str(self), error)
        unsaved = completion_of(error) if error else None
        if self._declared:
            self._declared.finish(completion, None, unsaved)
        else:
            self._handler_ended(unsaved or completion)

    def _handler_ended(self, completion: Json) -> None:
        self._invocation = None
        if not self.is_function:  # A task's code stays in memory, and can log when it is discarded.
            self.log_package = None
        if self._files:
            self._files.discard()
        self._completion = self._completion or completion
        if self._machine.is_over:
            self._release_slot()
            self._report_late_end()
        self.handle({"type": "handler_ended", "result": completion["outcome"]})

    def _cancel_when_idle(self) -> None:
        """Cancels the handler unless an effect is in flight, whose receipt would be lost."""
        if self.cancelled and self._invocation and self._effects.keys() <= {HANDLER_EFFECT}:
            self._invocation.cancel()

    def _abandon(self) -> None:
        if self._saving and not self._saving.done():
            self._completion = {
                "outcome": failed("cancelled", "the workspace was not saved in time")
            }
            self._saving.cancel()
            return
        log.warning(
            "%s is still running after it was cancelled, and keeps its slot until it returns; "
            "long-running handlers should check `attempt.cancelled`",
            str(self),
        )
        self._completion = {"outcome": failed("cancelled", "the handler did not stop in time")}
        if self._invocation:
            self._invocation.cancel()

    def _release_slot(self, *, credited: bool = False) -> bool:
        if not self._has_slot or self._invocation:
            return False
        self._has_slot = False
        return self._link.release_slot(credited=credited)

    def _end(self) -> None:
        if self._timer:
            self._timer.cancel()
            self._timer = None  # Its context may refer to this attempt.
        while self._effects:
            self._effects.popitem()[1].end("cancelled")
        self._tasks.cancel()
        if self._files and not self._invocation:
            self._files.discard()
        self._release_slot()
        self._report_late_end()
        self._on_end()

    def _report_late_end(self) -> None:
        if self._is_left_running and not self._invocation:
            self._is_left_running = False
            self._tasks.spawn(self._send_late_end())

    async def _send_late_end(self) -> None:
        """Reports that an abandoned handler has returned, with its receipt if it succeeded."""
        requests = [(self._path("complete"), {"outcome": failed("cancelled", "it returned late")})]
        if receipt := self._declared and self._declared.late_receipt(self._own_completion):
            requests.insert(0, (self._path("effects", HANDLER_EFFECT, "receipt"), receipt))
        for url, body in requests:
            try:
                await self._link.session.send(Call.post(url, {**self._holder, **body}))
            except StandfastError as error:
                if not is_fenced(error):
                    log.warning("could not report the late end of %s: %s", str(self), error)

    def _completion_body(self, failure: Json | None) -> Json:
        """Returns the handler's own outcome, or the failure that replaces it."""
        body = dict(self._completion)
        if failure:
            own = body.get("outcome", {}).get("message", "the handler was not started")
            messages = {
                "deadline": f"the attempt timed out: {own}",
                "silence": self._SILENCE,
                "cancelled": own,
                "outcome_refused": f"the server rejected the outcome: {self._rejection}",
            }
            body["outcome"] = failed(failure["class"], messages[failure["cause"]])
            body.pop("result", None)
        if self._rejection:
            body.pop("error", None)
        elif self._invocation and self._has_effects:
            body["error"], self._is_left_running = {"cause": STILL_RUNNING}, True
        cost = self.costs.reported()
        usd = cost.pop("usd") if cost.get("usd") else 0  # Only `cost` can tell 0 from no report.
        body["outcome"]["cost_usd_micros"] = round(usd * 1_000_000)
        return {**body, "cost": cost} if cost else body

    def _report(self, kind: str, body: Json) -> None:
        if self._log or self._chunks:
            self._tasks.spawn(self._flush_and_report(kind, body))
        else:
            self._request(kind, body, RESPONSE_SECONDS, self._reported)

    async def _flush_and_report(self, kind: str, body: Json) -> None:
        await asyncio.gather(*(writer.flush() for writer in (self._log, self._chunks) if writer))
        self._request(kind, body, RESPONSE_SECONDS, self._reported)

    def _reported(self, response: Json | StandfastError) -> None:
        if not isinstance(response, StandfastError):
            self.response = response or {}
            self.handle({"type": "report_answered", "answer": "accepted"})
            return
        answer = report_answer(response)
        if answer == "refused":
            self._rejection = str(response)
        if answer == "fenced" and self.cancelled:  # Its caller has interrupted it.
            log.debug("%s was cancelled", str(self))
        elif answer != "unreachable":
            is_masked = self.is_sensitive and answer == "refused"  # It may quote the output.
            log.warning("could not report %s: %s", str(self), answer if is_masked else response)
        elif not self._has_warned:
            self._has_warned = True
            log.warning("could not report %s, retrying: %s", str(self), response)
        self._failed(response, {"type": "report_answered", "answer": answer})

    def _renewed(self, response: Json | StandfastError) -> None:
        if isinstance(response, StandfastError):
            status = "refused" if is_fenced(response) else "unreachable"
            self._failed(response, {"type": "heartbeat_answered", "answer": {"status": status}})
        else:
            status = "end_requested" if response["stop"] else "renewed"
            answer = {"status": status, "expires_ms": response["expires_ms"]}
            self.handle({"type": "heartbeat_answered", "answer": answer})

    def _failed(self, error: StandfastError, event: Json) -> None:
        self._prefers_http = True
        delay = error.retry_after if isinstance(error, ApiError) else None
        self.mailbox.loop.call_later(delay or 0, self.handle, event)

    def _path(self, *segments: str) -> str:
        return path("claims", self.claim["task"], self.claim["step"], *segments)

    def _route(self, kind: str, effect: str | None = None) -> str:
        """Returns the HTTP path that a type of message stands for."""
        if kind == "intent" and effect is not None:
            return self._path("effects", effect)
        return self._path(*(() if effect is None else ("effects", effect)), kind.replace("_", "-"))

    def _envelope(self, kind: str, effect: str | None = None) -> Json:
        envelope = {"type": kind, "task": self.claim["task"], "step": self.claim["step"]}
        return envelope if effect is None else {**envelope, "name": effect}

    def _socket_for(self, content: bytes) -> Socket | None:
        return None if self._prefers_http or len(content) > SOCKET_BYTES_MAX else self._link.socket

    def _request(self, kind: str, body: Json, timeout: float, reply: Reply) -> None:
        """Sends a request once, over the socket if possible."""
        content = dumps({**self._holder, **body})
        if socket := self._socket_for(content):
            envelope = self._envelope(kind)
            if kind in ("complete", "hand_back") and self._release_slot(credited=True):
                envelope["release"] = True
            socket.request(envelope, content, timeout, reply)
        else:
            call = Call("POST", self._route(kind), content, timeout=timeout)
            self._tasks.spawn(self._request_over_http(call, reply))

    async def _request_over_http(self, call: Call, reply: Reply) -> None:
        try:
            response = await self._link.session.request(call)
        except StandfastError as error:
            response = error
        reply(response)

    def listen(self) -> None:
        """Polls for a cancellation for as long as no socket can deliver one."""
        if not self._is_listening and not self._machine.is_over:
            self._is_listening = True
            self._tasks.spawn(self._listen())

    async def _listen(self) -> None:
        await asyncio.sleep(LISTEN_AFTER_SECONDS)
        params = {**self._holder, "wait_ms": CONTROL_SECONDS * 1000}
        timeout = CONTROL_SECONDS + RESPONSE_SECONDS
        call = Call("GET", self._path("control"), params=params, timeout=timeout)
        delays = backoff()
        while self._link.socket is None:
            try:
                async with self._link.listeners:
                    if self._link.socket or (await self._link.session.request(call))["stop"]:
                        break
            except StandfastError as error:
                if report_answer(error) != "unreachable":
                    break
                await asyncio.sleep(next(delays))
            await asyncio.sleep(1)
        self._is_listening = False
        self.handle({"type": "cancel_notice"})  # Only a hint: the machine checks by heartbeat.

    async def _advance(self, exchange: EffectExchange, action: Json) -> None:
        self.handle({**await exchange.execute(action), "effect": action["effect"]})

    async def _post(self, kind: str, body: Json, effect: str | None = None) -> Any:
        """Like `_request`, for a caller that waits even if the attempt ends."""
        content = dumps({**self._holder, **body})
        try:
            if socket := self._socket_for(content):
                response = self.mailbox.loop.create_future()
                reply = functools.partial(settle, response)
                socket.request(self._envelope(kind, effect), content, RESPONSE_SECONDS, reply)
                return await response
            call = Call("POST", self._route(kind, effect), content)
            return await self._link.session.request(call)
        except StandfastError as error:
            self._prefers_http |= is_transient(error)
            if isinstance(error, ApiError) and error.retry_after:
                await asyncio.sleep(error.retry_after)
            raise

    def holds_claim(self) -> bool:
        return self._machine.holds_claim(self._now_ms())

    def log(self, line: bytes) -> None:
        if self._machine.is_over:
            return
        if self._log is None:
            self._log = LogWriter(self._link.session, self._path("log"), self._holder, self._tasks)
        self._log.append(line)

    def progress(self, text: str) -> None:
        self._progress = text
        self.handle({"type": "progress", "details": True})

    def emit(self, chunk: bytes) -> None:
        if self._machine.is_over:
            return
        if self._chunks is None:
            url = self._path("chunks")
            self._chunks = ChunkWriter(self._link.session, url, self._holder, self._tasks)
        self._chunks.append(chunk)

    async def source(self, name: str, version: str) -> None:
        call = Call.post(self._path("sources"), {**self._holder, "name": name, "version": version})
        try:
            await self._ask_lease(self._link.session.send(call))
        except ApiError as error:
            if error.status == 422:
                raise Permanent(f"invalid data source: {error}") from None
            raise

    async def reserve(self, more: dict[str, Fraction]) -> None:
        await self._ask_lease(self._reserve("reserve", more))

    async def headroom(self, more: dict[str, Fraction]) -> Headroom:
        room = await self._ask_lease(self._reserve("headroom", more))
        return Headroom(room["reserved_micros"], room["unspent_micros"])

    async def _reserve(self, kind: str, more: dict[str, Fraction]) -> Any:
        body = {"cost": self.costs.total(more)}
        try:
            return await self._post(kind, body)
        except StandfastError as error:
            if not is_transient(error):
                raise
        return await self._link.session.send(Call.post(self._route(kind), {**self._holder, **body}))

    async def _ask_lease(self, request: Awaitable[Any]) -> Any:
        try:
            response = await request
        except ApiError as error:
            if error.type == "limit_reached":
                raise LimitReached(error.detail) from None
            if error.type == "fenced":
                raise AttemptEnded(error.detail) from None
            raise
        if self.cancelled or response.get("stop"):
            raise AttemptEnded("the attempt was cancelled")
        return response

    async def upload(self, name: str, content: bytes) -> Json:
        url = self._path("artifacts", name)
        call = Call("PUT", url, content, self._holder, "application/octet-stream")
        stored: Json = await self._link.session.send(call)
        names = self.on_success.setdefault("artifacts", [])
        if name not in names:
            names.append(name)
        return stored

    async def download(self, artifact: Json) -> bytes:
        content: bytes = await self._link.session.send(Call("GET", artifact["url"], raw=True))
        return content

    async def effect(self, name: str, intent: Json, perform: Perform) -> Returned:
        if self._declared:
            await self._declared.withdraw()
        if self._machine.is_over:
            raise AttemptEnded("the attempt has ended")
        if name in self._effects:
            raise StandfastError(
                f"effect {name} is in progress; parallel effects need distinct names"
            )
        self._has_effects = True
        exchange = self._effects[name] = EffectExchange(name, intent, perform, self._post)
        self.handle({"type": "effect_requested", "effect": name, "intent": True, **LIMITS})
        return await exchange.result
