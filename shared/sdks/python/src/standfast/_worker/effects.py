"""Carries out the attempt machine's actions for one effect."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from .._codec import pack
from .._codec.salvage import salvage
from .._transport.loops import settle
from ..errors import ApiError, AttemptEnded, CodecError, NotSent, Permanent, StandfastError
from ..types import Json
from .outcomes import report_answer
from .state import Perform, Returned

LIMITS = {"window_ms": 10_000, "request_timeout_ms": 60_000}
"""How soon after its intent an effect must be sent, and how long sending may take."""

Post = Callable[[str, Json, str], Awaitable[Any]]
"""Sends a request once, given its type, its body and the name of its effect."""

_NOT_LANDED = {"not_sent": "not_sent", "refused": "refused", "not_happened": "checked"}


class EffectExchange:
    """An effect, from its intent to its receipt."""

    def __init__(
        self,
        name: str,
        intent: Json,
        perform: Perform,
        post: Post,
        timeout: float | None = LIMITS["request_timeout_ms"] / 1000,
    ) -> None:
        self.result: asyncio.Future[Returned] = asyncio.get_running_loop().create_future()
        self._name, self._intent, self._perform, self._post = name, intent, perform, post
        self._key, self._timeout = "", timeout
        self._returned = Returned()

    async def execute(self, action: Json) -> Json:
        """Performs an action and returns the machine's next input."""
        match action["type"]:
            case "record_intent":
                return {"type": "intent_answered", "answer": await self._intend()}
            case "check_effect":
                return {"type": "effect_checked", "result": await self._check()}
            case "send_effect":
                in_time = asyncio.get_running_loop().time() * 1000 < action["before_ms"]
                return {
                    "type": "effect_sent",
                    "result": await self._send() if in_time else "too_late",
                }
        return {"type": "effect_reported", "answer": await self._report(action["fact"])}

    def end(self, end: str) -> None:
        """Returns the receipt or the error to the handler."""
        errors = {
            "cancelled": AttemptEnded("the task is ending or needs an operator"),
            "too_late": TimeoutError(f"effect {self._name} was not sent: the server was too slow"),
            "unknown": RuntimeError(f"the outcome of effect {self._name} is unknown"),
        }
        if self._returned.error is None:
            self._returned.error = errors.get(end)
        settle(self.result, self._returned)

    async def _intend(self) -> str:
        try:
            response = await self._post("intent", {**LIMITS, **self._intent}, self._name)
        except StandfastError as error:
            answer = report_answer(error)
            if answer in ("fenced", "unreachable"):
                return answer
            self._returned.error = Permanent(f"effect {self._name} was rejected: {error}")
            return "refused"
        if response["do"] == "kept":
            self._returned = Returned(response.get("receipt"), stored=True)
            return "already_confirmed"
        self._key = response.get("key", "")
        return str(response["do"])

    async def _call(self, function: str, timeout: float | None) -> None:
        try:
            self._returned = await asyncio.wait_for(self._perform(function, self._key), timeout)
        except Exception as error:
            self._returned = Returned(error=error)

    async def _check(self) -> str:
        await self._call("check", None)
        if self._returned.error is not None:
            return "unknown"
        return "not_happened" if self._returned.value is None else "happened"

    async def _send(self) -> str:
        await self._call("send", self._timeout)
        error = self._returned.error
        if isinstance(error, NotSent):
            return "refused" if error.refused else "not_sent"
        return "confirmed" if error is None else "unknown"

    async def _report(self, fact: str) -> str:
        try:
            if fact == "confirmed":
                await self._confirm()
            else:
                await self._post("not_landed", {"how": _NOT_LANDED[fact]}, self._name)
        except StandfastError as error:
            answer = report_answer(error)
            if answer != "unreachable" and self._returned.error is None:
                what = "happened" if fact == "confirmed" else "did not happen"
                message = f"effect {self._name} {what}, but this could not be recorded: {error}"
                self._returned.error = RuntimeError(message)
            return answer
        return "accepted"

    async def _confirm(self) -> None:
        """Records that the effect happened, even if its receipt cannot be stored in full."""
        incomplete = f"effect {self._name} happened, but its stored receipt is incomplete"
        try:
            receipt = pack(self._returned.value, self._returned.annotation, "receipt")
        except CodecError as error:
            self._returned.error = CodecError(f"{incomplete}: {error}")
            receipt = salvage(self._returned.value)
        try:
            await self._post("receipt", {"receipt": receipt}, self._name)
        except ApiError as error:
            if error.passes or error.status not in (400, 413, 422):
                raise
            self._returned.error = Permanent(f"{incomplete}: {error}")
            await self._post("receipt", {"receipt": None}, self._name)
