"""The cost of an attempt by meter: money, and anything else that a lease can limit."""

from __future__ import annotations

import re
import threading
from collections.abc import Mapping
from decimal import Decimal
from fractions import Fraction

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")

COUNTED = {"seconds", "attempts", "failures", "repeats", "idle_steps"}
"""Meters that the server counts itself. It rejects a heartbeat that reports one."""

AMOUNT_MAX = 1_000_000_000
"""The server's limit on any amount."""

Amount = Decimal | float | str


def amounts(
    usd: Amount | None, usd_micros: int | None, usage: Mapping[str, Amount]
) -> dict[str, Fraction]:
    """Converts amounts to exact fractions, reading 0.1 as a decimal number."""
    given = {name: Fraction(str(amount)) for name, amount in usage.items()}
    if usd is None and usd_micros is None:
        return given
    return {"usd": Fraction(str(usd or 0)) + Fraction(usd_micros or 0) / 1_000_000} | given


def _millionths(amount: Fraction) -> int:
    """Rounds halves up, so that adding whole millionths never changes the rounding."""
    return int(amount * 1_000_000 + Fraction(1, 2))


class Costs:
    """The running total of one attempt. Thread-safe."""

    def __init__(self) -> None:
        self._total: dict[str, Fraction] = {}
        self._adding = threading.Lock()
        #: The estimates of unfinished calls, which count if the attempt ends before they do.
        self.unsettled: dict[object, Mapping[str, Fraction]] = {}

    def add(self, more: Mapping[str, Fraction]) -> None:
        """Adds all amounts, or none if one is invalid."""
        with self._adding:
            self._total = self._with(more)

    def total(self, more: Mapping[str, Fraction] | None = None) -> dict[str, float]:
        """Returns the total plus `more`. Only the sum is rounded, to millionths."""
        if not self._total and not more:
            return {}
        total = self._with(more or {})
        millionths = {name: _millionths(amount) for name, amount in total.items()}
        return {name: amount / 1_000_000 for name, amount in millionths.items() if amount}

    def reported(self) -> dict[str, float]:
        """Like `total`, with the meters that were reported as zero. Others cost their estimate."""
        owed: dict[str, Fraction] = {}
        for estimate in self.unsettled.copy().values():
            owed |= {name: owed.get(name, 0) + amount for name, amount in estimate.items()}
        return dict.fromkeys(self._total, 0.0) | self.total(owed)

    def _with(self, more: Mapping[str, Fraction]) -> dict[str, Fraction]:
        total = dict(self._total)
        for name, amount in more.items():
            if not NAME.fullmatch(name) or name in COUNTED:
                raise ValueError(f"{name!r} is not a meter that a handler can report")
            if amount < 0:
                raise ValueError("a cost cannot be negative")
            total[name] = total.get(name, Fraction()) + amount
            if total[name] > AMOUNT_MAX:
                raise ValueError(f"{name} is more than {AMOUNT_MAX}")
        return total
