"""Repeats the IDs of saved checkpoints, from which LangGraph derives those of interrupts.

A run that was not saved gets new IDs, so that a rewind or fork never overwrites a checkpoint.
"""

from __future__ import annotations

import importlib
import uuid
from typing import Any

from langgraph.checkpoint.base.id import uuid6

from .._functions.clock import unrecorded
from ._internals import CHECKPOINT_MODULE
from ._runs import GraphRun
from ._scopes import active


def cover_checkpoint_ids() -> None:
    """Idempotent. IDs only grow within a process, so no task's clock may move them ahead."""
    module: Any = importlib.import_module(CHECKPOINT_MODULE)
    module.uuid6 = _next_id


@unrecorded()
def _next_id(*args: Any, **kwargs: Any) -> uuid.UUID:
    if not isinstance(run := active.get(), GraphRun):
        return uuid6(*args, **kwargs)
    used, saved = run.unsaved_ids.setdefault(run.owner, []), run.saved_ids
    if saved:
        id = uuid.UUID(saved.popleft())
        if not saved:  # Changed code may need more, and they must precede the next run's.
            saved.append(str(uuid.UUID(int=id.int + 1)))
    else:
        id = uuid6(*args, **kwargs)
    used.append(str(id))
    return id
