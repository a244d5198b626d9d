"""Reads and awaits the published values of a task or conversation."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from datetime import timedelta
from typing import Any

from ..errors import ResultTimeout, StandfastError
from ..types import Json
from .plans import business_key
from .requests import Requests, _get
from .results import REOPEN_SECONDS, WAIT_SECONDS, seconds


class Published:
    def __init__(self, requests: Requests, source: tuple[str, str], query: Json) -> None:
        self._requests, self._source, self._query = requests, source, query

    async def values(self) -> Json:
        return dict((await self._read())["values"])

    async def watch(self) -> AsyncGenerator[Json, None]:
        page, last = await self._read(), None
        while True:
            if (content := repr(page["values"])) != last:  # The caller may modify the values.
                last = content
                yield page["values"]
            if page["ended"]:
                return
            page = await self._after(page)

    async def wait(self, key: str, timeout: float | timedelta | None) -> Any:
        key, limit = business_key(key), seconds(timeout)
        try:
            if limit is None or limit > 0:
                return await asyncio.wait_for(self._value(key), limit)
            if key in (values := await self.values()):
                return values[key]
        except asyncio.TimeoutError:
            pass
        raise ResultTimeout(f"{self._source[1]} has not published {key!r} after {limit} s")

    async def _value(self, key: str) -> Any:
        page = await self._read()
        while key not in page["values"]:
            if page["ended"]:
                raise StandfastError(f"task {self._source[1]} has ended without publishing {key!r}")
            page = await self._after(page)
        return page["values"][key]

    async def _after(self, known: Json) -> Json:
        page = await self._read(after=known["version"], wait_ms=WAIT_SECONDS * 1000)
        if page["version"] == known["version"]:
            await asyncio.sleep(REOPEN_SECONDS)
        return page

    async def _read(self, **query: Any) -> Json:
        call = _get(*self._source, "published", **self._query, **query)
        return await self._requests._send(Json, call)
