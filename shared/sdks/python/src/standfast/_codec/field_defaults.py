"""Finds the defaults of the fields of a parameter's records."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Mapping
from typing import Any, get_args, get_origin

from .annotations import field_types, is_pydantic, is_record, pydantic_fields
from .records import MISSING, default_of, field_names, is_root_model

DEPTH_MAX = 4
"""Of nested records. The number of paths can grow exponentially with it."""


def field_defaults(
    annotation: Any, path: str, outer: tuple[type, ...] = ()
) -> Iterator[tuple[str, Any]]:
    """Yields each default with its path, such as `order.items.fee`. `None` counts as no value."""
    cls, arguments = get_origin(annotation) or annotation, get_args(annotation)
    if not (isinstance(cls, type) and is_record(cls)):
        is_mapping = isinstance(cls, type) and issubclass(cls, Mapping)
        for argument in arguments:
            yield from field_defaults(argument, f"{path}.*" if is_mapping else path, outer)
    elif cls not in outer and len(outer) < DEPTH_MAX:
        types = field_types(cls, arguments)
        for name in field_names(cls):
            inner = path if is_root_model(cls) else f"{path}.{name}"
            if inner != path and (default := _default(cls, name)) is not None:
                yield inner, default
            yield from field_defaults(types.get(name), inner, (*outer, cls))


def _default(cls: Any, name: str) -> Any:
    """Returns a default, the factory of one that may vary, or `None`."""
    if (default := default_of(cls, name)) is not MISSING:
        return default
    field = (pydantic_fields(cls) if is_pydantic(cls) else cls.__dataclass_fields__)[name]
    return None if field.default_factory is dataclasses.MISSING else field.default_factory
