"""The IDs and fingerprints that match a call to its journal entry."""

from __future__ import annotations

import functools
import hashlib
import json
import re
from typing import Any

STEM_CHARS_MAX = 53
"""Leaves room for a counter within the 64 characters of a step ID."""

_serialize = json.JSONEncoder(ensure_ascii=False, sort_keys=True, separators=(",", ":")).encode


class CallIds:
    """The counters of one function."""

    def __init__(self, step: str) -> None:
        self._prefix = () if step == "main" else (step,)
        self._counts: dict[str, int] = {}

    def next(self, *path: str) -> str:
        """Returns the next ID for a name, which follows its scopes in `path`."""
        stem = valid_name(*self._prefix, *path)
        count = self._counts[stem] = self._counts.get(stem, 0) + 1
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
