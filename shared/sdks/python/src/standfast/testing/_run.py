"""One test run: starts the task, serves it, skips time, and reads the outcome from the server."""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import threading
from collections.abc import Mapping
from datetime import datetime, timedelta, timezone
from typing import Any, cast

from .._codec import dumps
from .._durations import parse_time
from .._functions.handlers import StepHandler
from .._functions.turns import ConversationHandler
from .._functions.values import start_encoding
from .._handlers import Handler
from .._transport.loops import Mailbox, settle
from .._transport.session import Call, path
from .._worker.costs import COUNTED
from .._worker.invocation import Executor
from .._worker.state import Returned
from ..errors import TaskCancelled, TaskFailed, Unreachable
from ..types import Journal, Json
from ._answers import Answers, to_ms
from ._clock import VirtualLoop
from ._handlers import scripted_delegation
from ._holds import SCRIPTED, Holds
from ._pipe import Namespace
from ._record import EPOCH, Record
from ._script import Cancel, ReplayMismatch, Script, TaskRun, TaskStuck
from ._turns import ScriptedTurn
from ._worker import KitWorker

START = datetime(2030, 1, 1, tzinfo=timezone.utc)
"""A fixed default, so that runs are repeatable."""

ENDED = ("completed", "failed", "cancelled")


