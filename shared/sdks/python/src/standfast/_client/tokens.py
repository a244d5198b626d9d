"""Creates scoped tokens and approval links."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from .._delegation import OMITTED, Delegation
from ..errors import ConfigurationError, UsageError
from ..types import InboxItem, Json
from .plans import duration_field
from .requests import Requests, _post


async def scoped_token(requests: Requests, scope: Json, options: Mapping[str, Any]) -> Json:
    holder = Delegation.of(OMITTED, options.get("user", OMITTED), options.get("groups"))
    lists = {name: options.get(name) for name in ("can", "signals")}
    lists = {name: [it] if isinstance(it, str) else it for name, it in lists.items()}
    call = _post("scoped-tokens", **scope, **lists, expires=duration_field(options.get("expires")))
    return await requests._acting(holder.within(requests._delegation))._send(Json, call)


async def approval_link(requests: Requests, scope: Json, options: Mapping[str, Any]) -> str:
    if url := (await scoped_token(requests, scope, options)).get("url"):
        return str(url)
    raise ConfigurationError("an approval link needs a server that was started with `--public-url`")


def only_request(task: str, holds: list[InboxItem]) -> Json:
    """Returns the scope of a task's one open request."""
    found = [it["question"] for it in holds if "question" in it]
    if not found:
        raise UsageError(f"task {task} has no open request; create the link once `holds()` has it")
    if len(found) > 1:
        steps = ", ".join(it["step"] for it in found)
        raise UsageError(f"task {task} has several open requests; pass one of {steps} as `step`")
    return {"task": found[0]["task"], "step": found[0]["step"]}
