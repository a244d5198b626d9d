"""The tenant and end user that a request is made for."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any
from uuid import UUID

Id = str | int | UUID

OMITTED: Any = ...
"""Not `None`, which is what a failed lookup of a tenant or user returns."""


@dataclass(frozen=True)
class Delegation:
    tenant: str | None = None
    user: str | None = None
    groups: tuple[str, ...] | None = None

    @staticmethod
    def of(tenant: Id, user: Id, groups: Iterable[Id] | None) -> Delegation:
        names = [groups] if isinstance(groups, str) else groups
        return Delegation(
            None if tenant is OMITTED else id_text("tenant", tenant),
            None if user is OMITTED else id_text("user", user).removeprefix("user:"),
            None if names is None else tuple(id_text("groups", name) for name in names),
        )

    def within(self, outer: Delegation) -> Delegation:
        """Inherits what it omits. A user never passes to another tenant, nor groups to a user."""
        if outer.tenant and self.tenant not in (None, outer.tenant):
            return self
        inherits_groups = self.groups is None and self.user in (None, outer.user)
        groups = outer.groups if inherits_groups else self.groups
        return Delegation(self.tenant or outer.tenant, self.user or outer.user, groups)

    def headers(self) -> dict[str, str]:
        fields = {
            "standfast-tenant": self.tenant,
            "standfast-user": self.user,
            "standfast-user-groups": ",".join(self.groups or ()),
        }
        return {name: value for name, value in fields.items() if value}


NO_DELEGATION = Delegation()

acting: ContextVar[Delegation] = ContextVar("standfast.acting", default=NO_DELEGATION)
"""Set by `acting_for`."""


def id_text(name: str, value: object) -> str:
    """Rejects what a header would change or drop. The server checks the rest."""
    if isinstance(value, bool) or not isinstance(value, (str, int, UUID)):
        raise TypeError(f"`{name}` must be a string, an integer or a UUID, not {value!r:.80}")
    text = str(getattr(value, "value", value))  # An enum stands for its value.
    if not re.fullmatch(r"[!-~]+", text) or "," in text or text in ("user:", "group:"):
        raise ValueError(f"`{name}` must be an ASCII ID without spaces or commas, not {text!r:.80}")
    return text


def of_claim(claim: Mapping[str, Any]) -> Delegation:
    return Delegation(claim.get("tenant"), claim.get("user"))
