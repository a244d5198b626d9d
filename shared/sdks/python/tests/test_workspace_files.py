"""The local side of workspaces, with the vectors that all workers share. Needs no server."""

from __future__ import annotations

import json
import os
import tempfile
import unittest
from pathlib import Path
from typing import Any
from unittest import mock

from standfast import Permanent, StandfastError
from standfast._workspace import index
from standfast._workspace.directory import Directory
from standfast._workspace.folder import Folder

VECTORS = json.loads(
    (Path(__file__).resolve().parents[3] / "workspace/vectors/changes.json").read_bytes()
)
MTIME_NS = VECTORS["mtime_ms"] * 1_000_000


def encode(stream: list[Any]) -> bytes:
    compact: dict[str, Any] = {"ensure_ascii": False, "separators": (",", ":")}
    parts = (p if isinstance(p, str) else json.dumps(p, **compact) + "\n" for p in stream)
    return "".join(parts).encode()


def listing(root: Path) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for parent, directories, files in os.walk(root):
        for path in (Path(parent, name) for name in directories + files):
            item = found[str(path.relative_to(root))] = {}
            if path.is_symlink():
                item["target"] = os.readlink(path).replace(str(root), "$ROOT")
            elif path.is_file():
                item["text"] = path.read_bytes().decode().replace(str(root), "$ROOT")
                item |= {"executable": True} if path.stat().st_mode & 0o100 else {}
    return found


def arrange(root: Path, wanted: dict[str, Any]) -> None:
    """Makes a directory match a listing. Files are edited in place, and keep their time."""
    current = listing(root)
    for name, old in sorted(current.items(), reverse=True):
        if old != wanted.get(name) and not ("text" in old and "text" in wanted.get(name, {})):
            (os.unlink if old else os.rmdir)(root / name)
    for name, item in sorted(wanted.items()):
        path = root / name
        if item == current.get(name):
            continue
        if "target" in item:
            path.symlink_to(item["target"])
        elif "text" in item:
            path.write_bytes(item["text"].encode())
            path.chmod(0o755 if item.get("executable") else 0o644)
            os.utime(path, ns=(MTIME_NS, MTIME_NS))
        else:
            path.mkdir()


class WorkspaceFiles(unittest.TestCase):
    def setUp(self) -> None:
        temporary = tempfile.TemporaryDirectory()
        self.addCleanup(temporary.cleanup)
        self.parent = Path(temporary.name).resolve()

    def directory(self, files: dict[str, Any]) -> Directory:
        directory = Directory(self.parent)
        arrange(directory.path, files)
        directory.spool_changes()
        return directory

    def test_streams_are_applied(self) -> None:
        for case in VECTORS["changes"] + VECTORS["downloads"]:
            with self.subTest(case["name"]):
                directory = self.directory(case["before"])
                directory.spool.write_bytes(encode(case["stream"]))
                directory.apply_spool("snapshot")
                self.assertEqual(listing(directory.path), case["after"])
                self.assertTrue(directory.is_unchanged())
                for record in case["stream"]:
                    if isinstance(record, dict) and record["type"] == "file":
                        mtime = (directory.path / record["path"]).stat().st_mtime_ns
                        self.assertEqual(mtime == MTIME_NS, "root" not in record)

    def test_streams_are_produced(self) -> None:
        for case in VECTORS["changes"]:
            with self.subTest(case["name"]):
                directory = self.directory(case["before"])
                arrange(directory.path, case["after"])
                self.assertTrue(directory.spool_changes())
                start, *rest = case["stream"]
                expected = encode([{**start, "root": str(directory.path)}, *rest])
                self.assertEqual(directory.spool.read_bytes(), expected)
                self.assertFalse(directory.spool_changes())

    def test_invalid_streams_write_nothing_outside(self) -> None:
        for case in VECTORS["invalid"]:
            with self.subTest(case["name"]):
                directory = self.directory({})
                stream = encode(case["stream"]).replace(b"$OUTSIDE", bytes(self.parent))
                directory.spool.write_bytes(stream)
                with self.assertRaisesRegex(StandfastError, "malformed"):
                    directory.apply_spool("snapshot")
                directory.delete()
                self.assertEqual(os.listdir(self.parent), [])

    def test_rapid_edits_of_the_same_size_are_all_found(self) -> None:
        directory = self.directory({})
        for number in range(10, 40):
            arrange(directory.path, {"file": {"text": str(number)}})
            self.assertTrue(directory.spool_changes())

    def test_limits_are_checked_before_anything_is_read(self) -> None:
        own = [index.ENTRIES_MAX, index.TOTAL_BYTES_MAX, index.FILE_BYTES_MAX]
        self.assertEqual(own, list(VECTORS["limits"].values()))
        directory = self.directory({})
        for number in range(5):
            with (directory.path / str(number)).open("wb") as sparse:
                sparse.truncate(index.FILE_BYTES_MAX)
        with self.assertRaisesRegex(Permanent, "2684354560 bytes, and the limit is 2 GiB; delete"):
            directory.spool_changes()

    def test_special_files_are_left_out_and_a_replaced_directory_is_not_followed(self) -> None:
        directory = self.directory({})
        os.mkfifo(directory.path / "pipe")
        self.assertFalse(directory.spool_changes())
        directory.path.rename(self.parent / "moved")
        directory.path.symlink_to(self.parent / "moved")
        with self.assertRaisesRegex(Permanent, "removed or replaced"):
            directory.spool_changes()
        directory.delete()
        self.assertEqual(list(listing(self.parent)), ["moved", "moved/pipe"])

    def test_only_the_folders_of_dead_workers_are_removed(self) -> None:
        with mock.patch.dict(os.environ, STANDFAST_WORKSPACE_DIR=str(self.parent)):
            live, dead, own = Folder(), Folder(), Folder()
        self.assertEqual(own.path.stat().st_mode & 0o777, 0o700)
        read_only = Directory(dead.path).path
        (read_only / "file").touch()
        read_only.chmod(0o500)
        dead._lock.close()  # As the kernel does for a killed process.
        own.remove_abandoned()
        self.assertEqual(set(self.parent.iterdir()), {live.path, own.path})
        live.close()
        own.close()
        self.assertEqual(os.listdir(self.parent), [])
