"""A task's completion conditions, and the subset of CEL in which the kit evaluates conditions."""

from __future__ import annotations

import ast
import hashlib
import operator
import re
from collections.abc import Callable, Mapping
from typing import Any

from ..types import Json
from ._script import NotSimulated

_TOKEN = re.compile(
    r""""(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|-?\d+(?:\.\d+)?|\w+|[<>=!]=|&&|\|\||\S"""
)
_LITERALS = {"true": True, "false": False, "null": None}
_COMPARISONS: dict[str, Callable[[Any, Any], Any]] = {
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}
_ERROR: Any = object()
"""The value of a missing field. As in CEL, only `&&`, `||` and `has` can absorb it."""


def unmet_condition(
    plan: Json, input: Any, entries: list[Json], artifacts: Mapping[str, bytes]
) -> str | None:
    """Returns why a task cannot complete. `entries` has its calls and its function."""
    for name in plan.get("artifacts", ()):
        if name not in artifacts:
            return f"the required artifact `{name}` does not exist"
    if (text := plan.get("complete_when")) is None:
        return None
    files = {
        name: {"bytes": len(content), "sha256": hashlib.sha256(content).hexdigest()}
        for name, content in artifacts.items()
    }
    steps = {it["step"]: {"status": it["status"], "output": it.get("output")} for it in entries}
    names = {"input": input, "steps": steps, "artifacts": files}
    return None if _Condition(text, names).value() is True else f"`complete_when` is false: {text}"


def is_false(text: str, names: Json) -> bool:
    """An error, such as a missing field, is not false."""
    return _Condition(text, names).value() is False


class _Condition:
    """Evaluates the part of CEL that has fields, comparisons, logic, `has` and `size`."""

    def __init__(self, text: str, names: Json) -> None:
        self._text, self._names = text, names
        self._tokens: list[str] = _TOKEN.findall(text)[::-1]

    def value(self) -> Any:
        value = self._either()
        if self._tokens:
            raise self._unknown()
        return value

    def _either(self) -> Any:
        return self._chain("||", lambda: self._chain("&&", self._comparison))

    def _chain(self, symbol: str, operand: Callable[[], Any]) -> Any:
        values, decisive = [operand()], symbol == "||"
        while self._take(symbol):
            values.append(operand())
        if len(values) == 1:
            return values[0]
        if any(value is decisive for value in values):
            return decisive
        return not decisive if all(isinstance(value, bool) for value in values) else _ERROR

    def _comparison(self) -> Any:
        left = self._value()
        if not (symbol := next((it for it in _COMPARISONS if self._take(it)), None)):
            return left
        right = self._value()
        try:
            return _ERROR if _ERROR in (left, right) else _COMPARISONS[symbol](left, right)
        except TypeError:
            return _ERROR

    def _value(self) -> Any:
        if self._take("!"):
            return not value if isinstance(value := self._value(), bool) else _ERROR
        value = self._primary()
        while self._tokens and self._tokens[-1] in ".[":
            key: Any = self._next() if self._next() == "." else self._enclosed("]")
            try:
                value = value[key] if isinstance(value, (dict, list)) else _ERROR
            except (LookupError, TypeError):
                value = _ERROR
        return value

    def _primary(self) -> Any:
        token = self._next()
        if token == "(":
            return self._enclosed(")")
        if token == "has" and self._take("("):
            return self._enclosed(")") is not _ERROR
        if token == "size" and self._take("("):
            value = self._enclosed(")")
            return len(value) if isinstance(value, (str, list, dict)) else _ERROR
        if token in (known := _LITERALS | self._names):
            return known[token]
        if re.match(r"""["']|-?\d""", token):
            return ast.literal_eval(token)
        raise self._unknown()

    def _enclosed(self, end: str) -> Any:
        value = self._either()
        if not self._take(end):
            raise self._unknown()
        return value

    def _take(self, token: str) -> bool:
        return self._tokens[-1:] == [token] and bool(self._tokens.pop())

    def _next(self) -> str:
        if not self._tokens:
            raise self._unknown()
        return self._tokens.pop()

    def _unknown(self) -> NotSimulated:
        return NotSimulated(f"the condition `{self._text}`")
