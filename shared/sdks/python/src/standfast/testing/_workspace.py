"""A task's workspace in a test run."""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path


class LocalWorkspace:
    """A temporary directory that loses the changes of failed attempts. Created on first use."""

    _root: tempfile.TemporaryDirectory[str] | None = None

    def open(self) -> Path:
        self._root = self._root or tempfile.TemporaryDirectory(prefix="standfast-")
        self._path = Path(self._root.name, "workspace")
        self._path.mkdir(exist_ok=True)
        self._backup = tempfile.TemporaryDirectory(dir=self._root.name)
        shutil.copytree(self._path, Path(self._backup.name, "before"), symlinks=True)
        return self._path

    def finish(self, *, succeeded: bool) -> None:
        with self._backup as backup:
            if not succeeded:
                self._path.rename(Path(backup, "failed"))
                Path(backup, "before").rename(self._path)

    def close(self) -> None:
        if self._root:
            self._root.cleanup()
