"""Runs a whole handler as the `send` function of the effect that its step declares."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from .._codec import Stored
from .._transport.loops import settle
from ..errors import IncompleteReceipt, NotSent, Permanent
from ..types import Json
from .effects import EffectExchange, Post
from .outcomes import completion_of, failed, means_not_sent
from .state import AttemptState, Returned

HANDLER_EFFECT = "main.handler"
"""Not `main`, which a handler may record itself, with another request and receipt."""

OUTCOME_FIELD = "$standfast"
"""The field of a receipt that holds an outcome with added steps, a checkpoint or a result."""

REQUEST_MS_MAX = 86_400_000
"""The server's limit on the duration of an effect."""


def needs_intent(claim: Json) -> bool:
    """For an idempotent effect, the claim itself is the intent."""
    return bool(claim.get("effect")) and claim["effect"]["class"] != "idempotent"


class DeclaredEffect:
    """Calls `start` once the intent is stored, and `done` with the completion to report."""

    def __init__(
        self,
        state: AttemptState,
        post: Post,
        start: Callable[[], None],
        done: Callable[[Json], None],
    ) -> None:
        self._state, self._start, self._done = state, start, done
        self._sent: asyncio.Future[Returned] = state.mailbox.loop.create_future()
        self._has_started = self._is_withdrawn = False
        declared = state.claim["effect"]
        deadline = state.claim.get("attempt_deadline_ms") or REQUEST_MS_MAX
        intent = {name: declared.get(name) for name in ("class", "target", "says")}
        intent["request_timeout_ms"] = min(deadline, REQUEST_MS_MAX)
        self.exchange = EffectExchange(HANDLER_EFFECT, intent, self._perform, post, timeout=None)
        self.exchange.result.add_done_callback(self._skip_handler)

    async def withdraw(self) -> None:
        """Withdraws the intent, because the handler records its own effects."""
        self._is_withdrawn = True
        settle(self._sent, Returned(error=NotSent()))
        await asyncio.shield(self.exchange.result)

    def finish(
        self, completion: Json, error: BaseException | None, unsaved: Json | None = None
    ) -> None:
        """Records what the handler's outcome says about the effect.

        `unsaved` is the failure to report if the handler's workspace could not be saved.
        """
        if self._sent.done():
            self._done(unsaved or completion)
            return
        if error is None:
            settle(self._sent, Returned(Stored(_receipt(completion))))
        elif isinstance(error, IncompleteReceipt):
            settle(self._sent, Returned(Stored(_receipt({"outcome": {"output": error.receipt}}))))
        elif means_not_sent(error) or not self._state.was_called:
            settle(self._sent, Returned(error=error if isinstance(error, NotSent) else NotSent()))
        else:
            if self._state.claim["effect"]["class"] == "checkable":
                completion["outcome"]["class"] = "permanent"  # A retry has no way to check.
            settle(self._sent, Returned(error=error))

        def recorded(result: asyncio.Future[Returned]) -> None:
            failure = result.result().error if error is None else None
            if unsaved and not failure:
                self._done(_lost_files(unsaved))
            else:
                self._done(completion_of(failure) if failure else completion)

        self.exchange.result.add_done_callback(recorded)

    def late_receipt(self, completion: Json) -> Json | None:
        """Returns the request that confirms the effect, if an abandoned handler has succeeded."""
        if self._is_withdrawn or completion["outcome"]["status"] != "succeeded":
            return None
        return {"receipt": _receipt(completion)}

    async def _perform(self, function: str, key: str) -> Returned:
        if function == "check":
            raise Permanent(
                "an earlier attempt may have performed the step's effect; "
                "to check automatically, use `attempt.effect` with `check`"
            )
        if self._state.cancelled:
            raise NotSent("the attempt was cancelled")
        self._has_started, self._state.effect_key = True, key
        self._start()
        return await self._sent

    def _skip_handler(self, result: asyncio.Future[Returned]) -> None:
        if not self._has_started:
            ended = result.result()
            self._done(completion_of(ended.error) if ended.error else _replay(ended.value))


def _lost_files(unsaved: Json) -> Json:
    """A retry would use the receipt, so an operator has to accept the loss."""
    message = (
        "the step's effect happened, but its workspace was not saved, and a retry continues "
        f"without these changes: {unsaved['outcome']['message']}"
    )
    return {**unsaved, "outcome": failed("permanent", message)}


def _receipt(completion: Json) -> Any:
    given = {**completion["outcome"], **completion}
    kept = {k: given[k] for k in ("output", "then", "checkpoint", "result") if k in given}
    fields = kept["output"] if isinstance(kept["output"], dict) else {}
    # An output that has the field itself is wrapped too, so that data cannot add steps.
    is_plain = len(kept) == 1 and OUTCOME_FIELD not in fields
    return kept["output"] if is_plain else {**fields, OUTCOME_FIELD: kept}


def _replay(receipt: Any) -> Json:
    kept = receipt.get(OUTCOME_FIELD) if isinstance(receipt, dict) else None
    if not isinstance(kept, dict):
        kept = {"output": receipt}
    result = {"result": kept.pop("result")} if "result" in kept else {}
    return {"outcome": {**kept, "status": "succeeded"}, **result}
