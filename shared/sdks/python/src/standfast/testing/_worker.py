"""The worker of a test run. It runs one piece of code at a time, unless that is slow."""

from __future__ import annotations

import asyncio
import heapq
import itertools
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from .._functions.cache import Cache
from .._functions.driver import OPEN_CALLS_MAX
from .._handlers import Handler
from .._transport.loops import Mailbox
from .._transport.session import path
from .._worker.costs import NAME
from .._worker.invocation import Executor
from .._worker.link import Link
from .._worker.runner import definitions
from .._worker.slots import Slots
from ..types import Json
from ._answers import Answers
from ._attempts import SLOW_SECONDS, KitAttempt, KitFunction
from ._clock import VirtualLoop
from ._handlers import UNWIND_SECONDS
from ._pipe import Namespace
from ._record import Record
from ._script import TaskStuck

WAITS = ("timer", "signal", "input", "task", "approval")
"""The built-in steps that need no worker."""

Action = Callable[[], object]


class KitWorker:
    def __init__(
        self,
        loop: VirtualLoop,
        namespace: Namespace,
        executor: Executor,
        handlers: Mapping[str, Handler],
        answers: Answers,
        record: Record,
        crashes: Callable[[str], bool],
    ) -> None:
        self.namespace, self.record, self.crashes = namespace, record, crashes
        self._loop, self._handlers, self._answers = loop, handlers, answers
        self._link = Link("test", namespace, Mailbox(loop), executor, Slots(OPEN_CALLS_MAX))
        self.cache = Cache()
        self.attempts: list[KitAttempt] = []
        #: The actions that let code run, in order.
        self.turns: deque[Action] = deque()
        #: What the script does at certain times.
        self.agenda: list[tuple[int, int, Action]] = []
        #: Gives the script's answers that are due, and returns whether there were any.
        self.answer_holds: Callable[[], bool] = bool
        #: The call that started each child task.
        self.parents: dict[str, str] = {}
        self._current: KitAttempt | None = None
        self._numbers = itertools.count()
        self._queues = dict.fromkeys(handler.queue or "default" for handler in handlers.values())
        #: Whether each name that the app lacks is that of a task.
        self._foreign = dict.fromkeys(filter(self._is_foreign, answers.faked), False)
        self._announce_at = self._notified = 0

    def after(self, ms: int, action: Action) -> None:
        heapq.heappush(self.agenda, (self.namespace.now_ms + ms, next(self._numbers), action))

    def _is_foreign(self, name: str) -> bool:
        return name not in self._handlers and name not in WAITS and bool(NAME.fullmatch(name))

    def offer(self, calls: Iterable[Json]) -> None:
        """Announces the handlers of other apps that are about to be called, for their fakes."""
        for call in calls:
            step = call["step"]
            is_task = step.get("uses") == "task"
            name = step["with"]["plan"]["function"] if is_task else step.get("uses", "")
            self._answers.called |= {step["id"], name}
            if call.get("kind", "step") == "step" and self._is_foreign(name):
                if self._foreign.get(name) is not is_task:
                    self._foreign[name], self._announce_at = is_task, 0
        self.announce()

    def announce(self) -> None:
        if self.namespace.now_ms < self._announce_at:
            return
        body = definitions(list(self._handlers.values()))
        body["handlers"] += [{"name": name} for name in self._foreign]
        body.setdefault("functions", {}).update({k: {} for k, v in self._foreign.items() if v})
        identity = {"worker": self._link.worker, "queues": list(self._queues)}
        response = self.namespace.post(path("workers"), **identity, **body)
        self._announce_at = self.namespace.now_ms + response["again_ms"]

    def claim(self, ready: list[Json]) -> bool:
        """Starts the first of the ready steps that can start. Returns false if there is none."""
        if new := [it["queue"] for it in ready if it["queue"] not in self._queues]:
            self._queues, self._announce_at = self._queues | dict.fromkeys(new), 0
        self.announce()
        for found in ready:
            names = [*self._handlers, *self._foreign]
            if found["step"] == "main":  # A claim's cost grows with its handlers.
                names = [name for name in names if name in self._answers.called]
            step = {name: it for name, it in found.items() if name != "queue"}
            request = {"queue": found["queue"], "handlers": names, "step": step}
            if claim := self.namespace.post(path("claims"), worker=self._link.worker, **request):
                claim["requested_at_ms"] = self._loop.time() * 1000
                self._link.slots.take()
                self._add(self._handlers.get(claim["handler"]), claim, None)
                return True
        return False

    def _add(self, real: Handler | None, claim: Json, done: Callable[[Json], None] | None) -> None:
        """`done` is set for a call that runs in its function's slot."""

        def ended() -> None:
            self.attempts.remove(attempt)
            attempt.is_active = False
            if done:
                done(attempt.response)

        handler, delay_ms = self._choose(real, claim)
        attempt: KitAttempt
        if handler.defaults is None:
            attempt = KitAttempt(self._link, handler, claim, ended, has_slot=not done)
        else:
            attempt = KitFunction(self._link, self._handlers, claim, ended, self.cache, self._add)
        attempt.worker, attempt.delay_ms, claim["is_delayed"] = self, delay_ms, bool(delay_ms)
        attempt.is_fake = handler is not real
        self.attempts.append(attempt)
        self.turns.append(attempt.begin)

    def _choose(self, real: Handler | None, claim: Json) -> tuple[Handler, int]:
        """Returns the handler of a claim or its fake, and the time that it takes."""
        task, step, name = claim["task"], claim["step"], claim["handler"]
        is_task = real.defaults is not None if real else self._foreign[name]
        fake, delay_ms = None, 0
        if not is_task:
            self.record.start(claim)
            self._answers.ran(task, step, name)
            fake, delay_ms = self._answers.fake(step, name, real)
        elif "~cleanup-" in step:
            self.record.cleanups[task, step] = None
        elif task in self.parents and claim["attempt"] == 1:
            fake, delay_ms = self._answers.fake(self.parents[task], name, real)
            if fake:
                claim |= {"is_faked_task": True, "heartbeat_timeout_ms": None}
        if not (handler := fake or real):
            kind = "task" if is_task else "step"
            raise TaskStuck(f"the app has no {kind} {name}; add it to `fakes`")
        return handler, delay_ms

    def activate(self, attempt: KitAttempt, *, has_progressed: bool = True) -> None:
        self._current, attempt.is_active = attempt, True
        if has_progressed:
            attempt.since = self.namespace.now_ms, self._loop.waited

    def head_start(self) -> float:
        """Returns how much longer the running code may run alone, in real seconds."""
        if not (attempt := self._current) or not attempt.is_active:
            return 0
        return attempt.since[1] + attempt.head_start - self._loop.waited

    @property
    def is_busy(self) -> bool:
        return any(attempt.is_active for attempt in self.attempts)

    def real_delay(self, due_ms: int) -> float:
        """While code runs, a timer fires only once that code has really taken so long."""
        if not (starts := [attempt.since for attempt in self.attempts if attempt.is_active]):
            return 0
        reached = min(waited + (due_ms - ms) / 1000 for ms, waited in starts)
        return max(reached, max(waited for _, waited in starts) + SLOW_SECONDS) - self._loop.waited

    def notify(self) -> bool:
        """Lets the attempts find out whether a change has cancelled them."""
        if not self.attempts or self._notified == self.namespace.changes:
            return False
        self._notified = self.namespace.changes
        for attempt in list(self.attempts):
            attempt.handle({"type": "cancel_notice"})
        return True

    async def close(self) -> None:
        attempts, end = list(self.attempts), self._loop.waited + UNWIND_SECONDS
        for attempt in attempts:
            attempt.abort()
        while any(attempt.is_running_code for attempt in attempts) and self._loop.waited < end:
            await self._loop.idle()
            if any(attempt.is_running_code for attempt in attempts):
                self._loop.wait(end - self._loop.waited)
        await self._link.workspaces.close()
        tasks: set[asyncio.Task[Any]] = asyncio.all_tasks() - {asyncio.current_task()}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
