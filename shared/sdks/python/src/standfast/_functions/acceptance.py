"""Puts a task's result before a check and a reviewer, by ordinary calls that replay like others."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, cast

from .._client.plans import check_options
from .._codec import dumps
from .._worker.state import AttemptState, current
from ..errors import NotAccepted, Rejected, UsageError
from ..feedback import Feedback
from ..types import AcceptanceOptions, Json
from .calls import Call
from .context import make
from .handlers import InlineHandler, TaskHandler
from .identity import canonical
from .steps import NO_EFFECT, step_fields
from .values import Stored

ROUNDS = 3
"""The default for `rounds`."""

REVIEW_STEP = "accept"
"""The name of the call that waits for the reviewer."""

proposals: ContextVar[Proposals | None] = ContextVar("standfast.proposals", default=None)


@dataclass(frozen=True)
class Acceptance:
    """The validated `acceptance` option."""

    #: Returns the call of the check for a result.
    check: Callable[[Any], Call] | None
    #: The fields of the reviewer's step.
    review: Json | None
    rounds: int

    @staticmethod
    def of(options: AcceptanceOptions) -> Acceptance:
        if not isinstance(options, Mapping):
            raise TypeError('`acceptance` must be a mapping such as {"check": run_tests}')
        check_options(options, AcceptanceOptions)
        check: Any = options.get("check")
        review, rounds = options.get("review"), options.get("rounds", ROUNDS)
        if check is not None and not hasattr(type(check), "_as_check"):
            raise TypeError("`acceptance.check` must be a function decorated with @app.step")
        if review is not None and not isinstance(review, (bool, Mapping)):
            raise TypeError('`acceptance.review` must be True or options such as {"by": […]}')
        if type(rounds) is not int or rounds < 1:
            raise ValueError(
                f"`acceptance.rounds` must be an integer of at least 1, not {rounds!r}"
            )
        fields = None
        if review is not None and review is not False:
            approval = {"says": "Accept this result?", **({} if review is True else review)}
            fields = step_fields({"approval": approval, "cost": {"usd": 0}})
        elif check is None:
            raise ValueError("`acceptance` needs a `check`, a `review` or both")
        return Acceptance(check and check._as_check(), fields, rounds)


class AcceptingHandler(TaskHandler):
    """A durable function that completes only with an accepted result."""

    def __init__(
        self, function: Callable[..., Any], name: str | None, defaults: Json, acceptance: Acceptance
    ) -> None:
        super().__init__(function, name, defaults)
        self._acceptance = acceptance

    async def _main(self, value: Any) -> Any:
        own = Proposals(self._acceptance)
        proposals.set(own)
        output = await super()._main(value)
        await own.require(output)
        return output


class _CheckCall(Call):
    """Provides the whole journal entry, which says whether the verdict was for these arguments."""

    def result(self, entry: Json) -> Any:
        super().result(entry)
        return entry


class Proposals:
    """The proposals of one run of a function's code. Results are encoded."""

    def __init__(self, acceptance: Acceptance) -> None:
        self._acceptance = acceptance
        self._feedback: Feedback | None = None
        #: The last proposal if it was accepted.
        self._accepted: bytes | None = None
        #: True if `keep` or a fork may have carried the last check over from another result.
        self._is_check_kept = False

    @property
    def _rejections(self) -> int:
        return self._feedback.round if self._feedback else 0

    async def propose(self, result: Any) -> Feedback | None:
        self._require_round()
        feedback = await self._check(result) or await self._review(result)
        self._accepted = None if feedback else canonical("", result)
        if feedback:
            self._require_round()
        return feedback

    async def require(self, result: Any) -> None:
        """Raises unless a result that the code has returned is accepted."""
        feedback = None if self._accepted == canonical("", result) else await self.propose(result)
        while not feedback and self._is_check_kept:
            feedback = await self._check(result)
        if feedback:
            raise NotAccepted(
                "the task returned a result that was not accepted; to revise a result, call "
                f"`propose` before returning it. Feedback from {feedback.step}: {feedback}",
                feedback,
            )

    def _require_round(self) -> None:
        if (last := self._feedback) and last.round >= self._acceptance.rounds:
            rounds = "1 round" if last.round == 1 else f"{last.round} rounds"
            raise NotAccepted(
                f"the result was not accepted in {rounds}; rewind to a call, or raise "
                f"`acceptance.rounds` and retry. Last feedback from {last.step}: {last}",
                last,
            )

    def _reject(self, message: str, step: str, by: str | None = None) -> Feedback:
        self._feedback = Feedback(message, step, self._rejections + 1, by)
        return self._feedback

    async def _check(self, result: Any) -> Feedback | None:
        if self._acceptance.check is None:
            return None
        call = self._acceptance.check(Stored(result))
        check = _CheckCall(call.name, call.name, call.step["args"], call.step, _ignore, call.kind)
        check.local = call.local
        entry = await make(check)
        verdict, self._is_check_kept = entry.get("output"), not entry.get("fingerprint")
        if verdict is None or verdict is True:
            return None
        if verdict is False or isinstance(verdict, str):
            return self._reject(verdict or f"The check {call.name} failed.", entry["step"])
        raise UsageError(
            f"check {entry['step']} returned {verdict!r:.80}; "
            "return None or True to accept the result, and a string or False to reject it"
        )

    async def _review(self, result: Any) -> Feedback | None:
        if self._acceptance.review is None:
            return None
        args = {"result": result}
        step = {"uses": REVIEW_STEP, "args": args, **self._acceptance.review, **NO_EFFECT}
        call = Call(REVIEW_STEP, f"inline:{REVIEW_STEP}", args, step, lambda it: it, "inline")
        call.closure, call.fields["covers"] = InlineHandler(_approved_input, REVIEW_STEP), {}
        try:
            approved = await make(call)
        except Rejected as error:
            return self._reject(
                error.note or "The reviewer rejected the result.", call.id, error.by
            )
        if canonical("", approved) == canonical("", args):
            return None
        # The check has not seen an edited result, and the code still holds the original.
        edited = approved.get("result", approved) if isinstance(approved, dict) else approved
        text = dumps(edited).decode()
        return self._reject(f"The reviewer asks for this result instead: {text}", call.id)


async def _approved_input() -> Any:
    return cast(AttemptState, current.get()).claim.get("input")


def _ignore(output: Any) -> None:
    return None
