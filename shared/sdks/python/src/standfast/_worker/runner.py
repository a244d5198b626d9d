"""Obtains claims over a WebSocket or by HTTP polling, and shuts down gracefully."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import os
import platform
import time
import uuid
from collections.abc import Awaitable, Callable
from typing import Any

from .._functions.cache import Cache
from .._functions.running import RunningFunction
from .._handlers import Handler
from .._running import RunningAttempt
from .._transport.loops import TaskSet
from .._transport.retries import backoff, is_transient
from .._transport.session import RESPONSE_SECONDS, Call, path
from .._transport.socket import Socket
from ..errors import StandfastError, Unreachable
from ..types import Json
from .link import Link
from .load import LoadMonitor
from .schedules import DeclaredApp
from .socket import WorkerSocket, now_ms

CLAIM_SECONDS = 20
"""The duration of one long poll for a claim."""

POLLING_SECONDS = (2.0, 300.0)
"""The first and the longest period of polling before the WebSocket is tried again."""

STABLE_SECONDS = 5.0
"""A connection that lasted this long resets the reconnection backoff."""

LEAVE_SECONDS = 3.0
"""How long a stopping worker waits for claims that are already on their way."""

log = logging.getLogger("standfast")


def definitions(handlers: list[Handler]) -> Json:
    """Returns the fields of an announcement that describe the worker's code."""
    functions = {h.name: h.announced_options() for h in handlers if h.defaults}
    steps = {h.name: h.announced_step for h in handlers if not h.defaults and h.announced_step}
    return {
        **({"functions": functions} if functions else {}),
        **({"steps": steps} if steps else {}),
        "handlers": [{"name": h.name} for h in handlers],
    }


