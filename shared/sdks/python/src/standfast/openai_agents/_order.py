"""Orders tool results as a plain run does, where a call with an approval ends after a resume."""

from __future__ import annotations

import itertools
import math
from collections.abc import Collection
from typing import Any

from ..types import Json


class ResultOrder:
    def __init__(self) -> None:
        #: How many resumes each call would wait for, by the provider's ID.
        self._waits: dict[str, float] = {}
        self._positions: dict[str, int] = {}
        #: The longest wait of each response.
        self._longest = [0]

    @property
    def resumes(self) -> int:
        return sum(self._longest)

    def add_response(self, output: list[Json], handoffs: Collection[str]) -> None:
        self._longest.append(0)
        for position, call in enumerate(it for it in output if "call_id" in it):
            self._positions[call["call_id"]] = position
            if call.get("name") in handoffs:
                self._waits[call["call_id"]] = math.inf

    def note(self, call_id: str, resumes: int) -> None:
        if resumes:
            self._waits[call_id], self._longest[-1] = resumes, max(self._longest[-1], resumes)

    def sorted(self, items: Any) -> Any:
        """Takes input items or run items, and sorts each group of adjacent results."""
        if not isinstance(items, list) or not self.resumes:
            return items
        groups = itertools.groupby(items, lambda item: bool(_call_id(item)))
        return [item for _, group in groups for item in sorted(group, key=self._rank)]

    def _rank(self, item: Any) -> tuple[float, int]:
        """Only after a resume does the SDK follow the order of the response."""
        wait = self._waits.get(id := _call_id(item), 0)
        return wait, self._positions.get(id, 0) if 0 < wait < math.inf else 0


def _call_id(item: Any) -> str:
    """Returns an empty string unless the item is a result."""
    raw = getattr(item, "raw_item", item)
    is_result = isinstance(raw, dict) and str(raw.get("type")).endswith("_call_output")
    return str(raw.get("call_id", "")) if is_result else ""
