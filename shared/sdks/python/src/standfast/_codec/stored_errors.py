"""Stores an exception as JSON, and rebuilds it with its class, attributes and causes."""

from __future__ import annotations

import functools
import json
import re
import sys
from collections.abc import Callable, Mapping
from typing import Any

from ..types import Json
from .classes import declared_class
from .encoding import clip, dumps, encode
from .exceptions import attributes_of, is_sensitive, safe_data

BYTES_MAX = 7 << 10
"""A failure's data has at most 16 KiB, and escaping can double a description's size."""

ERROR_HEADERS_BYTES_MAX = 4000
"""Leaves room for the body in a failure's data."""

DETAIL = ((4, 4096), (4, 512), (2, 256), (1, 64))
"""The depth of causes and the bytes per value, from the most detail to the least."""

_HTTP_PACKAGES = ("httpx", "httpx2")
_CREDENTIAL_HEADER = re.compile(
    r"(?<!idempotency-)key$|token$|session|signature|assertion|auth|jwt", re.IGNORECASE
)
_AUTHORIZATION = re.compile(r"\b(Bearer|Basic) \S{8,}")
ENCODING_HEADERS = ("content-encoding", "content-length", "transfer-encoding")
"""These do not apply to a body that has been decoded."""

Store = Callable[[Any], Json | None]


def safe_headers(headers: Mapping[str, str], bytes_max: int | None = None) -> dict[str, str]:
    """Leaves out credentials, and then the longest headers until the rest fit."""
    kept = {
        name: value
        for name, value in headers.items()
        if isinstance(name, str) and isinstance(value, str)
        if not (is_sensitive(name) or _CREDENTIAL_HEADER.search(name))
        if not _AUTHORIZATION.search(value)
    }
    while bytes_max and len(json.dumps(kept)) > bytes_max:
        del kept[max(kept, key=lambda name: len(name + kept[name]))]
    return kept


def describe_error(error: BaseException) -> Json:
    """Attributes that are not data, or that tend to hold credentials, become `None`."""
    for depth, size in DETAIL:
        if len(dumps(described := _describe(error, depth, size))) <= BYTES_MAX:
            break
    return described


def rebuild_error(stored: Json) -> Exception | None:
    """Returns `None` unless the class is already imported. Its `__init__` is not called."""
    try:
        kind = _class(stored["name"], *map(declared_class, stored["classes"]))
        args = tuple(map(load, stored["args"]))
        error = kind.__new__(kind, *args)
        error.args = args
        for name, value in stored["attributes"].items():
            if not name.startswith("__") and not is_read_only(error, name):
                object.__setattr__(error, name, load(value))
        error.__cause__ = load(stored["cause"])
    except (AttributeError, LookupError, TypeError, ValueError):
        return None
    return error


def is_read_only(error: BaseException, name: str) -> bool:
    is_group = any(it.__name__ == "BaseExceptionGroup" for it in type(error).__mro__)
    return is_group and name in ("message", "exceptions")


def _describe(error: BaseException, depth: int, size: int) -> Json:
    def nested_error(inner: Exception) -> Json | None:
        return _describe(inner, depth - 1, size) if depth else None

    def store(value: Any, name: str = "") -> Json | None:
        if nested := store_errors(value, nested_error, store):
            return nested
        if name == "headers" and isinstance(value, Mapping):
            return {"data": _error_headers(value, size)}
        return store_http(value, size) or (None if is_sensitive(name) else _data(value, size))

    return {
        "name": type(error).__name__,
        "classes": list(dict.fromkeys(_paths(type(error)))),
        "args": [store(it) for it in error.args],
        "attributes": {name: store(it, name) for name, it in attributes_of(error).items()},
        "cause": store(error.__cause__),
    }


def store_errors(value: Any, describe: Store, store: Store) -> Json | None:
    """Returns `None` unless the value is an exception, or a sequence that has one."""
    if isinstance(value, Exception):
        return {"error": described} if (described := describe(value)) else None
    if isinstance(value, (list, tuple)) and any(isinstance(it, Exception) for it in value):
        return {"items": [store(it) for it in value]}
    return None


def _error_headers(headers: Mapping[str, str], size: int) -> dict[str, str]:
    return safe_headers(headers, min(4 * size, ERROR_HEADERS_BYTES_MAX))


def _data(value: Any, size: int) -> Json | None:
    def clipped(part: Any) -> Any:
        if isinstance(part, dict):
            return {key: clipped(it) for key, it in list(part.items())[: size // 8]}
        if isinstance(part, list):
            return [clipped(it) for it in part[: size // 8]]
        return clip(part, size) if isinstance(part, str) else part

    value = safe_data(value)
    return None if value is None else {"data": clipped(encode(value, "error", lossy=True))}


def store_http(value: Any, size: int) -> Json | None:
    if (package := type(value).__module__.partition(".")[0]) not in _HTTP_PACKAGES:
        return None
    http = sys.modules[package]
    if isinstance(value, http.Request):
        return {"http": package, "method": value.method, "url": safe_data(str(value.url))}
    if not isinstance(value, http.Response):
        return None
    headers = {k: v for k, v in value.headers.items() if k not in ENCODING_HEADERS}
    stored = {
        "http": package,
        "status": value.status_code,
        "headers": _error_headers(headers, size),
    }
    try:
        text = clip(safe_data(value.text), size)
        return stored | {"request": store_http(value.request, size), "text": text}
    except RuntimeError:  # It was not read, or has no request.
        return stored


def load(stored: Any) -> Any:
    match stored:
        case {"data": value}:
            return value
        case {"error": error}:
            return rebuild_error(error)
        case {"items": items}:
            return [load(it) for it in items]
        case {"http": "httpx" | "httpx2" as package, "method": method, "url": url}:
            return sys.modules[package].Request(method, url)
        case {"http": "httpx" | "httpx2" as package, "status": status, "headers": headers}:
            return sys.modules[package].Response(
                status,
                headers=headers,
                text=stored.get("text"),
                request=load(stored.get("request")),
            )
    return None


def _paths(kind: type) -> list[str]:
    """A class that was created in a function is represented by its bases."""
    if declared_class(path := f"{kind.__module__}:{kind.__qualname__}") is kind:
        return [path]
    return [path for base in kind.__bases__ if issubclass(base, Exception) for path in _paths(base)]


@functools.lru_cache
def _class(name: str, *bases: type[Exception]) -> type[Exception]:
    if not bases or not all(issubclass(base, Exception) for base in bases):
        raise TypeError(f"{name} is not an exception")
    return bases[0] if [it.__name__ for it in bases] == [name] else type(name, bases, {})
