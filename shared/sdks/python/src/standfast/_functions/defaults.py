"""The default arguments of a definition, which its worker announces and an approval covers."""

from __future__ import annotations

import inspect
from collections.abc import Iterable, Iterator
from typing import Any

from .._codec.cards import NOT_DATA, Card, shortened
from .._codec.encoding import Invalid
from ..errors import UsageError
from ..middleware import INJECTED
from ..types import Json


def _declared(signature: inspect.Signature) -> Iterator[tuple[str, Any]]:
    for parameter in signature.parameters.values():
        if parameter.default is not INJECTED and parameter.default is not parameter.empty:
            yield parameter.name, parameter.default


def default_arguments(signature: inspect.Signature, fields: Iterable[tuple[str, Any]] = ()) -> Json:
    """Returns the defaults that a call which omits them runs with, and those of some fields."""
    described: Json = {}
    for name, value in (*_declared(signature), *fields):
        try:
            described[name] = Card().describe(value)
        except Invalid:  # A field's factory, or a default that `check_defaults` refuses.
            described[name] = f"{getattr(value, '__name__', type(value).__name__)}()"
    return shortened({name: data for name, data in described.items() if data is not NOT_DATA})


def check_defaults(owner: str, signature: inspect.Signature) -> None:
    """Refuses an approval if a default could change without changing the approver's card."""
    for name, value in _declared(signature):
        try:
            Card().describe(value)
        except Invalid as error:
            raise UsageError(
                f"an approval of {owner} cannot store the default of `{name}{error.path}`: "
                f"{error}. Default to `None`, and look the object up in the function's body"
            ) from None
