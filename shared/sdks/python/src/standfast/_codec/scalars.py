"""Parses the standard types whose JSON form is a string, and enums."""

from __future__ import annotations

import base64
import re
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from pathlib import PurePath
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

from .encoding import Invalid, json_form
from .markers import Marker

SCALARS = (Enum, date, time, timedelta, Decimal, Fraction, UUID, PurePath, bytes, bytearray)

_DURATION = re.compile(r"(-)?P(?=.*\d)(?:(\d+)D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:([\d.]+)S)?)?")


def zone_of(value: Any) -> Marker:
    """Returns what ISO 8601 omits: the zone that decides the offset after arithmetic."""
    zone = getattr(value, "tzinfo", None)
    if not isinstance(zone, ZoneInfo) or not zone.key:
        return {}
    return {"zone": zone.key, **({"fold": 1} if value.fold else {})}


def parse(data: Any, cls: Any, marker: Marker) -> Any:
    expected = f"a {cls.__name__}"
    try:
        if issubclass(cls, Enum):
            return _member(data, cls)
        if issubclass(cls, (date, time)):
            expected = f"an ISO 8601 {cls.__name__}"
            if not issubclass(cls, (datetime, time)):
                return cls.fromisoformat(data)
            # Python 3.10 does not accept `Z`.
            value = cls.fromisoformat(re.sub("Z$", "+00:00", data))
            if "zone" not in marker:
                return value
            expected += f" in a known time zone, not {marker['zone']!r}"
            return _in_zone(value, ZoneInfo(marker["zone"]), marker.get("fold", 0))
        if issubclass(cls, timedelta):
            expected = "seconds or an ISO 8601 duration such as PT90S"
            return _duration(data)
        if issubclass(cls, (bytes, bytearray)):
            expected = "a Base64 string"
            return cls(base64.b64decode(data, validate=True))
        return cls(str(data) if issubclass(cls, (Decimal, Fraction)) else str.__str__(data))
    except (ValueError, TypeError, ArithmeticError, LookupError, OSError):
        raise Invalid(f"expected {expected}") from None


def _in_zone(value: Any, zone: ZoneInfo, fold: int) -> Any:
    local = value.replace(tzinfo=zone, fold=fold)
    # The offset differs if an approver edited it, or the zone's rules changed. It then decides.
    is_consistent = isinstance(value, time) or value.utcoffset() in (None, local.utcoffset())
    return local if is_consistent else value.astimezone(zone)


def _member(data: Any, cls: Any) -> Any:
    try:
        return cls(tuple(data) if isinstance(data, list) else data)
    except (ValueError, TypeError):
        for member in cls:
            if json_form(member) == data:
                return member
        raise Invalid(f"expected one of {[member.value for member in cls]}") from None


def _duration(data: Any) -> timedelta:
    match = _DURATION.fullmatch(data) if isinstance(data, str) else None
    if match is None:
        return timedelta(seconds=data)
    days, hours, minutes, seconds = (Fraction(part or 0) for part in match.groups()[1:])
    micros = round((((days * 24 + hours) * 60 + minutes) * 60 + seconds) * 1_000_000)
    return timedelta(microseconds=-micros if match[1] else micros)
