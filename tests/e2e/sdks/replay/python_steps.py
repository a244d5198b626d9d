"""The worker of the generated Python programs, with their steps and their trace."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import importlib
import itertools
import json
import os
import random
import re
import secrets
import threading
import time
import uuid as uuids
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from typing import Any

from standfast import App, Permanent, current_attempt, sleep
from standfast._functions.clock import unrecorded

SETTINGS = json.loads(os.environ["PROGRAM_SETTINGS"])
RETRY: Any = SETTINGS["retry"]
SHARED = asyncio.Semaphore(2)

app = App()
_ledger = os.open("ledger", os.O_WRONLY | os.O_APPEND)
_boundaries = itertools.count(1)


def _write(kind: str, label: str | None, **fields: Any) -> None:
    with unrecorded():
        row = {"kind": kind, "label": label, "pid": os.getpid(), "ms": time.time() * 1000, **fields}
    os.write(_ledger, f"{json.dumps(row, default=str)}\n".encode())


def _boundary() -> None:
    if next(_boundaries) == SETTINGS["boundary"]:
        kill = (os.getpid(), SETTINGS["signal"])
        if SETTINGS["delay_ms"]:
            threading.Timer(SETTINGS["delay_ms"] / 1000, os.kill, kill).start()
        else:
            os.kill(*kill)


class Trace:
    """Writes down what one execution of a program observes."""

    def __init__(self, run: str) -> None:
        with unrecorded():
            self.run, self.anyone, self.execution = run, f"{run}/anyone", secrets.token_hex(6)
        #: The branches that outlive a failed `gather`. They run until the program ends.
        self.siblings: list[asyncio.Future[Any]] = []

    async def gather(self, calls: list[Any]) -> list[Any]:
        tasks = list(map(asyncio.ensure_future, calls))
        try:
            return await asyncio.gather(*tasks)
        except Exception:
            self.siblings += tasks
            raise

    def note(self, kind: str, label: str | None, value: Any = None) -> None:
        _write(kind, label, run=self.run, execution=self.execution, value=value)

    def asks(self, signal: str) -> str:
        self.note("asks", signal)
        return signal

    def got(self, label: str | None, value: Any) -> Any:
        self.note("got", label, value)
        return value

    def got_all(self, labels: list[str], values: list[Any]) -> None:
        for label, value in zip(labels, values, strict=True):
            self.got(label, value)


def _begin(call: str) -> str:
    attempt, result = current_attempt(), f"<{call}#{secrets.token_hex(6)}>"
    run, step = re.split("[./]", call)[0], f"{attempt.task}/{attempt.step}"
    _write("ran", call, run=run, value=result, step=step, number=attempt.number)
    _boundary()
    return result


def _end(result: str, fails: str) -> str:
    _boundary()
    if fails == "always":
        raise Permanent(result)
    if fails == "once" and current_attempt().number == 1:
        raise ConnectionError("try again")
    return result


async def perform(call: str, ms: int, fails: str = "never") -> str:
    result = _begin(call)
    await asyncio.sleep(ms / 1000)
    return _end(result, fails)


def perform_blocking(call: str, ms: int, fails: str) -> str:
    result = _begin(call)
    time.sleep(ms / 1000)
    return _end(result, fails)


class Job:
    """A closure whose captured state cannot be encoded."""

    def __init__(self, call: str, ms: int, fails: str) -> None:
        self._arguments, self._lock = (call, ms, fails), threading.Lock()

    async def run(self) -> str:
        return await perform(*self._arguments)


def volatile(call: str, ms: int, fails: str) -> Callable[[], Awaitable[str]]:
    """Returns a closure that captures a value which differs on replay, such as a start time."""
    with unrecorded():
        began = time.monotonic()
    return lambda: perform(call, ms if began else 0, fails)


def _step(name: str, feature: str = "", **options: Any) -> Any:
    if feature not in SETTINGS["without"]:
        return app.step(name=name, retry=RETRY, **options)(perform)


work = _step("work")
talk = _step("talk", "interruption", interruptible=True)
release = _step("release", "cleanup", cleanup=True)
work_blocking = app.step(name="work_blocking", retry=RETRY)(perform_blocking)


class Notebook:
    def __init__(self, results: list[str]) -> None:
        self.results, self.requests = results, 0

    @app.step(retry=RETRY)
    async def add(self, call: str, ms: int) -> None:
        self.requests += 1
        self.results.append(await perform(call, ms))


def draw() -> str:
    return f" {datetime.now()} {time.monotonic()} {random.random()} {uuids.uuid4()}"


def _with_connection(function: Callable[..., Any]) -> Callable[..., Any]:
    return functools.wraps(function)(lambda *args, **kwargs: function(None, *args, **kwargs))


@app.step
@_with_connection
def decorated(connection: Any, call: str) -> str:
    return perform_blocking(call, 0, "never")


async def much_later(call: str) -> None:
    await sleep("1h")
    await work(call, 0)


async def caught_gather(sibling: Any) -> None:
    async def fail() -> None:
        raise KeyError

    with contextlib.suppress(KeyError):
        await asyncio.gather(sibling, fail())


def in_own_thread(function: Callable[[], Any]) -> None:
    with ThreadPoolExecutor() as pool:
        pool.submit(function).result()


async def limited(room: asyncio.Semaphore, make: Callable[[str], Awaitable[Any]], at: str) -> Any:
    async with room:
        return await make(at)


async def consume(t: Trace, jobs: Iterable[tuple[Callable[[str], Any], str, str]]) -> None:
    """Runs jobs from a queue, two at a time."""
    queue: asyncio.Queue[tuple[Callable[[str], Any], str, str] | None] = asyncio.Queue(1)

    async def consumer() -> None:
        while job := await queue.get():
            make, at, label = job
            t.got(label, await make(at))

    async with asyncio.TaskGroup() as group:
        consumers = [group.create_task(consumer()) for _ in range(2)]
        for job in [*jobs, *(None for _ in consumers)]:
            await queue.put(job)


def unwrap(results: list[Any]) -> list[Any]:
    for result in results:
        if isinstance(result, BaseException):
            raise result
    return results


@app.task(retry=RETRY)
async def child(call: str, ms: int) -> Any:
    return await work(call, ms)


@app.task(name="async", retry=RETRY)
async def run_async(seed: int, run: str) -> None:
    trace = Trace(run)
    await importlib.import_module(f"program_{seed}").main(trace, run)
    for task in trace.siblings:
        task.cancel()
    trace.note("returned", run)


@app.task(name="sync", retry=RETRY)
def run_sync(seed: int, run: str) -> None:
    trace = Trace(run)
    importlib.import_module(f"program_{seed}").main(trace, run)
    trace.note("returned", run)


def serve() -> None:
    app.run(concurrency=SETTINGS["concurrency"], cache_size=SETTINGS["cache"], grace=0.2)
