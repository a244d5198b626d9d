"""A task's budget and permissions in a test run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any

from .._worker.costs import COUNTED
from ..types import Json
from ._handlers import matches

ONE = 1_000_000
"""Amounts are in millionths, as on the server, so that sums are exact."""

_UNSHARED = ("failures", "repeats", "idle_steps")
"""The meters that count within each task."""

Reservation = list[tuple["Lease", str, int]]


class Exceeded(Exception):
    """An attempt does not fit into a limit."""

    def __init__(self, lease: Lease, meter: str) -> None:
        bound, self.action = lease.limits[meter]
        self.lease = lease
        super().__init__(f"its lease allows {bound / ONE:g} {meter}")


class Lease:
    """Its terms also apply to child tasks. `on_limit` holds, fails or cancels its task."""

    def __init__(
        self, terms: Json, parent: Lease | None, on_limit: Callable[[Exceeded, str], None]
    ) -> None:
        self.terms, self.on_limit = terms, on_limit
        self._chain: list[Lease] = [self, *(parent._chain if parent else ())]
        bounds = {meter: _bound(limit) for meter, limit in terms.get("limits", {}).items()}
        #: The amount at which each meter stops the task, and the action.
        self.limits = {meter: bound for meter, bound in bounds.items() if bound}
        self._spent: Counter[str] = Counter()
        self._reserved: Counter[str] = Counter()
        self._calls: Counter[str] = Counter()

    def requires_approval(self, effect: str) -> bool:
        return any(effect in names for names in self._lists("approve"))

    def allows_effect(self, effect: str) -> bool:
        return effect == "none" or all(effect in names for names in self._lists("effects"))

    def allows_source(self, name: str) -> bool:
        return all(matches(patterns, name) for patterns in self._lists("data"))

    def forbidden_tool(self, handler: str | None, queue: str) -> str | None:
        """A list restricts only the kinds that it names, unless it is empty."""
        for tools in self._lists("tools"):
            queues = [it for it in tools if it.startswith("queue:")]
            handlers = [it for it in tools if it not in queues]
            if handler and (handlers or not tools) and not matches(handlers, handler):
                return f"handler `{handler}`"
            if queues and not matches(queues, f"queue:{queue}"):
                return f"queue `{queue}`"
        return None

    def check_repeat(self, fingerprint: str, *, counts: bool) -> None:
        if "repeats" in self.limits and self._calls[fingerprint] + ONE > self.limits["repeats"][0]:
            raise Exceeded(self, "repeats")
        self._calls[fingerprint] += ONE * counts

    def allowance(self, estimate: Mapping[str, Any], seconds: float) -> Reservation | None:
        """Returns what an attempt must reserve, or `None` while other attempts have reserved it."""
        needs = {meter: _amount(it) for meter, it in estimate.items()} | {"attempts": ONE}
        reservation: Reservation = []
        for lease, meter in self._meters():
            left, need = lease._left(meter), needs.get(meter)
            if meter == "repeats" or need == 0:
                continue
            if left < (need or 1):
                raise Exceeded(lease, meter)
            if (free := left - lease._reserved[meter]) < (need or 1):
                return None
            if meter not in _UNSHARED:
                most = _amount(seconds) if meter == "seconds" else need or free
                reservation.append((lease, meter, min(most, free)))
        least = {meter: amount for _, meter, amount in sorted(reservation, key=lambda it: -it[2])}
        return [(lease, meter, least[meter]) for lease, meter, _ in reservation]

    def reserve(self, reservation: Reservation, sign: int = 1) -> None:
        for lease, meter, amount in reservation:
            lease._reserved[meter] += sign * amount

    def charge(self, cost: Mapping[str, float]) -> None:
        for meter, amount in cost.items():
            for lease in [self] if meter in _UNSHARED else self._chain:
                lease._spent[meter] += _amount(amount)

    def checkpoint(self) -> None:
        self._spent["idle_steps"] = 0

    def excess(self, cost: Mapping[str, float]) -> Exceeded | None:
        for lease, meter in self._meters():
            if _amount(cost.get(meter, 0)) > max(lease._left(meter), 0):
                return Exceeded(lease, meter)
        return None

    def limited(self) -> list[str]:
        return sorted({meter for _, meter in self._meters()} - COUNTED)

    def unspent(self) -> dict[str, int]:
        """Returns the remainder of each meter's tightest limit."""
        left = [(max(lease._left(meter), 0), meter) for lease, meter in self._meters()]
        return {meter: it for it, meter in sorted(left, reverse=True) if meter not in COUNTED}

    def _left(self, meter: str) -> int:
        return self.limits[meter][0] - self._spent[meter]

    def _meters(self) -> list[tuple[Lease, str]]:
        pairs = ((lease, meter) for lease in self._chain for meter in lease.limits)
        return [(lease, meter) for lease, meter in pairs if lease is self or meter not in _UNSHARED]

    def _lists(self, term: str) -> list[list[str]]:
        given = (lease.terms[term] for lease in self._chain if term in lease.terms)
        return [[it] if isinstance(it, str) else it for it in given]


def _amount(value: Any) -> int:
    return round(float(value) * ONE)


def _bound(limit: Any) -> tuple[int, str] | None:
    limit = limit if isinstance(limit, dict) else {"limit": limit}
    bounds = [("limit", limit.get("then", "pause")), ("ask", "pause")]
    given = [(_amount(limit[name]), action) for name, action in bounds if name in limit]
    return min(given, key=lambda bound: bound[0], default=None)
