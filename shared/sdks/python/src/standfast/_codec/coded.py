"""The values that a codec stores: those of registered classes, NumPy and pandas."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any

from . import frames
from .classes import is_named
from .encoding import Invalid, json_form
from .journals import is_old_journal
from .markers import with_type
from .registry import PREFIX, Codec, codecs, registered

Convert = Callable[[Any], Any]


def is_coded(value: Any) -> bool:
    if registered(type(value)):
        return True
    if not frames.is_tabular(value):
        return False
    with contextlib.suppress(Invalid):
        if is_old_journal():
            json_form(value)
            return False
    return True


def plain_value(value: Any) -> Any:
    """Returns the value whose JSON form the readers in other languages get."""
    if not (codec := registered(type(value))):
        return value
    if registered(type(encoded := codec.encode(value))) is codec:
        raise Invalid(f"the `encode` of {codec.cls.__name__} must return a value of another type")
    return encoded


def pack_coded(value: Any, write: Convert, read: Convert) -> Any:
    """Returns marked JSON, after decoding it once. `write` and `read` convert inner values."""
    kind = type(value)
    if not (codec := registered(kind)):
        name, parts = frames.pack_readable(value, write, read)
        return with_type(parts, name)
    data = write(plain_value(value))
    if (found := type(decode_with(codec, read(data)))) is not kind:
        raise Invalid(
            f"the codec of {codec.cls.__name__} decodes this {kind.__name__} as a "
            f"{found.__name__}; restore its class in `decode`, or register a codec for each class"
        )
    return with_type(data, codec.name)


def is_codec_name(name: str) -> bool:
    return name.startswith((PREFIX, *frames.PREFIXES))


def find_codec(name: str) -> Codec | None:
    module, _, path = name.removeprefix(PREFIX).partition(":")
    found = [it for it in reversed(codecs.values()) if is_named(it.cls, module, path)]
    return next((it for it in found if it.name == name), found[0] if len(found) == 1 else None)


def decode_with(codec: Codec, data: Any) -> Any:
    try:
        return codec.decode(data)
    except Exception as error:
        problem = f"the `decode` of {codec.cls.__name__} raised {type(error).__name__}: {error}"
        raise Invalid(problem) from error
