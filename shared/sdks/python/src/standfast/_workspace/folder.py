"""The private folder in which one worker keeps its workspaces.

The worker holds a lock on a file in it, which the kernel releases when the process dies. Another
worker can then delete the folder.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import sys
import tempfile
from pathlib import Path

from ..errors import Permanent
from .index import is_directory

if sys.platform != "win32":
    import fcntl

PREFIX = "standfast-py-"


class Folder:
    def __init__(self) -> None:
        if sys.platform == "win32":
            raise Permanent("workspaces need a worker on Linux or macOS")
        parent = Path(os.environ.get("STANDFAST_WORKSPACE_DIR") or tempfile.gettempdir()).resolve()
        parent.mkdir(parents=True, exist_ok=True)
        self.path = Path(tempfile.mkdtemp(prefix=PREFIX, dir=parent))
        # The file gets its name once it is locked, so nobody takes this folder for abandoned.
        self._lock = (self.path / "lock.new").open("wb")
        fcntl.flock(self._lock, fcntl.LOCK_EX)
        (self.path / "lock.new").rename(self.path / "lock")

    def remove_abandoned(self) -> None:
        """Deletes the folders that this user's dead workers left beside this one."""
        for other in self.path.parent.glob(f"{PREFIX}*"):
            with contextlib.suppress(OSError):
                if other != self.path and is_directory(other) and _is_own(other):
                    with (other / "lock").open("r+b") as lock:
                        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                        _remove_folder(other)

    def close(self) -> None:
        with self._lock:
            _remove_folder(self.path)


def _is_own(path: Path) -> bool:
    return path.lstat().st_uid == os.geteuid()


def _remove_folder(path: Path) -> None:
    """Removes the lock last, so that another worker finishes the job after a crash."""
    with contextlib.suppress(OSError):
        for entry in path.iterdir():
            if entry.name != "lock":
                remove(entry)
        if os.listdir(path) == ["lock"]:
            remove(path)


def remove(path: Path) -> None:
    """Removes as much of a file or tree as possible."""
    with contextlib.suppress(OSError, RecursionError):
        if not is_directory(path):
            path.unlink()
            return
        try:
            shutil.rmtree(path)
        except PermissionError:  # Some tools, such as Go, create read-only directories.
            path.chmod(0o700)
            for parent, names, _ in os.walk(path):
                for child in filter(is_directory, (Path(parent, name) for name in names)):
                    child.chmod(0o700)
            shutil.rmtree(path, ignore_errors=True)
