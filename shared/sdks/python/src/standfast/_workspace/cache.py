"""Provides each attempt with its task's directory. Used only on the worker's own event loop.

A directory belongs to one attempt at a time, and is reused only after a successful one. A failed
attempt may have left threads or processes behind, so its directory's path is never used again.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar

from .._transport.retries import Retries
from .._transport.session import Call, Session, path
from ..errors import ApiError, AttemptEnded, Permanent, StandfastError
from ..types import Json
from .directory import Directory
from .folder import Folder

T = TypeVar("T")

IDLE_DIRECTORIES_MAX = 8
"""How many directories are kept between steps. Each can hold a whole workspace."""

THREADS_MAX = 8
"""How many directories are read or written at a time. More would only compete for the disk."""

TRANSFER_SECONDS = 300.0
"""How long the server may be silent while it stores or loads the largest workspace."""

SERVER_ERRORS_MAX = 3
"""How often a transfer may return status 500. Unlike an outage, a damaged snapshot stays."""


class Workspaces:
    """The directories of the tasks that a worker ran last."""

    def __init__(self, session: Session) -> None:
        self._session = session
        #: By task. The least recently used directory comes first.
        self._idle: dict[str, Directory] = {}
        self._threads = ThreadPoolExecutor(THREADS_MAX, "standfast-workspace")
        self._folder: Folder | None = None
        self._folder_lock = threading.Lock()

    async def open(self, claim: Json, holder: Json) -> Workspace:
        """Returns a directory with exactly the files of the claim's snapshot."""
        task, snapshot = claim["task"], claim["workspace"].get("snapshot")
        route = path("claims", task, claim["step"], "workspace")
        if cached := self._idle.pop(task, None):
            workspace = Workspace(self, cached, task, route, holder)
            # Whatever prevents an update, such as a read-only directory, a new directory avoids.
            with contextlib.suppress(OSError, StandfastError):
                await workspace._restore(snapshot, verify=True)
                return workspace
        workspace = Workspace(self, await self._run(self._create), task, route, holder)
        await workspace._restore(snapshot, verify=False)
        return workspace

    async def close(self) -> None:
        """Deletes all directories."""
        self._idle.clear()
        if self._folder:
            await asyncio.to_thread(self._threads.shutdown)
            await asyncio.to_thread(self._folder.close)

    def _create(self) -> Directory:
        with self._folder_lock:
            if self._folder and not self._folder.path.exists():  # Removed by a system cleaner.
                self._folder.close()
                self._folder = None
            if not self._folder:
                self._folder = Folder()
                self._in_background(self._folder.remove_abandoned)
            return Directory(self._folder.path)

    def _keep(self, task: str, directory: Directory) -> None:
        if replaced := self._idle.pop(task, None):
            self._in_background(replaced.delete)
        self._idle[task] = directory
        if len(self._idle) > IDLE_DIRECTORIES_MAX:
            self._in_background(self._idle.pop(next(iter(self._idle))).delete)

    async def _run(self, work: Callable[..., T], *arguments: Any) -> T:
        return await asyncio.wrap_future(self._threads.submit(work, *arguments))

    def _in_background(self, work: Callable[[], None]) -> None:
        with contextlib.suppress(RuntimeError):  # After `close`, which deletes everything.
            self._threads.submit(work)

    async def _send(self, call: Call) -> Any:
        """Retries through any outage. The end of the attempt cancels this."""
        retries, server_errors = Retries(math.inf), 0
        while True:
            try:
                return await self._session.request(call)
            except ApiError as error:
                if error.type == "fenced":
                    raise AttemptEnded(error.detail) from None
                if call.upload and error.status in (413, 422):
                    raise Permanent(error.detail) from None
                server_errors += error.status == 500
                if server_errors == SERVER_ERRORS_MAX:
                    raise
                await retries.wait(error)
            except StandfastError as error:
                await retries.wait(error)


class Workspace:
    """A task's directory, reserved for one attempt."""

    def __init__(
        self, cache: Workspaces, directory: Directory, task: str, route: str, holder: Json
    ) -> None:
        self.path = directory.path
        self._cache, self._directory = cache, directory
        self._task, self._route, self._holder = task, route, holder
        self._is_released = False

    async def save(self) -> None:
        """Uploads a successful handler's changes, and returns the directory to the cache."""
        cache, directory = self._cache, self._directory
        try:
            if await cache._run(directory.spool_changes):
                call = self._call("PUT", base=directory.snapshot)
                call.upload = directory.spool
                directory.snapshot = (await cache._send(call))["snapshot"]
                await cache._run(directory.spool.unlink)
            if not self._is_released:
                self._is_released = True
                cache._keep(self._task, directory)
        finally:
            self.discard()

    def discard(self) -> None:
        """Deletes the directory in the background, unless it was saved."""
        if not self._is_released:
            self._is_released = True
            self._cache._in_background(self._directory.delete)

    async def _restore(self, snapshot: str | None, *, verify: bool) -> None:
        cache, directory = self._cache, self._directory
        try:
            if verify and not await cache._run(directory.is_unchanged):
                raise StandfastError("the directory was changed between steps")
            if snapshot == directory.snapshot:
                return
            if snapshot is None:
                raise StandfastError("the task was rewound to an empty workspace")
            call = self._call("GET", snapshot=snapshot, **{"from": directory.snapshot})
            call.save_to = directory.spool
            await cache._send(call)
            await cache._run(directory.apply_spool, snapshot)
        except BaseException:
            self.discard()
            raise

    def _call(self, method: str, **snapshots: str | None) -> Call:
        params = {**self._holder, **{name: value for name, value in snapshots.items() if value}}
        media_type = "application/octet-stream"
        return Call(
            method, self._route, params=params, media_type=media_type, timeout=TRANSFER_SECONDS
        )
