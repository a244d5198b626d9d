"""Announces an app, and applies the schedules that its tasks declare with `cron=`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from .._codec import dumps
from .._transport.endpoint import Target
from .._transport.session import Call, Session, path
from ..errors import ApiError
from ..types import Json

_FORBIDDEN_ADVICE = (
    "`cron=` needs a token with the `submit` permission, such as one with the roles "
    "`worker` and `publisher`"
)


@dataclass(frozen=True)
class DeclaredApp:
    name: str | None
    #: The address and credentials of the app's client.
    target: Target
    schedules: Mapping[str, Json]

    def announcement(self) -> Json:
        """The server deletes the schedules that the app's newest build does not list."""
        return {"schedules": list(self.schedules), **({"app": self.name} if self.name else {})}

    async def apply_schedules(self, build: str) -> None:
        """Tries once. Idempotent. By `build`, the server ignores an outdated declaration."""
        session = Session(self.target)
        try:
            for name, schedule in self.schedules.items():
                body = dumps({**schedule, "build": build})
                try:
                    await session.request(Call("PUT", path("schedules", name), body))
                except ApiError as error:
                    raise error if error.passes else _rejection(name, error) from None
        finally:
            await session.close()


def _rejection(name: str, error: ApiError) -> ApiError:
    advice = f"; {_FORBIDDEN_ADVICE}" if error.status == 403 else ""
    detail = f"cannot apply the schedule `{name}`: {error.detail}{advice}"
    return ApiError(error.status, {**error.problem, "detail": detail})
