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
        for (_, run) in self.requests("refund") {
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
        // A fork and its origin, like a detached task and its replacement, both do what was still
        // to come when they separated.
        let (mut root, mut until) = (self.journal.root(run.task), run.claimed);
        while root.index != self.journal.root(sender.task).index {
            let Some(fork) = root.fork_call.map(|call| &self.journal.calls[call]) else {
                return false;
            };
            (root, until) = (&self.journal.tasks[fork.task], fork.began);
        }
        for (old, new) in self.journal.ancestry(sender.task).zip(self.journal.ancestry(run.task)) {
            if old.index != new.index && old.detached.or(new.detached).is_some() {
                let mut plans = self.journal.tasks[new.parent.unwrap()].between(0, new.created());
                let planned = plans.rfind(|event| event.kind == "children_planned");
                until = until.min(planned.map_or(0, |event| event.moment));
            }
        }
        // The effects of child tasks are known only for as long as their tasks are retained.
        let is_forgotten = self.task(sender).parent.is_some()
            && self.journal.tasks.iter().any(|task| {
                task.job == root.job && task.erased.is_some_and(|erased| erased < run.claimed)
            });
        known < until && !is_forgotten
    }

    /// Returns the event that stored a payment's receipt.
    pub(super) fn confirmation(&self, payment: &ReceivedRequest) -> Option<&Event> {
        self.task(self.journal.sender(payment)).between(payment.acted?, u64::MAX).find(|event| {
            event.kind == "effect_landed"
                && event.step == payment.request.step
                && event.data["generation"] == payment.generation()
        })
    }

    /// Returns the runs that undo a payment.
    pub(super) fn refunds(&self, payment: &ReceivedRequest) -> impl Iterator<Item = &Run> {
        let task = self.journal.sender(payment).task;
        let runs = self.journal.runs.iter();
        runs.filter(move |run| run.task == task && run.input["key"] == payment.request.key)
    }
}
