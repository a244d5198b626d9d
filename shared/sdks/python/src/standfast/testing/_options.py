"""The options that the test kit knows, so that it never ignores one that could matter."""

from __future__ import annotations

from ..types import Json
from ._script import NotSimulated

_SIMULATED = {
    "retry": "max_attempts backoff factor max_backoff max_elapsed",
    "timeout": "attempt heartbeat queue total",
    "approval": "if expires on_expiry",
    "effect": "class",
    "cost": "estimate",
    "concurrency": "max key",
    "rate": "limit per key burst weight",
    "lease": "for tools effects approve data limits",
    "deadline": "in at then",
    "start": "in at",
    "debounce": "period max",
}
"""The fields that affect a run, by option."""

_IRRELEVANT = {
    # A scripted decision stands for all the approvers that it needs.
    "approval": "by quorum owner remind unattended says scope evidence uncertain consequences",
    "effect": "target says",
    "lease": "standing",
    # A run has one tenant.
    "concurrency": "shared",
    "rate": "shared",
    # A worker is always free, and no other task is submitted.
    "start": "expires",
    "debounce": "key",
}


def check_fields(owner: str, options: Json) -> None:
    for option, simulated in _SIMULATED.items():
        if isinstance(fields := options.get(option), dict):
            known = f"{simulated} {_IRRELEVANT.get(option, '')}".split()
            if unknown := fields.keys() - known:
                raise NotSimulated(f"`{option}.{min(unknown)}` of {owner}, which may be misspelled")
