"""Changes outside, each from the wish to make it to the report of what became of it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from .claim import HeldClaim
from .settings import NEVER, Message, RetryPause, Settings

INTENTS_MAX = 4
"""Intents of one effect that one attempt asks for before it leaves the rest to the next one."""


@dataclass(frozen=True)
class Context:
    """What effects depend on."""

    now: float
    claim: HeldClaim
    #: False once the attempt is to end.
    may_send: bool


class Effect:
    """One change outside that has not ended.

    Its state is `requested`, `intending`, `intended`, `uncertain`, `checking`, `sending`,
    `reporting` or `ended`.
    """

    def __init__(self, name: str, terms: dict[str, Any], now: float) -> None:
        self._name, self._terms = name, terms
        self.requested_at = now
        self.retry = RetryPause()
        self.state = "requested"
        #: Requested: not before this. Sending: at the longest until this. Reporting: at this time,
        #: or never while the answer is still to come.
        self.at = now
        #: What is reported, and what follows: an end, or `ask_again`.
        self._fact = self.then = ""
        #: When its intent was first asked for. The window counts from then, since one whose answer
        #: was lost may be as old as that.
        self._asked_at: float | None = None
        #: True if its intent may be recorded, so that the api must hear that nothing was sent.
        self._may_be_recorded = False
        self._intents = 0

    def end(self, end: str) -> None:
        self.state, self.then = "ended", end

    def report(self, fact: str, then: str) -> None:
        self.state, self.at, self._fact, self.then = "reporting", 0, fact, then

    def request(self, not_before: float) -> None:
        self.state, self.at = "requested", not_before

    def begin_anew(self, now: float) -> None:
        self._asked_at, self._may_be_recorded = None, False
        self.retry = RetryPause()
        self.request(now)

    def intent_answered(self, answer: str, now: float, settings: Settings) -> None:
        self._may_be_recorded |= answer in ("send", "unreachable")
        if answer == "send":
            self.state = "intended"
        elif answer == "check":
            self.state = "uncertain"
        elif answer == "unreachable":
            self.request(self.retry.next(now, settings))
        elif answer == "already_confirmed":
            self.end(answer)
        elif answer == "ended":
            self.end("cancelled")
        else:
            self._not_sent("cancelled" if answer == "fenced" else "intent_refused")

    def next_action(self, context: Context) -> Message | None:
        """Gives what is due now, and takes it as done."""
        now, effect = context.now, {"effect": self._name}
        if self.state in ("requested", "uncertain") and not context.may_send:
            self._not_sent("cancelled")
        if self.state == "intended":
            asked_at = now if self._asked_at is None else self._asked_at
            before = min(asked_at + self._terms["window_ms"], context.claim.expires_at)
            if context.may_send and context.claim.surely_holds(now) and now < before:
                return self._send(now, before)
            if context.may_send:
                self.ask_again()
            else:
                self._not_sent("cancelled")
        if self.state == "requested" and (action := self._begin(context)):
            return action
        if self.state == "uncertain":
            self.state = "checking"
            return {"type": "check_effect", **effect}
        if self.state == "reporting" and self.at <= now:
            self.at = NEVER
            return {"type": "report_effect", **effect, "fact": self._fact}
        if self.state == "ended":
            return {"type": "end_effect", **effect, "end": self.then}
        return None

    def _begin(self, context: Context) -> Message | None:
        now, claim = context.now, context.claim
        if now < self.at or not claim.holds_for_effect(now, self.requested_at):
            return None
        if not self._terms["intent"]:
            return self._send(now, claim.expires_at)
        if self._asked_at is None:
            if self._intents == INTENTS_MAX:
                self.end("too_late")
                return None
            self._intents += 1
            self._asked_at = now
        self.state = "intending"
        return {"type": "record_intent", "effect": self._name}

    def _send(self, now: float, before: float) -> Message:
        self.state, self.at = "sending", now + self._terms["request_timeout_ms"]
        return {"type": "send_effect", "effect": self._name, "before_ms": before}

    def _not_sent(self, end: str) -> None:
        """Ends what was not sent. The api must hear that, if its intent may be recorded."""
        if self._may_be_recorded:
            self.report("not_sent", end)
        else:
            self.end(end)

    def ask_again(self) -> None:
        """Begins anew with what was not sent in time."""
        if self._terms["intent"]:
            self.report("not_sent", "ask_again")
        else:
            self.request(0)


class Effects:
    """The effects of one attempt that have not ended, by name."""

    def __init__(self) -> None:
        self._known: dict[str, Effect] = {}

    def request(self, name: str, terms: dict[str, Any], now: float) -> None:
        self._known[name] = Effect(name, terms, now)

    def advance(self, context: Context) -> list[Message]:
        """Does what is due for each effect."""
        actions = []
        for name, effect in sorted(self._known.items()):
            while action := effect.next_action(context):
                actions.append(action)
                if action["type"] == "end_effect":
                    del self._known[name]
                    break
        return actions

    def want_renewal(self, now: float, claim: HeldClaim) -> bool:
        """True if one waits for a claim that surely holds."""
        return bool(self._known) and any(
            effect.state == "requested"
            and effect.at <= now
            and not claim.holds_for_effect(now, effect.requested_at)
            for effect in self._known.values()
        )

    def busy_until(self) -> float:
        """Gives until when something is under way that is worth waiting for."""
        sending = [effect.at for effect in self._known.values() if effect.state == "sending"]
        is_reporting = any(effect.state == "reporting" for effect in self._known.values())
        return NEVER if is_reporting else max(sending, default=0)

    @property
    def are_settled(self) -> bool:
        """True if there is nothing that the api has to hear of."""
        return not self._known

    def next_retry(self, now: float) -> float:
        """Gives when the next intent or report is repeated."""
        if not self._known:
            return NEVER
        waiting = [e.at for e in self._known.values() if e.state in ("requested", "reporting")]
        return min([at for at in waiting if at > now], default=NEVER)

    def handler_ended(self) -> None:
        """Ends what the handler has taken along. An intent that may be recorded is taken back, and
        what became of an effect is reported all the same."""
        for name, effect in list(self._known.items()):
            if effect.state == "checking":
                effect.end("unknown")
            if effect.state == "sending":
                del self._known[name]

    def intent_answered(self, name: str, answer: str, now: float, settings: Settings) -> None:
        if effect := self._in_state(name, "intending"):
            effect.intent_answered(answer, now, settings)

    def checked(self, name: str, result: str) -> None:
        if effect := self._in_state(name, "checking"):
            if result == "happened":
                effect.report("confirmed", "reported")
            elif result == "not_happened":
                effect.report("not_happened", "ask_again")
            else:
                effect.end("unknown")

    def sent(self, name: str, result: str) -> None:
        if effect := self._in_state(name, "sending"):
            if result == "too_late":
                effect.ask_again()
            elif result == "unknown":
                effect.end("unknown")
            else:
                effect.report(result, "reported")

    def reported(self, name: str, answer: str, now: float, settings: Settings) -> None:
        effect = self._in_state(name, "reporting")
        if effect is None or effect.at != NEVER:
            return
        if answer == "unreachable":
            effect.at = effect.retry.next(now, settings)
        elif answer == "accepted" and effect.then == "ask_again":
            effect.begin_anew(now)
        elif answer == "accepted" or effect.then in ("cancelled", "intent_refused"):
            effect.end(effect.then)
        else:
            effect.end("report_refused")

    def _in_state(self, name: str, state: str) -> Effect | None:
        effect = self._known.get(name)
        return effect if effect is not None and effect.state == state else None
