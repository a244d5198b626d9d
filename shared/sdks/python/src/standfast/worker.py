"""Runs your functions as steps.

The worker talks to the server from a thread with its own event loop, so a handler that computes
or blocks does not delay heartbeats.
"""

from __future__ import annotations

import asyncio
import contextlib
import multiprocessing
import signal
import threading
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Literal, TypeVar, overload

from typing_extensions import Self

from ._functions.cache import Cache
from ._handlers import Handler
from ._transport.endpoint import DEFAULT_URL, Target
from ._transport.loops import Mailbox, new_loop, settle
from ._transport.session import Session
from ._worker.build import chosen_build, source_digest
from ._worker.invocation import Executor
from ._worker.link import Link
from ._worker.log_capture import wrap_logging
from ._worker.process import SIGNALS, close_loop, run_until, signals_without_host, stop_on_signals
from ._worker.runner import Runner
from ._worker.schedules import DeclaredApp
from ._worker.slots import Slots

GRACE_SECONDS = 20.0
"""How long running attempts may continue by default after `stop`."""

F = TypeVar("F", bound=Callable[..., Any])


class Worker:
    """Runs up to `concurrency` steps from `queues` at a time. It connects when it is run.

    `url` and `token` have the same defaults as for `Client`. The token needs the `worker` role.
    `build` names the version of the code. The default is `STANDFAST_BUILD`, or else a digest of the
    project's source files. During a shutdown, running attempts get `grace` seconds (20). The rest
    are handed back without using a retry.

    A worker receives steps over one WebSocket. Behind a proxy without WebSocket support, it logs a
    warning and polls over HTTP, which is slower. While the server is unavailable, it keeps its
    results and retries indefinitely.

    **Threads and processes.** Synchronous code runs on threads, and async code on one event loop.

    - A thread cannot be interrupted. Five seconds after a timeout or cancellation, the attempt is
      reported, and a retry may start. The thread keeps its slot until it returns, so check
      `Attempt.cancelled` in long loops.
    - Heartbeats have their own thread, but a single C call that holds the GIL for more than 20
      seconds can cost the worker its claims. Run such calls, and code that may crash or call
      `os._exit`, in a `ProcessPoolExecutor`.
    - With `multiprocessing`, run the worker under `if __name__ == "__main__":`. Child processes can
      use a `Client`, but not the attempt.
    - A worker that is the main program makes garbage collections rarer under load. For every 25
      slots in use, it adds 1,250 to the first `gc` threshold, and it adjusts the third to match.

    **Logging.** With `capture_logs`, `logging` output is stored for `standfast logs`. `print` is
    not captured, and a replay does not repeat records. Your own handlers print the prefix
    `[TASK/STEP]`, unless their format uses `standfast_task` or `standfast_step`. Give such a
    formatter `defaults` for records outside tasks. Your levels and filters apply, with one
    exception: if a logger inherits the root's default level, `WARNING`, your code's `info` records
    are still stored, although your handlers do not receive them. Once a task has sensitive values,
    your handlers receive its records with the message `[masked]`.

    **Automatic concurrency.** With `concurrency="auto"`, a worker starts with 32 slots and keeps
    between 8 and 10,000. While they are full, it doubles them up to 20 times a second, by at most
    128 at a time. It returns to 32 when it is idle.

    | Resource | Growth stops at | Slots are reduced at |
    | --- | --- | --- |
    | Event loop lag | 100 ms | 250 ms |
    | Resident memory, of the cgroup limit or physical memory (Linux and macOS) | 70% | 85% |
    | Threads for synchronous code and for executors such as `to_thread` | 64 | More than 64 |

    A reduction only delays new claims. Up to 128 can still arrive, and they start at once. The
    worker does not measure connection pools, open files or a provider's quota, so protect those
    with a step's `concurrency` or `rate`.
    """

    def __init__(
        self,
        url: str | None = None,
        token: str | None = None,
        *,
        queues: str | Iterable[str] | None = None,
        concurrency: int | Literal["auto"] = 8,
        grace: float = GRACE_SECONDS,
        capture_logs: bool = True,
        build: str | None = None,
    ) -> None:
        if concurrency != "auto" and (not isinstance(concurrency, int) or concurrency < 1):
            raise ValueError(
                f'`concurrency` must be an integer of at least 1 or "auto", not {concurrency!r}'
            )
        self._target = Target.of(url, token)
        names = [queues] if isinstance(queues, str) else queues or ()
        self._queues = list(dict.fromkeys(names)) or ["default"]
        self._concurrency: int | Literal["auto"] = concurrency
        self._grace = float(grace)
        self._captures_logs = capture_logs
        self._build = chosen_build(build)
        self._handlers: dict[str, Handler] = {}
        self._cache = Cache()
        self._app: DeclaredApp | None = None
        self._is_stopped = self._is_running = False
        self._active: tuple[Mailbox, Runner] | None = None

    @classmethod
    def local(cls, folder: str | Path | None = None, **more: Any) -> Self:
        """Creates a worker for the `standfast dev` server of a data directory."""
        worker = cls(DEFAULT_URL, "", **more)
        worker._target = Target.local(folder)
        return worker

    @overload
    def handler(self, name: F) -> F: ...

    @overload
    def handler(self, name: str | None = None) -> Callable[[F], F]: ...

    def handler(self, name: Any = None) -> Any:
        """Registers a function as a handler and returns it unchanged.

        ```python
        @worker.handler
        def shout(input):
            return {"text": input["text"].upper()}
        ```

        A handler is the lower-level form of a step, for plans and `Client.start`. It takes the
        step's input and, optionally, the `Attempt`. It can be any synchronous or async callable
        except a generator. Write `@worker.handler("name")` to choose its name.
        """
        if callable(name):
            return self.handler()(name)

        def register(function: F) -> F:
            handler = Handler(function, name)
            if handler.name == "<lambda>":
                raise TypeError('a lambda needs a name: worker.handler("name")(function)')
            handler.register(self._queues)
            self._handlers[handler.name] = handler
            if active := self._active:
                active[0].post(active[1].offer_handlers)
            return function

        return register

    def stop(self) -> None:
        """Starts a graceful shutdown. A second call skips the grace period. Thread-safe."""
        grace = 0.0 if self._is_stopped else self._grace
        self._is_stopped = True
        if active := self._active:
            active[0].post(active[1].stop, grace)

    def run(self) -> None:
        """Works until SIGTERM, Ctrl-C or `stop`.

        If the server rejects the worker, this lets running attempts finish and raises `ApiError`.
        """
        if asyncio._get_running_loop():
            raise RuntimeError("an event loop is already running; use `await worker.serve()`")
        loop = asyncio.new_event_loop()
        asyncio.set_event_loop(loop)
        try:
            with self._running(loop, SIGNALS) as finished:
                run_until(finished)
        finally:
            asyncio.set_event_loop(None)
            close_loop(loop)

    async def serve(self) -> None:
        """Like `run`, but `async` handlers run on the current event loop.

        Cancelling it starts a graceful shutdown and waits for that. Signals belong to the host
        application, unless the program's main task awaits this and nothing else handles them.

        If the loop closes instead, running async attempts are handed back. `sys.exit` in an asyncio
        task that a step creates stops your event loop, whereas `run` survives it.
        """
        with self._running(asyncio.get_running_loop(), signals_without_host()) as finished:
            cancellation = None
            # A cancel scope, such as anyio's, cancels again at every `await`.
            while not finished.done():
                try:
                    await asyncio.wait([finished])
                except asyncio.CancelledError as error:
                    cancellation = error
                    if not self._is_stopped:
                        self.stop()
            finished.result()
            if cancellation:
                raise cancellation

    @contextlib.contextmanager
    def _running(
        self, loop: asyncio.AbstractEventLoop, signals: Sequence[signal.Signals]
    ) -> Iterator[asyncio.Future[None]]:
        """Starts the worker's thread, and yields a future for its end."""
        if not self._handlers:
            raise ValueError("the worker has no handlers; register one with @worker.handler")
        if self._is_running:
            raise RuntimeError("the worker is already running")
        if getattr(multiprocessing.current_process(), "_inheriting", False):
            raise RuntimeError(
                'with multiprocessing, run the worker under `if __name__ == "__main__":`'
            )
        self._build = self._build or source_digest(self._handlers.values())
        self._is_running = True
        wrap_logging()
        executor, finished = Executor(loop), loop.create_future()
        owns_process = bool(signals) and threading.current_thread() is threading.main_thread()

        def work() -> None:
            own_loop, failure = new_loop(), None
            try:
                own_loop.run_until_complete(self._work(Mailbox(own_loop), executor, owns_process))
            except Exception as error:
                failure = error
            finally:
                self._active, self._is_running = None, False
                close_loop(own_loop)
                executor.close()
                executor.mailbox.post(self._cache.clear)
                executor.mailbox.post(settle, finished, failure)

        with stop_on_signals(loop, self.stop, signals):
            threading.Thread(target=work, name="standfast-worker", daemon=True).start()
            try:
                yield finished
            finally:
                if not finished.done():
                    self.stop()

    async def _work(self, mailbox: Mailbox, executor: Executor, owns_process: bool) -> None:
        session = Session(self._target)
        # The ID is chosen here, so processes forked from one `Worker` each have their own.
        link = Link(f"py-{uuid.uuid4().hex}", session, mailbox, executor, Slots(self._concurrency))
        link.captures_logs, link.is_stopped = self._captures_logs, lambda: self._is_stopped
        link.build, link.owns_process = self._build or "", owns_process
        try:
            runner = Runner(link, self._handlers, self._queues, self._cache, self._app)
            self._active = mailbox, runner
            if not self._is_stopped:
                await runner.run(self._grace)
        finally:
            await session.close()
            await link.workspaces.close()
