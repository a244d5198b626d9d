"""Merges a call's options into those of its definition, which are a floor.

The server enforces that rule. This module reports a weaker term where the code asks for it.
"""

from __future__ import annotations

import fnmatch
from collections.abc import Callable, Mapping
from typing import Any, NoReturn

from ._durations import parse_duration
from ._sensitive import combined
from .errors import UsageError
from .types import Json

_EFFECTS = ("none", "idempotent", "checkable", "irreversible")
"""From the weakest guard to the strongest."""

_PERIODS = ("second", "minute", "hour", "day")

_CONDITION = 'to ask only for some calls, define it with approval={"if": "args.cents > 500"}'


def overridden(defined: Mapping[str, Any], given: Mapping[str, Any]) -> Json:
    """Takes options in their short or long form. Raises if `given` weakens `defined`."""
    merged = {**defined, **given}
    for name, merge in _MERGES.items():
        old, new = defined.get(name), given.get(name)
        if old is not None and old is not False:
            merged[name] = old if new is None else merge(old, new)
    if defined.get("effect") is None and given.get("effect") is not None:
        if asks(defined) or defined.get("once") is not None:
            _effect("irreversible", given["effect"])
    return merged


def asks(options: Mapping[str, Any]) -> bool:
    """Whether the options have an approval, perhaps with a condition."""
    return options.get("approval") is not None and options["approval"] is not False


def _refuse(term: str, old: Any, new: Any, advice: str = "") -> NoReturn:
    advice = advice or "put the weakest terms in the definition, and tighten them in other calls"
    raise UsageError(
        f"a call cannot weaken its definition: `{term}` is {old!r} there, but {new!r} here; "
        + advice
    )


def _terms(option: Any, field: str = "") -> Json:
    if isinstance(option, Mapping):
        return dict(option)
    return {field: option} if field else {}


def _names(option: Any) -> list[str]:
    return [option] if isinstance(option, str) else list(option or ())


def _approval(defined: Any, given: Any) -> Json:
    if given is False:
        _refuse("approval", defined or True, given, _CONDITION)
    old, new = _terms(defined), _terms(given)
    is_restricted = "by" in old or old.get("quorum", 1) > 1
    is_weaker: dict[str, Callable[[Any], bool]] = {
        "if": lambda _: "if" not in old,
        "by": lambda it: "by" in old and not {*_names(it)} <= {*_names(old["by"])},
        "quorum": lambda it: it < old.get("quorum", 1),
        "expires": lambda it: "expires" in old and _is_longer(it, old["expires"]),
        # An escalation lets one other person decide alone.
        "on_expiry": lambda it: (
            is_restricted and isinstance(it, Mapping) and it != old.get("on_expiry")
        ),
        "owner": lambda it: it and old.get("owner") is False,
        "unattended": lambda it: it and not old.get("unattended"),
    }
    for field in sorted(new.keys() & is_weaker.keys()):
        if is_weaker[field](new[field]):
            advice = _CONDITION if field == "if" else ""
            _refuse(f"approval.{field}", old.get(field), new[field], advice)
    if not new:
        old.pop("if", None)  # `True` always asks.
    elif "if" in new and new["if"] != old["if"]:
        new["if"] = f"({old['if']}) || ({new['if']})"
    return old | new


def _is_longer(one: Any, other: Any) -> bool:
    try:
        return parse_duration(one) > parse_duration(other)
    except ValueError:  # The server reports an invalid duration.
        return False


def _approvers(defined: Any, given: Any) -> Any:
    if not {*_names(given)} <= {*_names(defined)}:
        _refuse("approvers", defined, given)
    return given


def _effect(defined: Any, given: Any) -> Json:
    old = _terms(defined, "class")
    merged = old | _terms(given, "class")
    first, second = old.get("class"), merged.get("class")
    if first in _EFFECTS and second in _EFFECTS[: _EFFECTS.index(first)]:
        _refuse("effect", first, second)
    return merged


def _once(defined: Any, given: Any) -> Any:
    if _terms(defined, "key") != _terms(given, "key"):
        _refuse("once", defined, given, "omit it, or define a second step under another name")
    return defined


def _limit(option: str, old: Json, new: Json, amounts: tuple[str, ...]) -> Json:
    """Another key or scope is another limit, under which the definition's would not apply."""
    for field in ("key", "shared"):
        if field in new and (new[field] or None) != (old.get(field) or None):
            _refuse(f"{option}.{field}", old.get(field), new[field])
    for field in amounts:
        if _is_higher(new.get(field), old.get(field)):
            _refuse(f"{option}.{field}", old[field], new[field])
    return old | new


def _is_higher(one: Any, other: Any) -> bool:
    return isinstance(one, (int, float)) and isinstance(other, (int, float)) and one > other


def _concurrency(defined: Any, given: Any) -> Json:
    return _limit("concurrency", _terms(defined, "max"), _terms(given, "max"), ("max",))


def _rate(defined: Any, given: Any) -> Json:
    old, new = _terms(defined), _terms(given)
    merged = _limit("rate", old, new, ("limit", "burst"))
    first, second = (f"1 {it}" if it in _PERIODS else it for it in (old["per"], merged["per"]))
    if _is_longer(first, second) or _is_longer(second, first):
        _refuse("rate.per", old["per"], merged["per"])
    if merged.get("weight", 1) != old.get("weight", 1):
        _refuse("rate.weight", old.get("weight", 1), new["weight"])
    return merged


def _lease(defined: Any, given: Any) -> Any:
    if not isinstance(defined, Mapping) or not isinstance(given, Mapping):
        return given
    lease = {**defined, **given}
    for field in {"tools", "effects"} & defined.keys() & given.keys():
        allowed = _names(defined[field])
        for name in _names(given[field]):
            if not (name.startswith("queue:") or any(fnmatch.fnmatch(name, it) for it in allowed)):
                _refuse(f"lease.{field}", defined[field], given[field])
    if "for" in defined.keys() & given.keys() and _is_longer(given["for"], defined["for"]):
        _refuse("lease.for", defined["for"], given["for"])
    if "approve" in defined and "approve" in given:
        lease["approve"] = [*dict.fromkeys(_names(defined["approve"]) + _names(given["approve"]))]
    old, new = defined.get("limits"), given.get("limits")
    if isinstance(old, Mapping) and isinstance(new, Mapping):
        lease["limits"] = {**old, **new}
        for meter in old.keys() & new.keys():
            first, second = _terms(old[meter], "limit"), _terms(new[meter], "limit")
            if _is_higher(second.get("limit"), first.get("limit")):
                _refuse(f"lease.limits.{meter}", first["limit"], second["limit"])
            if isinstance(old[meter], Mapping) or isinstance(new[meter], Mapping):
                lease["limits"][meter] = first | second
    return lease


_MERGES: dict[str, Callable[[Any, Any], Any]] = {
    "approval": _approval,
    "approvers": _approvers,
    "effect": _effect,
    "once": _once,
    "concurrency": _concurrency,
    "rate": _rate,
    "lease": _lease,
    "sensitive": combined,
}
