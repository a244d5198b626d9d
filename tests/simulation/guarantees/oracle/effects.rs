//! No rewind, correction, fork or retry repeats an effect without an explicit decision.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Check, Oracle};
use crate::external_system::ReceivedRequest;
use crate::guarantees::journal::{Event, Run, Task, text};
use crate::guarantees::plans::block;

/// One block of a job, for one item of `each`, under any step name and in any round or fork.
type Order<'a> = (&'a [u64], &'a str);

fn order<'a>(task: &'a Task, step: &'a str) -> Order<'a> {
    (&task.path, block(step))
}

/// Returns the idempotency key that the hold showed to which an answer applies.
fn shown_key<'a>(task: &'a Task, answer: &Event) -> &'a Value {
    let mut earlier = task.between(0, answer.moment);
    let held = earlier.rfind(|it| it.kind == "step_held" && it.step == answer.step);
    held.map_or(&Value::Null, |held| &held.data["hold"]["effect"]["key"])
}

impl Oracle<'_> {
    pub(super) fn check_effects(&self) {
        for (payment, sender) in self.requests("pay") {
            let Some(acted) = payment.acted else { continue };
            let family = self.family(self.task(sender));
            let earlier = self.requests("pay").filter(|(it, run)| {
                it.acted.is_some_and(|at| at < acted)
                    && self.family(self.task(run)) == family
                    && !self.is_deleted(it, payment.moment)
                    && !self.refunds(it).any(|refund| refund.moment < payment.moment)
            });
            let earlier = earlier.map(|(it, _)| it).filter(|it| !self.was_ruled_out(it));
            let (identical, changed): (Vec<_>, Vec<_>) =
                earlier.partition(|it| it.bytes == payment.bytes);
            if !self.was_ruled_out(payment) {
                self.check_identical(payment, &identical);
                self.check_changed(payment, &changed);
            }
        }
        for (task, held) in self.events("step_held") {
            if held.data["hold"]["reason"] == "effect_changed" {
                self.check_hold(task, held);
            }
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

    /// A request is executed once for each order that makes it, and once more for each `send_also`
    /// that has shown it. Those orders can exchange their receipts.
    fn check_identical(&self, payment: &ReceivedRequest, earlier: &[&ReceivedRequest]) {
        let Some(last) = earlier.last() else { return };
        let sender = self.journal.sender(payment);
        // The provider may execute requests in another order than it has received them.
        let (task, moment) = (self.task(sender), payment.acted.unwrap_or(payment.moment));
        let is_earlier = |key: &Value| earlier.iter().any(|it| *key == it.request.key);
        let is_declared = |run: &Run| self.definition(task, &run.step)["effect"].is_object();
        let runs = self.journal.runs.iter().filter(|run| {
            run.handler == "pay"
                && run.moment < moment
                && self.family(self.task(run)) == self.family(task)
                && is_declared(run) == is_declared(sender)
                && run.input["cents"] == sender.input["cents"]
        });
        let runs = runs.chain(earlier.iter().map(|it| self.journal.sender(it)));
        let mut orders = BTreeSet::from_iter(runs.map(|run| order(self.task(run), &run.step)));
        let taken = self.family_events(task, "repeat_decided", moment);
        let taken = taken.filter(|(_, it)| is_earlier(&it.data["earlier"]["key"]));
        orders.extend(taken.map(|(task, it)| order(task, &it.step)));
        let decisions = self.family_events(task, "hold_answered", moment).filter(|(task, it)| {
            let shown = shown_key(task, it);
            it.data["answer"] == "send_also" && (is_earlier(shown) || *shown == payment.request.key)
        });
        let holds = earlier.len() < orders.len() + decisions.count();
        let detail = format_args!("{} repeats {}", payment.request.key, last.request.key);
        self.require(Check::RepeatedPaymentWasDecided, holds, task, moment, detail);
    }

    /// Another request for an order whose payment was rewound needs a decision, unless that
    /// payment now stands for another order.
    fn check_changed(&self, payment: &ReceivedRequest, earlier: &[&ReceivedRequest]) {
        // All requests with one idempotency key are one payment, made by their first sender.
        let sender = self.journal.sender(payment);
        let first = self.journal.payments_for(sender.task, &sender.step, &self.sent).find(|it| {
            it.request.class.as_str() == "idempotent" && it.request.key == payment.request.key
        });
        let run = first.map_or(sender, |first| self.journal.sender(first));
        let (task, own) = (self.task(run), order(self.task(run), &run.step));
        let Some(earlier) = earlier.iter().rfind(|it| {
            let old = self.journal.sender(it);
            order(self.task(old), &old.step) == own
                && it.moment < run.claimed
                && self.is_rewound(self.task(old), it.moment, task, run.claimed)
        }) else {
            return;
        };
        let since = |kind| {
            self.family_events(task, kind, payment.moment).filter(|it| it.1.moment > earlier.moment)
        };
        let is_decided = since("hold_answered").any(|(held, answer)| {
            answer.data["answer"] == "send_also"
                && (*shown_key(held, answer) == earlier.request.key
                    || (block(&answer.step) == own.1 && task.path.starts_with(&held.path)))
        });
        let is_taken = self.stands_for_other_order(earlier, payment.moment);
        let detail = format_args!("{} replaces {}", payment.request.key, earlier.request.key);
        let holds = is_decided || is_taken;
        self.require(Check::ChangedPaymentWasDecided, holds, task, payment.moment, detail);
    }

    /// Returns true if another order has taken a payment's receipt before a moment.
    pub(super) fn stands_for_other_order(&self, payment: &ReceivedRequest, moment: u64) -> bool {
        let sender = self.journal.sender(payment);
        let task = self.task(sender);
        self.family_events(task, "repeat_decided", moment).any(|(taker, it)| {
            it.moment > payment.moment
                && it.data["earlier"]["key"] == payment.request.key
                && order(taker, &it.step) != order(task, &sender.step)
        })
    }

    /// Returns true if a purge has deleted every task that has sent a payment or taken its receipt.
    fn is_deleted(&self, payment: &ReceivedRequest, moment: u64) -> bool {
        let sender = self.task(self.journal.sender(payment));
        let takers = self.family_events(sender, "repeat_decided", moment);
        let mut takers = takers.filter(|(_, it)| it.data["earlier"]["key"] == payment.request.key);
        let is_erased = |task: &Task| task.erased.is_some_and(|at| at < moment);
        is_erased(sender) && takers.all(|(task, _)| is_erased(task))
    }

    /// Returns true if an operator or a check has truthfully said that a payment had not happened,
    /// while its process was frozen just before sending it. That is a decision to send it again.
    fn was_ruled_out(&self, payment: &ReceivedRequest) -> bool {
        let (sender, until) = (self.journal.sender(payment), payment.acted.unwrap_or(u64::MAX));
        let task = self.task(sender);
        let is_ruled_out = task.between(sender.claimed, until).any(|it| {
            it.kind == "effect_not_landed"
                && it.step == sender.step
                && ["answered", "checked"].contains(&text(&it.data["how"]))
        });
        // The answer may have been delayed until after the request.
        let was_answered = task.all("hold_answered").any(|it| {
            it.step == sender.step
                && it.data["answer"] == "not_happened"
                && self.call(it).is_some_and(|call| (sender.claimed..until).contains(&call.began))
        });
        payment.request.unaware && (is_ruled_out || was_answered)
    }

    /// A hold shows a payment without a usable receipt, or another request that a rerun replaces.
    fn check_hold(&self, task: &Task, held: &Event) {
        let any = |kind| self.family_events(task, kind, held.moment).next().is_some();
        let (effect, app) = (&held.data["hold"]["effect"], &self.journal.app);
        let mut confirmed = self.requests("pay").filter(|(it, run)| {
            effect["key"] == it.request.key
                && self.family(self.task(run)) == self.family(task)
                && self.task(run).erased.is_none_or(|at| at > held.moment)
                && self.confirmation(it).is_some_and(|it| it.moment < held.moment)
        });
        // Only the application renames its handlers.
        let is_confirmed = confirmed.next().is_some()
            || app.payments.iter().any(|payment| {
                let attempt = &app.attempts[payment.attempt];
                effect["key"] == payment.key
                    && attempt.succeeded.is_some_and(|at| at < held.moment)
                    && attempt.claim["handler"].as_str() == held.step.split('-').next()
            });
        let mut answers = self.family_events(task, "hold_answered", held.moment);
        let is_manual =
            answers.any(|(_, it)| it.data["answer"] == "respond" && it.step.contains("pay"));
        let reruns = ["task_rewound", "round_opened", "task_forked", "children_restarted"];
        let changes = ["input_modified", "task_amended", "journal_changed"];
        let holds = match effect["requests"]["earlier"] == effect["requests"]["new"] {
            true => !is_confirmed,
            false => reruns.into_iter().chain(changes).any(any),
        };
        self.require(Check::HoldIsCalledFor, holds || is_manual, task, held.moment, effect);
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
        let family = |run: &Run| self.family(self.task(run));
        let own = family(self.journal.sender(payment));
        let runs = self.journal.runs.iter().filter(|run| run.input["key"] == payment.request.key);
        runs.filter(move |run| family(run) == own)
    }
}
