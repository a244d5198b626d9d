"""The change stream: one JSON record per line, and after a `file` record the file's bytes.

Both directions are generators that yield after each change, so the caller can stop between them.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any, BinaryIO

from ..errors import StandfastError
from ..types import Json
from .index import DIRECTORY, File, Index, Link, is_directory

VERSION = 1

RECORD_BYTES_MAX = 32 << 10
"""Enough for three paths in which every byte is escaped."""

COPY_BYTES = 1 << 20
"""How much of a file is in memory at a time."""


def write_changes(root: Path, old: Index, new: Index, out: BinaryIO) -> Iterator[None]:
    """Writes the changes between two scans. In sorted order, a directory precedes its contents."""

    def write(kind: str, **fields: Any) -> None:
        record = json.dumps({"type": kind, **fields}, ensure_ascii=False, separators=(",", ":"))
        out.write(record.encode() + b"\n")

    write("start", version=VERSION, root=str(root))
    for path in sorted(old.keys() - new.keys()):
        parent = path.rpartition("/")[0]
        if not parent or new.get(parent) == DIRECTORY:
            write("remove", path=path)
    for path in sorted(path for path, entry in new.items() if old.get(path) != entry):
        match new[path]:
            case File(size, executable, mtime_ms, _, inode):
                write("file", path=path, size=size, executable=executable, mtime_ms=mtime_ms)
                with (root / path).open("rb") as file:
                    # With another inode, the path may have become a link since the scan.
                    if os.fstat(file.fileno()).st_ino != inode or not _copy(file, out, size):
                        raise StandfastError(
                            f"workspace file {path!r} changed while it was saved; "
                            "stop background processes before the step returns"
                        )
            case Link(target):
                write("link", path=path, target=target)
            case _:
                write("directory", path=path)
        yield
    write("end")


def restore(root: Path, stream: BinaryIO) -> Iterator[None]:
    """Applies a stream to a directory, without ever writing through a link."""
    start = _read_record(stream)
    if (start["type"], start.get("version")) != ("start", VERSION):
        raise _malformed(f"expected a `start` record with version {VERSION}")
    checked: set[str] = set()  # The paths that are known to be real directories.
    while (record := _read_record(stream))["type"] != "end":
        kind = record["type"]
        if kind not in ("file", "link", "directory", "remove"):
            raise _malformed(f"unknown record type {kind!r}")
        path = _resolve(root, record["path"], checked)
        if is_directory(path):
            if kind == "directory":
                continue
            checked.clear()  # All of them, since the file system may ignore case.
            shutil.rmtree(path)
        elif os.path.lexists(path):
            os.unlink(path)
        if kind == "file":
            _write_file(root, path, record, stream)
        elif kind == "link":
            os.symlink(_relocate(record["target"], record, root), path)
        elif kind == "directory":
            os.mkdir(path)
        yield
    if stream.read(1):
        raise _malformed("data follows the `end` record")


def _resolve(root: Path, path: str, checked: set[str]) -> str:
    """Returns the absolute form of a path, if it is inside `root`."""
    names = path.split("/")
    if "\0" in path or not {"", ".", ".."}.isdisjoint(names):
        raise _malformed(f"the path {path!r} is not allowed")
    ancestor = str(root)
    for name in names[:-1]:
        ancestor += f"/{name}"
        if ancestor not in checked and not is_directory(ancestor):
            raise _malformed(f"the parent of {path!r} is not a directory")
        checked.add(ancestor)
    return f"{root}/{path}"


def _write_file(root: Path, path: str, record: Json, stream: BinaryIO) -> None:
    mode = 0o777 if record["executable"] else 0o666
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
        if record.get("root"):
            # The new modification time invalidates bytecode that contains the old location.
            file.write(_relocate(stream.read(record["size"]).decode(), record, root).encode())
            return
        if not _copy(stream, file, record["size"]):
            raise _malformed("it ends inside a file")
        file.flush()
        os.utime(file.fileno(), ns=(record["mtime_ms"] * 1_000_000,) * 2)


def _relocate(text: str, record: Json, root: Path) -> str:
    return text.replace(record["root"], str(root)) if record.get("root") else text


def _copy(source: BinaryIO, target: BinaryIO, size: int) -> bool:
    """Copies `size` bytes. Returns whether the source had that many."""
    while size and (chunk := source.read(min(size, COPY_BYTES))):
        size -= target.write(chunk)
    return size == 0


def _read_record(stream: BinaryIO) -> Json:
    try:
        record = json.loads(stream.readline(RECORD_BYTES_MAX))
    except ValueError:
        record = None
    if not isinstance(record, dict) or "type" not in record:
        raise _malformed("expected a record")
    return record


def _malformed(reason: str) -> StandfastError:
    return StandfastError(f"the workspace change stream is malformed: {reason}")
