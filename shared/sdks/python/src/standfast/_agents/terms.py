"""Reads the options of a request that change its price."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

HOSTED_CALLS = 5
"""How many calls of a hosted tool an estimate allows for, unless the request limits them."""

_NESTED = ("extra_body", "extra_args", "model_kwargs")
_CACHEABLE = ("system", "messages", "content", "tools")


class Terms(NamedTuple):
    service_tier: str | None = None
    speed: str | None = None
    #: The number of replies. The output limit applies to each.
    choices: int = 1
    #: Whether the request writes to a cache that lasts an hour.
    long_cache: bool = False
    audio: bool = False
    #: The expected calls of hosted tools.
    web_searches: int = 0
    storage_searches: int = 0
    #: The same for every tool, by its type.
    hosted: tuple[tuple[str, int], ...] = ()


def terms_of(settings: Mapping[str, Any] | None) -> Terms:
    """Takes a request body, or a framework's settings, whose keys may have a provider's prefix."""
    given = dict(settings or {})
    for name in _NESTED:
        if isinstance(nested := given.get(name), Mapping):
            given.update(nested)

    def option(name: str, kind: Any) -> Any:
        keys = [*(key for key in given if key.endswith(f"_{name}")), name]
        return next((given[key] for key in keys if isinstance(given.get(key), kind)), None)

    tools = (it for it in option("tools", (list, tuple)) or () if isinstance(it, Mapping))
    most = option("max_tool_calls", int) or HOSTED_CALLS
    hosted = tuple((_type_of(it), it.get("max_uses") or most) for it in tools)

    def calls(kind: str) -> int:
        return sum(count for name, count in hosted if kind in name)

    return Terms(
        service_tier=option("service_tier", str),
        speed=option("speed", str),
        choices=max(given["n"], 1) if isinstance(given.get("n"), int) else 1,
        long_cache=_has_long_cache(given),
        audio="audio" in (option("modalities", (list, tuple)) or ()),
        web_searches=calls("web_search") + (option("web_search_options", Mapping) is not None),
        storage_searches=calls("file_search"),
        hosted=hosted,
    )


def _type_of(tool: Mapping[str, Any]) -> str:
    """OpenAI's shell runs at the provider only if its environment is a container."""
    match tool:
        case {"environment": {"type": str(kind)}} if kind.startswith("container"):
            return "code_execution"
    return str(tool.get("type"))


def _has_long_cache(value: Any) -> bool:
    if isinstance(value, list):
        return any(map(_has_long_cache, value))
    if not isinstance(value, Mapping):
        return False
    caches = (it for key, it in value.items() if "cache" in str(key))
    if any((it.get("ttl") if isinstance(it, Mapping) else it) == "1h" for it in caches):
        return True
    return any(_has_long_cache(value.get(key)) for key in _CACHEABLE)
