"""One local copy of a task's workspace. All methods block."""

from __future__ import annotations

import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path

from ..errors import AttemptEnded, Permanent
from .folder import remove
from .index import Index, scan, wait_for_tick
from .stream import restore, write_changes


class Directory:
    def __init__(self, folder: Path) -> None:
        self.path = Path(tempfile.mkdtemp(prefix="", dir=folder))
        #: Holds a change stream on its way to or from the server.
        self.spool = self.path.with_suffix(".changes")
        #: The snapshot that the index describes.
        self.snapshot: str | None = None
        self._index: Index = {}
        # A cancelled attempt leaves its thread running, so `delete` must stop it and wait.
        self._busy = threading.Lock()
        self._is_deleted = False

    def is_unchanged(self) -> bool:
        try:
            return scan(self.path) == self._index
        except (OSError, Permanent):
            return False

    def apply_spool(self, snapshot: str) -> None:
        """Applies the downloaded changes, which lead to `snapshot`."""
        with self._busy:
            with self.spool.open("rb") as stream:
                self._run(restore(self.path, stream))
            self._index, self.snapshot = scan(self.path), snapshot
            wait_for_tick(self.spool)
            self.spool.unlink()

    def spool_changes(self) -> bool:
        """Writes the changes since the last scan to the spool. Returns whether there are any."""
        with self._busy:
            current = scan(self.path)
            if current == self._index:
                return False
            wait_for_tick(self.spool)
            with self.spool.open("wb") as out:
                self._run(write_changes(self.path, self._index, current, out))
            self._index = current
            return True

    def delete(self) -> None:
        self._is_deleted = True
        with self._busy:
            remove(self.path)
            remove(self.spool)

    def _run(self, changes: Iterator[None]) -> None:
        for _ in changes:
            if self._is_deleted:
                raise AttemptEnded("the workspace was discarded")
