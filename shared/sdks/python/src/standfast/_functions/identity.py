"""The IDs and fingerprints that match a call to its journal entry."""

from __future__ import annotations

import base64
import functools
import hashlib
import itertools
import json
import re
from collections.abc import Iterator
from typing import Any

STEM_CHARS_MAX = 53
"""Leaves room for a counter within the 64 characters of a step ID."""

_serialize = json.JSONEncoder(ensure_ascii=False, sort_keys=True, separators=(",", ":")).encode


class CallIds:
    """The counters of one function."""

    def __init__(self, step: str, verbatim: str = "") -> None:
        """`verbatim` is put before each ID as it is."""
        self._verbatim = verbatim
        self._prefix = () if step == "main" else (step,)
        self._counters: dict[str, Iterator[int]] = {}

    def stem(self, *path: str) -> str:
        """Returns what precedes the number in the IDs for `path`."""
        return self._verbatim + valid_name(*self._prefix, *path)

    def next(self, *path: str) -> str:
        """Returns the next ID for a name, which follows its scopes in `path`."""
        stem = self.stem(*path)
        count = next(self._counters.setdefault(stem, itertools.count(1)))  # Safe in threads.
        return f"{stem}-{count}"


@functools.lru_cache(maxsize=1024)
def valid_name(*path: str) -> str:
    stem = re.sub(r"[^A-Za-z0-9._-]", "_", ".".join(path))
    if not stem[:1].isalnum():
        stem = f"x{stem}"
    if len(stem) > STEM_CHARS_MAX:
        stem = f"{stem[: STEM_CHARS_MAX - 9]}_{digest(stem.encode())[:8]}"
    return stem


def canonical(target: str, args: Any) -> bytes:
    return _serialize([target, args]).encode()


def digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()[:16]


def token(*parts: str) -> str:
    """Returns a digest of eight characters, for a call's hint."""
    content = "\0".join(parts).encode(errors="replace")
    return base64.b64encode(hashlib.blake2s(content, digest_size=6).digest()).decode()
