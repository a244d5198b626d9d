"""Parses durations and times with the server's grammar."""

from __future__ import annotations

import math
import re
from datetime import datetime, timedelta
from typing import Any

_Units = dict[str, int]
"""The length of each unit in milliseconds, by a pattern for its names, in descending order."""

_PLAIN: _Units = {
    "w|weeks?": 604_800_000,
    "d|days?": 86_400_000,
    "h|hrs?|hours?": 3_600_000,
    "m|mins?|minutes?": 60_000,
    "s|secs?|seconds?": 1000,
    "ms|milliseconds?": 1,
}
_ISO_DATE: _Units = {"W": 604_800_000, "D": 86_400_000}
_ISO_TIME: _Units = {"H": 3_600_000, "M": 60_000, "S": 1000}


def _terms(units: _Units) -> str:
    return "".join(rf"(?:([0-9]+(?:\.[0-9]+)?) *(?:{names}) *)?" for names in units)


_PATTERN = re.compile(
    f"(?=.)(?:{_terms(_PLAIN)}|P(?=.){_terms(_ISO_DATE)}(?:T(?=.){_terms(_ISO_TIME)})?)"
)
_GROUP_MS = [*_PLAIN.values(), *_ISO_DATE.values(), *_ISO_TIME.values()]


def parse_time(text: str) -> datetime:
    return datetime.fromisoformat(text.replace("Z", "+00:00"))


def duration_field(value: Any) -> Any:
    if isinstance(value, timedelta):
        value = value.total_seconds()
    is_seconds = type(value) in (int, float) and math.isfinite(value)
    return f"{round(value * 1000)}ms" if is_seconds else value


def parse_duration(duration: Any) -> timedelta:
    """Also accepts seconds and a `timedelta`."""
    text = str(duration_field(duration))
    if not (match := _PATTERN.fullmatch(text)):
        raise ValueError(
            f"invalid duration {text!r}: expected a form such as 90s, 1h30m, 5 minutes or PT5M"
        )
    terms = zip(match.groups("0"), _GROUP_MS, strict=True)
    return timedelta(milliseconds=sum(int(float(number) * unit + 0.5) for number, unit in terms))
