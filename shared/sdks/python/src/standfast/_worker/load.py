"""Measures a worker's load, and adapts its automatic limit and garbage collection to it."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import math
import mmap
import os
import sys
from pathlib import Path, PurePosixPath

from .._functions.handlers import TaskHandler
from .._handlers import Handler
from .._transport.loops import settle
from .handoffs import pool_jobs
from .link import Link
from .slots import LAG_SHRINK_SECONDS, SLOTS_START, Load, next_limit

SAMPLE_SECONDS = 0.05
"""The interval between samples. Each can change the limit."""

ATTEMPTS_PER_COLLECTION = 25
"""This many attempts postpone a full garbage collection by one of the middle generation.

A full collection scans all running tasks, so its interval has to grow with their number.
"""

YOUNG_OBJECTS_PER_ATTEMPT = 50
"""Each attempt postpones a young collection by this many objects, so that most calls end first."""


class LoadMonitor:
    """Runs on the worker's own event loop."""

    def __init__(self, link: Link) -> None:
        self._link = link
        #: Includes attempts whose completion is in flight, as the server has yet to replace them.
        self._attempts = 0
        self._peak = self._blocking_functions = 0
        self._has_work = asyncio.Event()
        #: The program's own thresholds, which apply below `ATTEMPTS_PER_COLLECTION`.
        self._thresholds = gc.get_threshold()

    def started(self, handler: Handler) -> None:
        self._attempts += 1
        self._postpone_collections(1)
        self._blocking_functions += _is_blocking_function(handler)
        self._peak = max(self._peak, self._attempts)
        self._has_work.set()

    def ended(self, handler: Handler) -> None:
        self._postpone_collections(-1)
        self._attempts -= 1
        self._blocking_functions -= _is_blocking_function(handler)

    def _postpone_collections(self, change: int) -> None:
        if not self._link.owns_process or self._attempts % ATTEMPTS_PER_COLLECTION:
            return
        level = self._attempts // ATTEMPTS_PER_COLLECTION + min(change, 0)
        if (level, change) == (1, 1):
            self._thresholds = gc.get_threshold()
        young, middle, old = self._thresholds
        if young:  # Zero disables the collector.
            raised = young + level * ATTEMPTS_PER_COLLECTION * YOUNG_OBJECTS_PER_ATTEMPT
            # The old threshold counts younger collections, which have become rarer.
            gc.set_threshold(raised, middle, (old + level) * young // raised)

    async def run(self) -> None:
        """Adjusts the limit until it is cancelled."""
        link, loop = self._link, self._link.mailbox.loop
        memory_max = memory_limit()
        while True:
            if not link.slots.used and link.slots.limit == SLOTS_START:
                self._has_work.clear()
                await self._has_work.wait()
            due = loop.time() + SAMPLE_SECONDS
            await asyncio.sleep(SAMPLE_SECONDS)
            probe = self._probe()
            while not probe.done():
                await asyncio.wait([probe], timeout=LAG_SHRINK_SECONDS)
                load = Load(
                    peak=max(self._peak, link.slots.used),
                    threads=self._threads(),
                    lag_seconds=loop.time() - due,
                    memory=resident_bytes() / memory_max,
                )
                self._peak = self._attempts
                link.set_limit(next_limit(link.slots.limit, load))

    def _threads(self) -> int:
        """A synchronous function and the step that it waits for count as one."""
        return max(self._blocking_functions, self._link.executor.busy_threads, len(pool_jobs))

    def _probe(self) -> asyncio.Future[None]:
        """Resolves once the handlers' event loop has run the work that is ready now."""
        own, handlers = self._link.mailbox, self._link.executor.mailbox
        probe: asyncio.Future[None] = own.loop.create_future()
        handlers.post(handlers.loop.call_soon, own.post, settle, probe, None)
        return probe


def _is_blocking_function(handler: Handler) -> bool:
    return isinstance(handler, TaskHandler) and handler._is_blocking


def memory_limit(root: Path = Path("/")) -> float:
    """Returns the bytes of physical memory, or the lowest limit of the process's cgroups."""
    limits = [math.inf]
    with contextlib.suppress(AttributeError, OSError, ValueError):
        limits.append(os.sysconf("SC_PHYS_PAGES") * mmap.PAGESIZE)
    files: list[Path] = []
    with contextlib.suppress(OSError, ValueError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controller, path = line.split(":", 2)
            if name := {"": "memory.max", "memory": "memory.limit_in_bytes"}.get(controller):
                mount, group = root / "sys/fs/cgroup" / controller, PurePosixPath(path[1:])
                files += [mount / it / name for it in (group, *group.parents)]
    for file in files:
        with contextlib.suppress(OSError, ValueError):  # An unlimited group has `max`.
            limits.append(int(file.read_text()))
    return min(limit for limit in limits if limit > 0)


def resident_bytes() -> int:
    """macOS reports only the peak. Returns 0 if the size is unknown."""
    if sys.platform == "darwin":
        import resource

        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    try:
        with open("/proc/self/statm", "rb", buffering=0) as file:
            return int(file.read(128).split()[1]) * mmap.PAGESIZE
    except OSError:
        return 0
