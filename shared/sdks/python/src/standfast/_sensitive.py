"""Validates the `sensitive` option. A name that matches nothing would mask nothing."""

from __future__ import annotations

import difflib
import inspect
from collections import abc
from collections.abc import Iterable, Mapping
from enum import Enum
from typing import Any, Literal, Union

from typing_extensions import is_typeddict

from ._codec import annotations as hints
from ._codec.scalars import SCALARS
from ._handlers import Handler, _awaited, _signature, resolve_annotation
from .types import Json

_PARTS = {"args", "result"}
_FRAMEWORKS = ("agents", "pydantic_ai", "langchain_core", "langgraph")

TYPO_SIMILARITY = 0.75
"""That of two swapped letters in a name of four."""


def sensitive_field(value: Any) -> bool | list[str]:
    if isinstance(value, bool):
        return value
    names = [value] if isinstance(value, str) else value
    if not isinstance(names, (list, tuple, abc.Set)) or not all(type(it) is str for it in names):
        raise TypeError('`sensitive` must be True, or field names such as ["card"]')
    for name in names:
        if not name or set(name) & set("./,"):
            raise ValueError(f"`sensitive` takes single field names of any depth, not {name!r}")
    return sorted(names)


def combined(defined: Any, given: Any) -> bool | list[str]:
    """Sensitive fields add up, so that a caller cannot unmask one."""
    old, new = (sensitive_field(it or []) for it in (defined, given))
    return isinstance(old, bool) or isinstance(new, bool) or sorted({*_names(old), *_names(new)})


def field_names(options: Mapping[str, Any]) -> set[str]:
    """Returns the sensitive names that also have a meaning in other steps."""
    return set(_names(options.get("sensitive"))) - _PARTS


def with_names(options: Mapping[str, Any], names: set[str]) -> Json:
    more = {"sensitive": combined(options.get("sensitive"), names)} if names else {}
    return {**options, **more}


def _names(option: Any) -> list[str]:
    return names if isinstance(names := sensitive_field(option or []), list) else []


class Fields:
    """The field names in a function's arguments and result, as far as its annotations tell."""

    def __init__(self, function: Any, local_types: Mapping[str, Any]) -> None:
        self.names: set[str] = set()
        #: The other name under which a model may store a field.
        self.aliases: dict[str, set[str]] = {}
        #: Whether an annotation allows further names.
        self.is_open = False
        self._seen: list[Any] = []
        signature = _signature(function)
        for name, it in signature.parameters.items():
            annotation = resolve_annotation(it.annotation, function, local_types)
            package = hints.split(annotation).cls.__module__.partition(".")[0]
            is_context = package in _FRAMEWORKS and _is_context(hints.split(annotation).cls)
            if name not in ("self", "cls") and not is_context:
                self.names.add(name)
                self._add(Any if it.kind is it.VAR_KEYWORD else annotation)
        self.has_result = signature.return_annotation is not signature.empty
        if self.has_result:
            result = resolve_annotation(signature.return_annotation, function, local_types)
            self._add(_awaited(result))

    @staticmethod
    def of(handler: Handler) -> Fields:
        return Fields(handler._declared, handler._local_types)

    def _add(self, annotation: Any) -> None:
        cls, arguments, _ = hints.split(annotation)
        if isinstance(cls, hints.Unresolved):
            hints.forget_field_types()
        if annotation in self._seen or cls is Literal or annotation is ...:
            return
        self._seen.append(annotation)
        inner: Iterable[Any] = ()
        if hints.is_open(cls):
            self.is_open = True
        elif cls is Union:
            inner = arguments
        elif is_typeddict(cls) or hints.is_record(cls):
            types = hints.field_types(cls, arguments)
            self.names.update(types)
            self._add_model(cls)
            inner = (*types.values(), *cls.__subclasses__())
        elif hints.is_named_tuple(cls):  # It is stored without its names.
            inner = hints.field_types(cls).values()
        elif hints.is_collection(cls):
            inner = arguments or (Any,)
        elif not issubclass(cls, (*hints.PRIMITIVES, *SCALARS, Enum)):
            self.is_open = True
        for part in inner:
            self._add(part)

    def _add_model(self, cls: Any) -> None:
        self.is_open |= getattr(cls, "model_config", {}).get("extra") == "allow"
        self.names.update(getattr(cls, "model_computed_fields", ()))
        for name, field in hints.pydantic_fields(cls).items():
            forms = name, field.serialization_alias, field.validation_alias
            for form in (names := {it for it in forms if isinstance(it, str)}):
                self.aliases.setdefault(form, set()).update(names)
            self.names |= names

    def checked(self, owner: str, option: Any, *, has_calls: bool = False) -> bool | list[str]:
        """Returns the option with the aliases of its names.

        An unannotated result or a task's calls may have any field, so then only a near miss fails.
        """
        if not (names := _names(option)):
            return bool(option)
        for name in () if self.is_open else sorted({*names} - self.names - _PARTS):
            near = difflib.get_close_matches(name, self.names | _PARTS, 1, TYPO_SIMILARITY)
            if near or (self.has_result and not has_calls):
                other = "declare it on the step" if has_calls else "annotate the value"
                known = f"`{near[0]}`" if near else ", ".join(sorted(self.names | _PARTS))
                raise ValueError(
                    f"`sensitive` names `{name}`, but {owner} has no such field; "
                    f"use {known}, or {other} that has it"
                )
        return sorted({form for name in names for form in self.aliases.get(name, (name,))})


def _is_context(cls: Any) -> bool:
    return any(it in getattr(cls, "__name__", "") for it in ("Context", "Runtime", "Config"))


def tool_options(name: str, options: Mapping[str, Any], function: Any) -> Mapping[str, Any]:
    """Checks a tool's names if it is a function of the application."""
    package = str(getattr(function, "__module__", "")).partition(".")[0]
    if not options.get("sensitive") or not inspect.isroutine(function) or package in _FRAMEWORKS:
        return options
    checked = Fields(function, {}).checked(f"tool {name}", options["sensitive"])
    return {**options, "sensitive": checked}
