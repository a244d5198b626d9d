"""The effects of a simulated task's failed calls, which an identical call must not repeat."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

DECLARED = ""
"""Stands for a step's declared effect. No other effect has this name."""


@dataclass
class SentEffect:
    """An effect that has happened, or may have."""

    #: Its handler, name and request.
    identity: tuple[str, str, Any]
    key: str
    is_confirmed: bool = False


class FailedEffects:
    def __init__(self) -> None:
        self._effects: list[SentEffect] = []

    def add(self, effect: SentEffect) -> None:
        self._effects.append(effect)

    def has_other_captures(self, handler: str, request: tuple[Any, Any]) -> bool:
        """Returns whether a declared effect has these arguments, but none these captured values."""
        identities = (it.identity for it in self._effects)
        declared = [it[2] for it in identities if it[:2] == (handler, DECLARED)]
        return request not in declared and any(args == request[0] for args, _ in declared)

    def take(self, identity: tuple[str, str, Any]) -> SentEffect | None:
        """Removes and returns the oldest identical effect."""
        found = next((it for it in self._effects if it.identity == identity), None)
        if found:
            self._effects.remove(found)
        return found
