"""The machine itself."""

from __future__ import annotations

from typing import Any

from .claim import HeldClaim
from .effects import Context, Effects
from .handler import HandlerWatch
from .report import ReportState
from .settings import NEVER, Message, Settings


class AttemptMachine:
    """One attempt, from its claim to its end. Every input is accepted in every state: an answer
    that nothing waits for changes nothing."""

    def __init__(self, terms: dict[str, Any], settings: Settings, now: float) -> None:
        """Begins an attempt whose claim has just been answered."""
        self.is_over = False
        self._settings, self._now = settings, now
        self._claim = HeldClaim(terms, now)
        self._handler = HandlerWatch(terms, now)
        self._effects = Effects()
        #: What is reported, once the handler has ended.
        self._report: ReportState | None = None
        #: True while the report waits for a heartbeat that tells what the handler last said.
        self._awaits_details = False
        self._is_ended_by_api = False
        #: Until when the worker waits for answers, once it must go.
        self._forced_until: float | None = None
        self._actions: list[Message] = []

    def handle(self, now: float, what: Message) -> list[Message]:
        """Takes what has happened at a time, and gives what is to be done now, in this order."""
        self._actions = []
        if self.is_over:
            return []
        self._now = max(self._now, now)
        getattr(self, f"_on_{what['type']}")(what)
        if self.is_over:
            return self._actions
        self._end_in_time()
        self._start()
        self._abandon()
        if not self._effects.are_settled:
            self._advance_effects()
        self._send_report()
        if not self.is_over:
            self._send_heartbeat()
        return self._actions

    def next_wake(self) -> float | None:
        """Gives when to come back with `time_passed` if nothing else happens before."""
        if self.is_over:
            return None
        times = [
            self._claim.next_heartbeat(self._wants_heartbeat()),
            self._handler.time_over()[0],
            self._abandon_at(),
            self._effects.next_retry(self._now),
        ]
        if self._report is not None:
            times.append(self._report.gives_up_at(self._forced_until))
            if not self._is_report_held():
                times.append(self._report.send_at)
            if self._forced_until is not None and self._forced_until > self._now:
                times.append(self._forced_until)
        first = min([at for at in times if at is not None])
        return None if first == NEVER else first

    def holds_claim(self, now: float) -> bool:
        """True if the claim surely holds at a time, so that no other attempt can run."""
        return not self.is_over and self._claim.surely_holds(now)

    def _on_time_passed(self, _: Message) -> None:
        pass

    def _on_handler_ready(self, _: Message) -> None:
        self._handler.ready()

    def _on_progress(self, what: Message) -> None:
        self._handler.signal(self._now)
        self._claim.progressed(what["details"])

    def _on_handler_ended(self, what: Message) -> None:
        if self._handler.state == "ended":
            return
        succeeded = what["result"]["status"] == "succeeded"
        self._awaits_details = not succeeded and self._has_details()
        report = self._handler.end(what["result"])
        self._effects.handler_ended()
        self._report_of(report)

    def _on_heartbeat_answered(self, what: Message) -> None:
        answer = what["answer"]
        if answer["status"] == "refused":
            self._lose_claim()
        elif answer["status"] == "unreachable":
            self._claim.not_answered(self._now, self._settings)
            self._awaits_details = False  # what cannot be told costs no result
        else:
            ends = answer["status"] == "end_requested"
            was_awaited = self._claim.renewed(self._now, answer["expires_ms"], self._settings)
            if was_awaited or not ends:
                self._awaits_details &= self._claim.has_details
            if was_awaited and ends:
                self._cancel("end_requested")
                self._end_unstarted("end_requested")

    def _on_cancel_notice(self, _: Message) -> None:
        self._claim.noticed()

    def _on_effect_requested(self, what: Message) -> None:
        self._effects.request(what["effect"], what, self._now)

    def _on_intent_answered(self, what: Message) -> None:
        answer = what["answer"]
        self._effects.intent_answered(what["effect"], answer, self._now, self._settings)
        if answer == "fenced":
            self._lose_claim()
        elif answer == "ended":
            self._is_ended_by_api = self._claim.is_lost = True
            self._cancel("attempt_ended")

    def _on_effect_checked(self, what: Message) -> None:
        self._effects.checked(what["effect"], what["result"])

    def _on_effect_sent(self, what: Message) -> None:
        self._effects.sent(what["effect"], what["result"])
        self._handler.grant(self._now, self._settings)

    def _on_effect_reported(self, what: Message) -> None:
        self._effects.reported(what["effect"], what["answer"], self._now, self._settings)
        self._handler.grant(self._now, self._settings)

    def _on_shutdown(self, _: Message) -> None:
        self._end_unstarted("shutdown")

    def _on_force_shutdown(self, _: Message) -> None:
        if self._forced_until is None:
            self._forced_until = self._now + self._settings.report_limit_ms
        self._end_unstarted("shutdown")
        self._cancel("shutdown")

    def _on_report_answered(self, what: Message) -> None:
        if self._report is None:
            return
        over = self._report.answered(self._now, what["answer"], self._settings)
        if over is not None:
            self._end(over)

    def _lose_claim(self) -> None:
        """Ends what runs under a claim that is another's by now. Its result is reported once all
        the same: it is not used, but what it cost counts."""
        self._claim.is_lost, self._awaits_details = True, False
        if self._handler.is_unstarted:
            self._handler.end_for("claim_lost")
            self._report = ReportState("nothing")
        self._cancel("claim_lost")
        if self._report is not None:
            self._report.lost_claim()

    def _has_details(self) -> bool:
        """True if the next attempt may go on from what the handler said, and was not told it."""
        return not self._claim.is_lost and self._claim.has_details

    def _end_unstarted(self, reason: str) -> None:
        if self._handler.is_unstarted:
            self._report_of(self._handler.end_for(reason))

    def _report_of(self, report: str) -> None:
        self._report = ReportState("nothing" if self._is_ended_by_api else report)
        if self._claim.is_lost:
            self._report.lost_claim()

    def _cancel(self, reason: str) -> None:
        self._actions += self._handler.cancel(self._now, reason, self._settings)

    def _end_in_time(self) -> None:
        """Ends a handler whose time or silence is over."""
        at, reason = self._handler.time_over()
        if at <= self._now:
            self._end_unstarted(reason)
            self._cancel(reason)

    def _start(self) -> None:
        """Nothing starts under a claim that may be another's."""
        if self._handler.state == "ready" and self._claim.surely_holds(self._now):
            self._actions.append(self._handler.start(self._now))

    def _advance_effects(self) -> None:
        may_send = self._handler.state == "running"
        self._actions += self._effects.advance(Context(self._now, self._claim, may_send))

    def _abandon_at(self) -> float:
        """Gives when a handler that was told to end is dropped. What it has sent is not cut off:
        its receipt would be lost."""
        if self._handler.state != "cancelled":
            return NEVER
        at = max(self._effects.busy_until(), self._handler.give_up_at)
        return at if self._forced_until is None else min(at, self._forced_until)

    def _abandon(self) -> None:
        if self._abandon_at() > self._now:
            return
        self._actions.append({"type": "abandon_handler"})
        self._awaits_details = self._has_details()
        report = self._handler.end_for(self._handler.reason)
        self._effects.handler_ended()
        self._report_of(report)

    def _is_report_held(self) -> bool:
        """True while something else has to be heard first: what became of effects, and what a
        handler that did not succeed last said of its progress."""
        must_go = self._forced_until is not None and self._forced_until <= self._now
        return not must_go and (self._awaits_details or not self._effects.are_settled)

    def _send_report(self) -> None:
        report = self._report
        if report is None:
            return
        gives_up_at = report.gives_up_at(self._forced_until)
        if gives_up_at is not None and gives_up_at <= self._now:
            self._end(False)
        elif not self._is_report_held() and report.send_at is not None:
            if report.send_at <= self._now:
                action = report.send(self._now)
                if action is None:
                    self._end(True)
                else:
                    self._actions.append(action)

    def _end(self, acknowledge: bool) -> None:
        self.is_over = True
        self._actions.append({"type": "end", "acknowledge": acknowledge})

    def _send_heartbeat(self) -> None:
        due = self._claim.next_heartbeat(self._wants_heartbeat())
        if due is not None and due <= self._now:
            progress = self._claim.send(self._now)
            self._actions.append({"type": "send_heartbeat", "progress": progress})

    def _wants_heartbeat(self) -> bool:
        """True if something waits for the answer to a heartbeat."""
        is_ready = self._handler.state == "ready"
        wanted = self._effects.want_renewal(self._now, self._claim)
        return is_ready or self._awaits_details or wanted
