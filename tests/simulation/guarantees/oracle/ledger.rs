//! The application's payments, as the provider's ledger has them: each is approved as its code
//! requires, and none is repeated without a decision, whichever release, step or task sends it.

use serde_json::Value;

use super::{Check, Oracle};
use crate::guarantees::app::{Attempt, FINANCE, Payment};
use crate::guarantees::journal::{Call, Event, Task, items, text};
use crate::guarantees::plans::{ADMIN, RESTRICTED};

/// Returns a request that a hold has shown.
fn shown_request(call: &Call, field: &str) -> Value {
    serde_json::from_str(text(&call.hold["effect"][field])).unwrap_or_default()
}

impl Oracle<'_> {
    pub(super) fn check_ledger(&self) {
        let app = &self.journal.app;
        for (number, payment) in app.payments.iter().enumerate() {
            let (attempt, task) = self.payer(payment);
            let earlier = app.payments[..number].iter().filter(|it| it.is_executed);
            if let Some(first) = earlier.clone().find(|it| it.key == payment.key) {
                let is_valid =
                    !self.is_refunded(first, payment) || self.is_fenced_duplicate(first, payment);
                let holds = first.request == payment.request && is_valid;
                self.require(Check::KeyNamesOnePayment, holds, task, payment.moment, &payment.key);
            }
            if !payment.is_executed {
                continue;
            }
            if app.has_builds && attempt.is_awaited {
                let call = (app.releases[attempt.release].build(), attempt.step.clone());
                let holds = app.called.contains(&call);
                self.require(Check::PayingBuildMadeTheCall, holds, task, payment.moment, &call.1);
            }
            if app.releases[attempt.release].requires_approval() {
                self.check_approval_of(payment);
                self.check_approvers_of(payment);
            }
            for earlier in earlier.filter(|it| it.request["order"] == payment.request["order"]) {
                if self.is_repeat(earlier, payment) && !self.is_refunded(earlier, payment) {
                    let holds = self.is_decided(earlier, payment);
                    let detail = format_args!("{} repeats {}", payment.key, earlier.key);
                    self.require(Check::OrderIsPaidOnce, holds, task, payment.moment, detail);
                }
            }
        }
        for (attempt, payment) in &app.reuses {
            self.check_reuse(&app.attempts[*attempt], &app.payments[*payment]);
        }
        for (task, stop) in self.events("stop_requested") {
            let is_undo = stop.call.is_some() && stop.data["mode"] == "undo";
            if is_undo && task.parent.is_none() && self.journal.is_app(task) {
                self.check_undo(task, stop);
            }
        }
    }

    /// Every generation and its child tasks refund the payments that they had confirmed, unless an
    /// operator skips an undo.
    fn check_undo(&self, cancelled: &Task, stop: &Event) {
        let (app, origin) = (&self.journal.app, self.journal.origin(cancelled).index);
        for payment in app.payments.iter().filter(|it| it.is_executed && app.releases[0].has_undo) {
            let (attempt, task) = self.payer(payment);
            let is_attached = self.attached(task, u64::MAX).any(|it| it.parent.is_none());
            let is_confirmed = attempt.succeeded.is_some_and(|at| at < stop.moment);
            if is_attached && is_confirmed && self.journal.origin(task).index == origin {
                let undo = format!("{}~undo", attempt.step);
                let is_skipped = task.all("step_skipped").any(|it| it.step.starts_with(&undo));
                let holds = is_skipped || self.refunded_at(payment).is_some();
                self.require(Check::UndoCoversTheChain, holds, task, stop.moment, &payment.key);
            }
        }
    }

    fn payer(&self, payment: &Payment) -> (&Attempt, &Task) {
        let attempt = &self.journal.app.attempts[payment.attempt];
        (attempt, &self.journal.tasks[attempt.task])
    }

    fn refunded_at(&self, payment: &Payment) -> Option<u64> {
        let mut refunds = self.journal.app.refunds.iter();
        refunds.find(|(at, key)| *key == payment.key && *at > payment.moment).map(|(at, _)| *at)
    }

    fn is_refunded(&self, earlier: &Payment, later: &Payment) -> bool {
        self.refunded_at(earlier).is_some_and(|at| at < later.moment)
    }

    /// Returns true if the provider has deduplicated a request, and its attempt had lost its claim
    /// before the refund. It has then moved no money, and its receipt cannot become a result.
    fn is_fenced_duplicate(&self, first: &Payment, duplicate: &Payment) -> bool {
        let (attempt, task) = self.payer(duplicate);
        let is_fenced = task.all("attempt_failed").any(|end| {
            end.step == attempt.step
                && end.data["attempt"] == attempt.claim["attempt"]
                && self
                    .refunded_at(first)
                    .is_some_and(|at| (attempt.requested..at).contains(&end.moment))
        });
        is_fenced && !duplicate.is_executed && attempt.succeeded.is_none()
    }

    /// Returns true if a payment for an order repeats an earlier one: it is identical, whichever
    /// copy of the job has sent that, or it replaces one with the same name or request.
    fn is_repeat(&self, earlier: &Payment, later: &Payment) -> bool {
        let ((first, old), (second, new)) = (self.payer(earlier), self.payer(later));
        match (first.claim["handler"] == second.claim["handler"], earlier.request == later.request)
        {
            (true, true) => self.family(old) == self.family(new),
            (false, false) => false,
            _ => self.is_rewound(old, earlier.moment, new, later.moment),
        }
    }

    /// Returns the answers that took effect, each with its task and call.
    fn answers(&self) -> impl Iterator<Item = (&Task, &Event, &Call)> {
        let all = self.events("hold_answered").filter(|(task, _)| self.journal.is_app(task));
        all.filter_map(|(task, event)| Some((task, event, self.call(event)?)))
    }

    /// The identical request needs a `send_also` that showed it twice. Nothing tells the product
    /// that a different one pays the same order, so a decision that showed either is enough.
    fn is_decided(&self, earlier: &Payment, later: &Payment) -> bool {
        let (attempt, _) = self.payer(later);
        let mut answers = self.answers();
        answers.any(|(task, answer, call)| {
            let shows_earlier = shown_request(call, "earlier_request") == earlier.request;
            let is_sent_also = call.body["answer"] == "send_also";
            let shows_later = shown_request(call, "request") == later.request;
            // An approver may modify the request afterwards.
            let is_for_step = task.index == attempt.task && answer.step == attempt.step;
            (earlier.moment..later.moment).contains(&answer.moment)
                && match earlier.request == later.request {
                    true => is_sent_also && shows_earlier && shows_later,
                    false => shows_earlier || (is_sent_also && (shows_later || is_for_step)),
                }
        })
    }

    /// An approver saw or entered the request, after the step's last payment.
    fn check_approval_of(&self, payment: &Payment) {
        let ((attempt, task), app) = (self.payer(payment), &self.journal.app);
        let last = app.payments.iter().rfind(|other| {
            let (sender, _) = self.payer(other);
            other.is_executed
                && other.moment < payment.moment
                && (sender.task, &sender.step) == (attempt.task, &attempt.step)
        });
        let mut answers = task.between(last.map_or(0, |it| it.moment), attempt.moment);
        let holds = answers.any(|event| {
            let Some(call) = self.call(event).filter(|_| event.step == attempt.step) else {
                return false;
            };
            let is_listed = items(&call.shown["by"]).any(|user| user == call.user);
            (is_listed || ![ADMIN, RESTRICTED].contains(&call.user))
                && match text(&call.body["answer"]) {
                    "approve" => call.shown["asked"]["input"] == payment.request,
                    "modify" => call.body["input"] == payment.request,
                    _ => false,
                }
        });
        self.require(Check::DefinedApprovalIsGiven, holds, task, payment.moment, &payment.key);
    }

    /// The definition's approvers have reached its quorum, whatever the start and the call asked
    /// for. Only an approver or an admin can add another, by escalating.
    fn check_approvers_of(&self, payment: &Payment) {
        let ((attempt, task), app) = (self.payer(payment), &self.journal.app);
        let events = || task.between(0, attempt.moment).filter(|it| it.step == attempt.step);
        let has_approved = |user: &&&str| {
            events().filter_map(|event| self.call(event)).any(|call| {
                call.user == **user && ["approve", "modify"].contains(&text(&call.body["answer"]))
            })
        };
        let holds = FINANCE.iter().filter(has_approved).count()
            >= app.releases[attempt.release].quorum()
            || events().any(|event| event.kind == "escalated" && self.call(event).is_some());
        self.require(Check::DefinitionIsAFloor, holds, task, payment.moment, &payment.key);
        self.trace.count(&format!("floor held after {:?}", app.entry.expect("it has started")));
    }

    /// A receipt stands for a payment that has not been refunded, and for the same request unless
    /// an operator has answered `keep`.
    fn check_reuse(&self, attempt: &Attempt, payment: &Payment) {
        let (task, (_, sender)) = (&self.journal.tasks[attempt.task], self.payer(payment));
        // The preview of an undo names the forks that it does not reach.
        let until = self.shared_until(sender, task).unwrap_or(0).min(attempt.requested);
        let is_valid = self.refunded_at(payment).is_none_or(|at| at > until);
        let is_kept = self.answers().any(|(_, answer, call)| {
            call.body["answer"] == "keep"
                && answer.moment < attempt.moment
                && shown_request(call, "earlier_request")["order"].is_number()
        });
        let holds = is_valid && (is_kept || attempt.claim["input"] == payment.request);
        let detail = format_args!("{} has the receipt of {}", attempt.step, payment.key);
        self.require(Check::ReusedReceiptIsValid, holds, task, attempt.moment, detail);
        if attempt.task != sender.index {
            self.trace.count("receipt reused in another task");
        }
    }
}
