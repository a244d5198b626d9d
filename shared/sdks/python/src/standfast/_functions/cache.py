"""Keeps suspended functions in memory, so that resuming one does not replay its journal."""

from __future__ import annotations

from collections import OrderedDict

from .execution import Execution

CACHE_SIZE = 1000
CACHE_BYTES = 64 << 20
"""The default limits. Exceeding one only costs a replay."""

Key = tuple[str, str, str]
"""The task, the function's step and a digest of its input, which an operator can amend."""


class Cache:
    """Evicts the function that has waited longest. Used only on the application's event loop."""

    def __init__(self, size: int = CACHE_SIZE, bytes: int = CACHE_BYTES) -> None:
        self._size_max, self._bytes_max = size, bytes
        self._items: OrderedDict[Key, tuple[Execution, int]] = OrderedDict()
        self._bytes = 0

    def take(self, key: Key) -> Execution | None:
        execution, size = self._items.pop(key, (None, 0))
        self._bytes -= size
        if execution is None or not execution.is_suspended:
            return None
        execution.is_suspended = False
        return execution

    def put(self, key: Key, execution: Execution, size: int) -> None:
        self._evict(key)
        # Blocked threads belong to a pool that other functions need.
        if size > self._bytes_max or execution.waits.blocked_threads:
            execution.close()
            return
        self._items[key] = execution, size
        self._bytes += size
        while self._items and (len(self._items) > self._size_max or self._bytes > self._bytes_max):
            self._evict(next(iter(self._items)))

    def clear(self) -> None:
        for key in list(self._items):
            self._evict(key)

    def release_locks(self, *, threads_only: bool) -> int:
        """Evicts the functions that may hold a lock, and returns their number.

        Unwinding releases their locks, and they take them again when they replay.
        """
        keys = [key for key, (code, _) in self._items.items() if code.threads or not threads_only]
        for key in keys:
            self._evict(key)
        return len(keys)

    def _evict(self, key: Key) -> None:
        if execution := self.take(key):
            execution.close()
