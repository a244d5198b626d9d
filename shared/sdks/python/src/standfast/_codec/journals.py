"""Tells the codec when it serves a journal from before values had to keep their types."""

from __future__ import annotations

from .._functions.versions import RUNTIME, Since
from .._worker.state import current


def is_old_journal() -> bool:
    """Whether this is task code that must convert values as it did when it made its calls."""
    return getattr(current.get(), "runtime", RUNTIME) < Since.EXACT_VALUES
