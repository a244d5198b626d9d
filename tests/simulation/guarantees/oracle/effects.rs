//! No rewind, correction, fork or retry repeats an effect without an explicit decision.

use super::{Check, Oracle};
use crate::external_system::ReceivedRequest;
use crate::guarantees::journal::{Event, Run};
use crate::guarantees::plans::block;

impl Oracle<'_> {
    pub(super) fn check_effects(&self) {
        for (payment, run) in self.requests("pay") {
            // A process that was frozen just before sending cannot know that it was replaced.
            if payment.acted.is_none() || payment.request.unaware {
                continue;
            }
            // All requests with one idempotency key are one payment, made by their first sender.
            let first = self.journal.payments_for(run.task, &run.step, &self.sent).find(|other| {
                other.request.class.as_str() == "idempotent"
                    && other.request.key == payment.request.key
            });
            let run = first.map_or(run, |first| self.journal.sender(first));
            let mut earlier = self.journal.payments_for(run.task, &run.step, &self.sent);
            let Some(earlier) = earlier.rfind(|earlier| self.precedes(earlier, run)) else {
                continue;
            };
            let is_decided = self.refunds(earlier).any(|refund| refund.moment < payment.moment)
                || self.events("hold_answered").any(|(task, answer)| {
                    (task.job, block(&answer.step)) == (self.task(run).job, block(&run.step))
                        && self.task(run).path.starts_with(&task.path)
                        && (earlier.moment..payment.moment).contains(&answer.moment)
                        && self.call(answer).is_some_and(|call| call.body["answer"] == "send_also")
                });
            let detail = format_args!("{} repeats {}", payment.request.key, earlier.request.key);
            let check = Check::RepeatedPaymentWasDecided;
            self.require(check, is_decided, self.task(run), payment.moment, detail);
        }
        for run in self.journal.runs.iter().filter(|run| run.handler == "refund") {
            let tasks = self.journal.ancestry(run.task);
            let events = tasks.flat_map(|task| task.between(0, run.claimed));
            let mut bodies = events.filter_map(|event| Some(&self.call(event)?.body));
            let is_requested =
                bodies.any(|body| body["undo_all"] == true || body["mode"] == "undo");
            self.require_of_run(Check::RefundWasRequested, is_requested, run);
        }
    }

    /// Returns true if a run has to take an executed payment into account.
    fn precedes(&self, payment: &ReceivedRequest, run: &Run) -> bool {
        let sender = self.journal.sender(payment);
        // Only an idempotent request, or one from a frozen process, may be unknown until confirmed.
        let is_announced =
            payment.request.class.as_str() != "idempotent" && !payment.request.unaware;
        let known = match self.confirmation(payment) {
            _ if payment.acted.is_none() => return false,
            _ if is_announced => payment.moment,
            Some(confirmation) => confirmation.moment,
            None => return false,
        };
        let (old, new) = (self.task(sender), self.task(run));
        let Some(until) = self.shared_until(old, new) else { return false };
        let is_left_running = old.index != new.index
            && (self.kept_at(old).is_some_and(|rewind| rewind < known)
                || self.kept_at(new).is_some_and(|rewind| rewind < run.claimed));
        // The effects of child tasks are known only for as long as their tasks are retained.
        let is_forgotten = old.parent.is_some()
            && self
                .journal
                .ancestry(old.index)
                .any(|it| it.erased.is_some_and(|at| at < run.claimed));
        known < until.min(run.claimed) && !is_left_running && !is_forgotten
    }

    /// Returns the event that stored a payment's receipt.
    pub(super) fn confirmation(&self, payment: &ReceivedRequest) -> Option<&Event> {
        self.task(self.journal.sender(payment)).between(payment.acted?, u64::MAX).find(|event| {
            event.kind == "effect_landed"
                && event.step == payment.request.step
                && event.data["generation"] == payment.generation()
        })
    }

    /// Returns the runs that undo a payment. If its sender never learned the outcome, they belong
    /// to the task that has replaced it.
    pub(super) fn refunds(&self, payment: &ReceivedRequest) -> impl Iterator<Item = &Run> {
        let root = |run: &Run| self.journal.root(run.task).index;
        let sender = self.journal.sender(payment);
        let runs = self.journal.runs.iter().filter(|run| run.input["key"] == payment.request.key);
        runs.filter(move |run| {
            run.task == sender.task
                || (root(run) == root(sender) && self.confirmation(payment).is_none())
        })
    }
}
