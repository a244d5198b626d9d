"""Detects a directory's changes from metadata alone.

Every write changes a file's `ctime`, which programs cannot set. Only a write in the same clock tick
as the previous one could go unnoticed, and `wait_for_tick` rules that out.
"""

from __future__ import annotations

import os
import stat
import time
from pathlib import Path
from typing import NamedTuple

from ..errors import Permanent

ENTRIES_MAX = 200_000
TOTAL_BYTES_MAX = 2 << 30
FILE_BYTES_MAX = 512 << 20
"""The server's limits. Checking them here avoids an upload that would be rejected."""

TICK_SECONDS_MAX = 3.0
"""The longest wait for a tick. The coarsest file systems count in steps of two seconds."""

_REMEDY = (
    "delete caches and build output before the step returns, or keep them outside the workspace"
)


class File(NamedTuple):
    size: int
    executable: bool
    mtime_ms: int
    ctime_ns: int
    inode: int


class Link(NamedTuple):
    target: str


DIRECTORY = "directory"

Index = dict[str, File | Link | str]
"""The entries of a directory by relative path. Sockets, pipes and devices are left out."""


def is_directory(path: str | Path) -> bool:
    """Whether a path is a directory, and not a link to one."""
    return os.path.isdir(path) and not os.path.islink(path)


def scan(root: Path) -> Index:
    """Lists a directory without following links, and checks the limits."""
    if not is_directory(root):
        raise Permanent("the workspace directory was removed or replaced; only change its contents")
    index: Index = {}
    total, pending = 0, [""]
    while pending:
        prefix = pending.pop()
        with os.scandir(f"{root}/{prefix}") as entries:
            for entry in entries:
                path = _utf8(prefix + entry.name)
                if entry.is_dir(follow_symlinks=False):
                    index[path] = DIRECTORY
                    pending.append(f"{path}/")
                elif entry.is_symlink():
                    index[path] = Link(_utf8(os.readlink(entry)))
                elif entry.is_file(follow_symlinks=False):
                    index[path] = file = _file(path, entry.stat(follow_symlinks=False))
                    total += file.size
                _check_totals(len(index), total)
    return index


def _file(path: str, status: os.stat_result) -> File:
    if status.st_size > FILE_BYTES_MAX:
        raise Permanent(
            f"workspace file {path!r} has {status.st_size} bytes, and the limit is "
            f"{FILE_BYTES_MAX >> 20} MiB; "
            "delete it before the step returns, or keep it outside the workspace"
        )
    executable = bool(status.st_mode & stat.S_IXUSR)
    mtime_ms = max(status.st_mtime_ns // 1_000_000, 0)
    return File(status.st_size, executable, mtime_ms, status.st_ctime_ns, status.st_ino)


def _check_totals(entries: int, total: int) -> None:
    if entries > ENTRIES_MAX:
        raise Permanent(
            f"the workspace has at least {entries} files and directories, "
            f"and the limit is {ENTRIES_MAX}; {_REMEDY}"
        )
    if total > TOTAL_BYTES_MAX:
        raise Permanent(
            f"the workspace has at least {total} bytes, "
            f"and the limit is {TOTAL_BYTES_MAX >> 30} GiB; {_REMEDY}"
        )


def _utf8(name: str) -> str:
    try:
        name.encode()
    except UnicodeEncodeError:
        raise Permanent(f"workspace name {os.fsencode(name)!r} is not UTF-8; rename it") from None
    return name


def wait_for_tick(probe: Path) -> None:
    """Waits until the file system's clock advances, so that later writes have a new `ctime`."""

    def touch() -> int:
        probe.touch()
        return probe.stat().st_ctime_ns

    first, deadline = touch(), time.monotonic() + TICK_SECONDS_MAX
    while touch() == first and time.monotonic() < deadline:
        time.sleep(0.001)
