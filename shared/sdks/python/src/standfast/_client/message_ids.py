"""Chooses the deduplication ID of a message whose sender gave none."""

from __future__ import annotations

import hashlib
import weakref
from collections import Counter
from typing import Any

from .._codec import dumps
from .._worker.state import AttemptState, current
from .plans import idempotency_key

_sent: weakref.WeakKeyDictionary[AttemptState, Counter[str]] = weakref.WeakKeyDictionary()


def message_id(given: object, content: Any, tenant: str | None) -> str:
    """In a step, the ID is the same in every attempt, so that a retry sends nothing twice."""
    if given is not None or not isinstance(attempt := current.get(), AttemptState):
        return idempotency_key(given)
    claim, sent = attempt.claim, _sent.setdefault(attempt, Counter())
    content = [tenant, content] if tenant else content
    digest = hashlib.sha256(dumps([claim["task"], claim["step"], content])).hexdigest()[:32]
    sent[digest] += 1
    return f"step-{digest}-{sent[digest]}"