class Runner:
    """One run of a worker, on the worker's own event loop."""

    def __init__(
        self,
        link: Link,
        handlers: dict[str, Handler],
        queues: list[str],
        cache: Cache,
        app: DeclaredApp | None,
    ) -> None:
        self._cache, self._app = cache, app
        self._link, self._handlers, self._queues = link, handlers, queues
        self._load = LoadMonitor(link)
        self._attempts: dict[tuple[str, str, int], RunningAttempt] = {}
        self._stopping = asyncio.Event()
        self._is_forced = self._is_announced = self._has_warned = False
        #: True while the server may still send a claim.
        self._expects_claims = False
        #: The number of handlers in the latest `hello`.
        self._offered = 0

    def stop(self, grace: float) -> None:
        """Stops claiming, and hands back the attempts that still run after `grace` seconds."""
        self._stopping.set()
        self._link.changed.set()
        self._link.mailbox.loop.call_later(grace, self._force)

    def offer_handlers(self) -> None:
        """Reconnects if handlers were registered after the connection was opened."""
        if self._link.socket and self._offered != len(self._handlers):
            self._link.socket.end()

    async def run(self, grace: float) -> None:
        """Works until stopped. If the server rejects the worker, drains and then raises."""
        tasks = TaskSet()
        claiming = tasks.spawn(self._claim())
        claiming.add_done_callback(lambda _: self.stop(grace))
        monitor = tasks.spawn(self._load.run()) if self._link.slots.is_auto else None
        try:
            await self._stopping.wait()
            if monitor:
                monitor.cancel()
            self._broadcast("shutdown")
            await asyncio.wait([tasks.spawn(self._leave())], timeout=LEAVE_SECONDS)
            await self._link.until(lambda: not self._attempts)
        finally:
            await tasks.close()
        if not claiming.cancelled():
            claiming.result()

    def _force(self) -> None:
        self._is_forced = True
        self._broadcast("force_shutdown")

    def _broadcast(self, event: str) -> None:
        for attempt in list(self._attempts.values()):
            attempt.handle({"type": event})

    async def _leave(self) -> None:
        if self._link.socket:
            self._link.socket.send({"type": "drain"})
        elif self._is_announced:
            with contextlib.suppress(StandfastError):
                await self._announce()  # This also ends a waiting poll.
        await self._link.until(lambda: not self._expects_claims)

    def _expect_claims(self, expected: bool) -> None:
        self._expects_claims = expected
        self._link.changed.set()

    async def _claim(self) -> None:
        """Announces over HTTP before each connection: that tells an outage from a bad proxy."""
        # Only once, so that a reconnection cannot undo a newer deployment.
        if self._app and self._app.schedules and await self._retry(self._announce):
            await self._retry(functools.partial(self._app.apply_schedules, self._link.build))
        delays, period = backoff(), POLLING_SECONDS[0]
        upgrade_error: StandfastError | None = None
        while (announced := await self._retry(self._announce)) and not self._stopping.is_set():
            if upgrade_error:
                if not self._has_warned:
                    self._has_warned = True
                    log.warning(
                        "WebSocket is unavailable, so the worker polls over HTTP: steps still run, "
                        "but more slowly. If a proxy is in front of the API, allow WebSocket "
                        "upgrades for /v1/workers/connect. The upgrade failed with: %s",
                        upgrade_error,
                    )
                await self._poll_for(period, announced["again_ms"] / 1000)
                upgrade_error, period = None, min(period * 2, POLLING_SECONDS[1])
                continue
            opened = time.monotonic()
            upgrade_error = await self._connect()
            if not upgrade_error:
                if time.monotonic() - opened > STABLE_SECONDS:
                    delays, period = backoff(), POLLING_SECONDS[0]
                await asyncio.sleep(next(delays))

    async def _retry(self, request: Callable[[], Awaitable[Any]]) -> Any:
        """Retries while the server is unavailable. Returns `None` if the worker stops first."""
        delays, logged = backoff(longest=2.0), ""
        while not self._stopping.is_set():
            try:
                return await request()
            except StandfastError as error:
                if not is_transient(error):
                    raise
                if str(error) != logged:
                    logged = str(error)
                    log.warning("the server is unavailable, retrying: %s", logged)
            await asyncio.sleep(next(delays))
        return None

    def _identity(self) -> Json:
        return {"worker": self._link.worker, "build": self._link.build}

    def _announcement(self) -> Json:
        return {
            **definitions(list(self._handlers.values())),
            **(self._app.announcement() if self._app else {}),
            **self._identity(),
            "queues": self._queues,
            "concurrency": self._link.slots.limit,
            "running": self._link.slots.used,
            "leaving": self._stopping.is_set(),
            "host": platform.node(),
            "pid": os.getpid(),
        }

    async def _announce(self) -> Json:
        call = Call.post(path("workers"), self._announcement())
        response: Json = await self._link.session.request(call)
        self._is_announced = True
        return response

    async def _connect(self) -> StandfastError | None:
        """Works over one connection until it ends. Returns the error if it never opened."""
        try:
            websocket = await self._link.session.upgrade(path("workers", "connect"))
        except Unreachable as error:
            return error
        socket = WorkerSocket(websocket, self._receive)
        body: Json = self._announcement() | {"concurrency": self._link.slots.maximum}
        self._offered = len(body["handlers"])
        held = [{"task": t, "step": s, "attempt": number} for t, s, number in self._attempts]
        socket.send({"type": "hello", "body": body, "attempts": held, "clock_ms": int(now_ms())})
        try:
            await socket.run()
        except StandfastError as error:
            if not is_transient(error):
                raise
            if self._link.socket is None and isinstance(error, Unreachable):
                return error
            log.warning("disconnected from the server: %s", error)
        finally:
            self._link.socket = None
            self._expect_claims(False)
            for attempt in self._attempts.values():
                attempt.listen()
            await socket.close()
        return None

    def _receive(self, socket: Socket, message: Json) -> None:
        match message.get("type"):
            case "claim":
                self._start(message["claim"], message["clock_ms"])
                self._link.offer_slots()
            case "cancel":
                key = message["task"], message["step"], message["attempt"]
                if attempt := self._attempts.get(key):
                    attempt.handle({"type": "cancel_notice"})
            case "welcome":
                self._log_connection()
                self._link.socket, self._link.slots.credit = socket, 0
                self._link.report_limit()
                self._expect_claims(True)
                if self._stopping.is_set():
                    socket.send({"type": "drain"})
                else:
                    self._link.offer_slots()
                self._broadcast("cancel_notice")  # One may have been missed while disconnected.
                self.offer_handlers()
            case "drained":
                self._expect_claims(False)

    def _log_connection(self) -> None:
        """Without logging configuration, a standalone worker would show no sign of life."""
        line = f"worker {self._link.worker} is serving {', '.join(self._queues)}"
        log.info("%s", line)
        if self._link.owns_process and not (log.hasHandlers() or log.level) and logging.lastResort:
            logging.lastResort.handle(logging.makeLogRecord({"msg": line}))

    async def _poll_for(self, seconds: float, announce_every: float) -> None:
        tasks, end = TaskSet(), time.monotonic() + seconds
        tasks.spawn(self._keep_announcing(announce_every))
        try:
            while time.monotonic() < end and not self._stopping.is_set():
                await self._link.until(lambda: self._link.slots.free > 0 or self._stopping.is_set())
                await self._retry(functools.partial(self._poll, self._claim_call()))
        finally:
            await tasks.close()

    async def _keep_announcing(self, interval: float) -> None:
        while True:
            await asyncio.sleep(interval)
            with contextlib.suppress(StandfastError):  # The next poll raises it too.
                await self._retry(self._announce)

    def _claim_call(self) -> Call:
        """Builds a poll. Its key makes a retry return the claim whose response was lost."""
        body: Json = {**self._identity(), "handlers": list(self._handlers)}
        body |= {"queues": self._queues, "wait_ms": CLAIM_SECONDS * 1000}
        timeout = CLAIM_SECONDS + RESPONSE_SECONDS
        return Call.post(path("claims"), body, key=uuid.uuid4().hex, timeout=timeout)

    async def _poll(self, call: Call) -> None:
        requested_at = now_ms()
        self._expect_claims(True)
        try:
            if claim := await self._link.session.request(call):
                self._start(claim, requested_at)
        finally:
            self._expect_claims(False)

    def _start(self, claim: Json, requested_at: float) -> None:
        key = claim["task"], claim["step"], claim["attempt"]
        self._link.slots.take()
        if key in self._attempts:  # A duplicate has used a credit too.
            self._link.release_slot()
            return

        def ended() -> None:
            del self._attempts[key]
            self._load.ended(handler)
            self._link.changed.set()

        claim["requested_at_ms"] = requested_at
        handler = self._handlers[claim["handler"]]
        if handler.defaults is None:
            attempt = RunningAttempt(self._link, handler, claim, ended)
        else:
            attempt = RunningFunction(
                self._link, self._handlers, claim, ended, self._cache, self._start_call
            )
        self._attempts[key] = attempt
        self._load.started(handler)
        self._begin(attempt, self._stopping.is_set())

    def _start_call(self, handler: Handler, claim: Json, done: Callable[[Json], None]) -> None:
        """Runs a function's call in the function's slot."""
        key = claim["task"], claim["step"], claim["attempt"]
        if key in self._attempts:  # It has already arrived through its queue.
            done({})
            return

        def ended() -> None:
            done(self._attempts.pop(key).response)
            self._link.changed.set()

        self._attempts[key] = RunningAttempt(self._link, handler, claim, ended, has_slot=False)
        self._begin(self._attempts[key], self._is_forced)

    def _begin(self, attempt: RunningAttempt, is_too_late: bool) -> None:
        if is_too_late:
            attempt.handle({"type": "force_shutdown" if self._is_forced else "shutdown"})
            return
        attempt.prepare()
        if self._link.socket is None:
            attempt.listen()