class Run:
    """Works on a thread of its own, like a worker. User code runs on the caller's event loop."""

    def __init__(
        self,
        handlers: Mapping[str, Handler],
        handler: StepHandler,
        script: Script,
        crash_at: int,
    ) -> None:
        self.run, self.answers = TaskRun(), Answers(script)
        #: Describes each point at which a function could have crashed.
        self.boundaries: list[str] = []
        #: The task's output and the conversation's state, as they are stored.
        self.output: Any = None
        self.state: Json = {}
        self._handlers, self._handler, self._crash_at = handlers, handler, crash_at
        self._acting, cancel = scripted_delegation(script), script.get("cancel")
        self._cancel = cancel if cancel is None or isinstance(cancel, Cancel) else Cancel(cancel)
        self._start = script.get("now", START).astimezone(timezone.utc)
        #: How far the default start is from the time at which a test computes a task's options.
        self._offset = timedelta() if "now" in script else START - datetime.now(timezone.utc)
        self.turn: ScriptedTurn | None = None
        if isinstance(handler, ConversationHandler):
            self.turn = ScriptedTurn(handler, script, self._acting)
        elif names := script.keys() & {"key", "state", "messages"}:
            raise TypeError(f"`{min(names)}` is for conversations, and {handler.name} is a task")
        #: Whether each task is part of the run. Detached tasks and later turns are not.
        self._is_own: dict[str, bool] = {}
        self._was_cancelled = self._is_interrupted = False
        #: The value of `Namespace.changes` after the last poll that found nothing.
        self._polled = 0
        self._worker: KitWorker | None = None

    @property
    def has_begun(self) -> bool:
        """Whether the server has accepted the task, and is still there."""
        return bool(self._is_own) and not isinstance(self._namespace.failure, Unreachable)

    async def perform(self, fields: Json, args: Json) -> None:
        host, self._loop = asyncio.get_running_loop(), VirtualLoop()
        executor, finished = Executor(host), host.create_future()

        def work() -> None:
            with contextlib.closing(self._loop):
                returned = self._loop.run_until_complete(self._work(executor, fields, args))
            executor.close()
            if self._worker:
                executor.mailbox.post(self._worker.cache.clear)
            executor.mailbox.post(settle, finished, returned)

        threading.Thread(target=work, name="standfast-test", daemon=True).start()
        try:
            (await asyncio.shield(finished)).unwrap()
        except asyncio.CancelledError:
            Mailbox(self._loop).post(setattr, self, "_is_interrupted", True)
            await asyncio.wait([finished])
            raise

    async def _work(self, executor: Executor, fields: Json, args: Json) -> Returned:
        try:
            async with contextlib.AsyncExitStack() as stack:
                self._namespace = Namespace((self._start - EPOCH) // timedelta(milliseconds=1))
                stack.push_async_callback(self._namespace.close)
                self._loop.set_exception_handler(self._fail)
                self._record = Record(self.run, self._namespace)
                parts = self._handlers, self.answers, self._record, self._crashes
                worker = self._worker = KitWorker(self._loop, self._namespace, executor, *parts)
                self.answers.called.add(self._handler.name)
                stack.push_async_callback(worker.close)
                self._submit(worker, self._shifted(fields), args)
                await self._serve(worker, Holds(worker, self.answers))
        except BaseException as error:
            return Returned(error=error)
        return Returned()

    def _fail(self, _: object, context: Json) -> None:
        """Ends the run with an exception of one of the worker's callbacks."""
        self._namespace.failure = self._namespace.failure or context.get("exception")

    def _crashes(self, boundary: str) -> bool:
        self.boundaries.append(boundary)
        return len(self.boundaries) == self._crash_at

    def _shifted(self, fields: Json) -> Json:
        """Keeps the distance of absolute times from the start."""
        shifted = dict(fields)
        for name in fields.keys() & {"deadline", "start"}:
            terms = fields[name] if isinstance(fields[name], dict) else {"at": fields[name]}
            with contextlib.suppress(ValueError):  # It is a duration.
                at = parse_time(str(terms.get("at"))) + self._offset
                shifted[name] = terms | {"at": at.isoformat(timespec="milliseconds")}
        return shifted

    def _submit(self, worker: KitWorker, fields: Json, args: Json) -> None:
        if self.turn:
            self._task = self.turn.start(worker, fields, args)
        else:
            worker.announce()
            plan = {"function": self._handler.name, "input": args, "wait_for_handlers": True}
            body = dumps({"plan": plan | fields | start_encoding(args)})
            call = Call("POST", path("tasks"), body, headers=self._acting.headers())
            self._task = self._namespace.call(call)["id"]
        self._is_own[self._task] = True
        if cancel := self._cancel:
            worker.after(to_ms(cancel.after), lambda: self._stop(cancel.mode))

    def _stop(self, mode: str) -> None:
        if self._result()["state"] not in ENDED:
            route = path("tasks", self._task, "stop")
            self._namespace.post(route, mode=mode, reason="the test cancelled it")
            self._was_cancelled = True

    async def _serve(self, worker: KitWorker, holds: Holds) -> None:
        """Takes the most urgent action whenever the worker's loop is idle."""
        namespace, loop = self._namespace, self._loop
        worker.answer_holds = lambda: holds.answer(self._own(worker, "holds"))
        while True:
            timer_ms = await loop.idle()
            if namespace.failure:
                raise namespace.failure
            if self._is_interrupted:
                return
            if loop.wait(worker.head_start()):
                continue
            if worker.turns:
                worker.turns.popleft()()
            elif worker.agenda and worker.agenda[0][0] <= namespace.now_ms:
                while worker.agenda and worker.agenda[0][0] <= namespace.now_ms:
                    heapq.heappop(worker.agenda)[2]()
            elif worker.answer_holds() or self._claim(worker) or worker.notify():
                pass
            elif outcome := self._outcome(worker):
                return self._read(outcome)
            else:
                self._skip(worker, holds, timer_ms if worker.attempts else None)

    def _own(self, worker: KitWorker, name: str) -> list[Json]:
        """Returns the run's ready steps or holds, and cancels other tasks that have any."""
        while True:
            items = self._namespace.state()[name]
            new = next((it["task"] for it in items if it["task"] not in self._is_own), None)
            if not new:
                return [it for it in items if self._is_own[it["task"]]]
            task = self._namespace.get(path("tasks", new))
            if parent := task.get("parent"):
                worker.parents[new] = parent["step"]
            self._is_own[new] = bool(parent) or task.get("lineage", {}).get("first") == self._task
            if not self._is_own[new]:
                self._namespace.post(path("tasks", new, "stop"))

    def _claim(self, worker: KitWorker) -> bool:
        """A poll that finds nothing may still have changed a step, such as by throttling it."""
        if not (ready := self._own(worker, "ready")) or self._polled == self._namespace.changes:
            return False
        state = self._namespace.state()
        if worker.claim(ready):
            return True
        self._polled = self._namespace.changes if self._namespace.state() == state else 0
        return not self._polled

    def _result(self) -> Json:
        return cast(Json, self._namespace.get(path("tasks", self._task, "result") + "?follow=true"))

    def _outcome(self, worker: KitWorker) -> Json | None:
        """Raises if the task needs an operator, unless its own exception has blocked it."""
        if (result := self._result())["state"] in ENDED:
            return result
        holds = [it for it in self._own(worker, "holds") if it["class"] == "blocked"]
        # A running step withdraws its request for more budget if it succeeds without.
        holds = [it for it in holds if it["reason"] != "limit" or not worker.is_busy]
        for hold in holds:
            blocked = {"task": result["task"], "status": "blocked", "error": hold}
            if hold["reason"] == "failures" and self._exception(blocked):
                return blocked
        if holds:
            raise self._explain(holds)
        return None

    def _exception(self, result: Json) -> BaseException | None:
        """Returns the exception of the task's own code, if that is what stopped it."""
        error = result.get("error", {})
        key = error.get("task", result["task"]), error.get("step")
        return self._record.exceptions.get(key) if key == (result["task"], "main") else None

    def _explain(self, holds: list[Json]) -> BaseException:
        lines, cause = [], None
        for hold in holds:
            key, reason, message = (hold["task"], hold["step"]), hold["reason"], hold["message"]
            if reason == "replay_mismatch" and key in self._record.mismatches:
                id, error = self._record.mismatches[key]
                return error or ReplayMismatch(id, f"does not match the journal: {message}")
            subject = f"step {hold['step']}" if hold["step"] else "the task"
            lines.append(f"{subject} needs an operator ({reason}): {message}")
            if raised := self._record.exceptions.get(key):
                lines.append(f"its last attempt raised {raised!r:.500}")
            cause = cause or raised
        stuck = TaskStuck("\n".join(lines))
        stuck.__cause__ = cause
        return stuck

    def _skip(self, worker: KitWorker, holds: Holds, timer_ms: int | None) -> None:
        """Moves the clock to the next timer, or waits if code is running."""
        namespace, now = self._namespace, self._namespace.now_ms
        times = [namespace.state()["next_ms"], holds.signal_ms]
        times += [
            None if timer_ms is None else now + timer_ms,
            *(it[0] for it in worker.agenda[:1]),
        ]
        if (due := min((it for it in times if it is not None), default=None)) is None:
            waits = self._own(worker, "holds")
            names = [it["step"] for it in waits if it["reason"] in SCRIPTED]
            raise TaskStuck(
                f"the task waits for {', '.join(names or (it['message'] for it in waits))}; "
                "script a response in `approvals`, `signals`, `inputs` or `callbacks`"
            )
        if not self._loop.wait(worker.real_delay(due)):
            self._set_clock(due)

    def _set_clock(self, now_ms: int) -> None:
        self._loop.skip(now_ms - self._namespace.now_ms)
        self._namespace.set_clock(now_ms)

    def _read(self, result: Json) -> None:
        run, get, task = self.run, self._namespace.get, result["task"]
        run.status, self.output = result["status"], result.get("output")
        run.elapsed = EPOCH + timedelta(milliseconds=self._namespace.now_ms) - self._start
        view = get(path("tasks", task))
        run.journal, run.labels = self._journal(task), view["labels"]
        run.published = get(path("tasks", task, "published"))["values"]
        # Without a lease, the server counts only dollars.
        lease, spent = get(path("tasks", task, "lease")), dict(self._record.reported_micros)
        spent |= lease["spent_micros"] if lease["leased"] else {"usd": view["cost_usd_micros"]}
        run.cost = {meter: it / 1e6 for meter, it in spent.items() if it and meter not in COUNTED}
        for key in self._record.cleanups:
            if (step := get(path("tasks", key[0], "steps", key[1])))["state"] == "failed":
                run.cleanup_errors.append(step["failure"]["message"])
        is_as_scripted = self._was_cancelled and run.status == "cancelled"
        if run.status != "completed" and not is_as_scripted:
            kind = TaskFailed if run.status == "failed" else TaskCancelled
            run.error = self._exception(result) or kind(cast(Any, result))
        if self._cancel and not is_as_scripted:
            self.answers.missed.append("`cancel`")
        if self.turn:
            self.state = self.turn.stored_state()
            if unread := self.turn.unread():
                self.answers.missed.append(f"{unread!r:.200} in `messages`")

    def _journal(self, task: str) -> Journal:
        entries: list[Json] = []
        while True:
            route = path("tasks", task, "steps", "main", "journal")
            page = dict(self._namespace.get(f"{route}?from={len(entries)}"))
            entries += (self._record.dated(task, entry) for entry in page["entries"])
            if len(entries) >= page.pop("length"):
                return cast(Journal, page | {"entries": entries})
