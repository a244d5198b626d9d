"""Reads and writes a session in steps, so that a replay neither sees nor repeats later writes."""

from __future__ import annotations

import functools
from typing import Any

from agents import Session, TResponseInputItem

from ._runs import current_run


class DurableSession:
    def __init__(self, session: Session) -> None:
        self._session, self.session_id = session, session.session_id
        self.session_settings = getattr(session, "session_settings", None)

    async def _call(self, method: str, *args: Any) -> Any:
        work = functools.partial(getattr(self._session, method), *args)
        run = current_run()
        return await (run.framework(f"session.{method}", work) if run else work())

    async def get_items(self, limit: int | None = None) -> Any:
        return await self._call("get_items", limit)

    async def add_items(self, items: list[TResponseInputItem]) -> None:
        await self._call("add_items", items)

    async def pop_item(self) -> Any:
        return await self._call("pop_item")

    async def clear_session(self) -> None:
        await self._call("clear_session")
