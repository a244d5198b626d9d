//! The provider's books, and the oracle. It knows the programs, the requests of the worker and the
//! commands of the operators, but nothing of the product's ledger.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::program::{is_once, order_of, payer};
use crate::guarantees::journal::text;
use crate::trace::Trace;

#[derive(Default)]
pub struct Books {
    /// By order, the number of payments that one run of its job intends.
    pub due: BTreeMap<u64, usize>,
    /// A receipt is a position in this list.
    pub payments: Vec<Payment>,
    /// By idempotency key, what the worker was allowed to send.
    pub intents: BTreeMap<String, Intent>,
    /// By task and step, the request with which it was last claimed.
    pub requests: BTreeMap<(String, String), Value>,
    /// By task, its parent or previous generation.
    pub causes: BTreeMap<String, String>,
    /// The jobs that an operator has tried to rewind or fork.
    pub rerun: BTreeSet<usize>,
    /// By job, the one change of its amount.
    pub corrections: BTreeMap<usize, Correction>,
    pub decisions: Vec<Decision>,
    /// The orders whose steps an operator has completed by hand.
    pub manual: BTreeSet<u64>,
    /// Whether confirmed writes have been lost.
    pub is_restored: bool,
    pub violations: Vec<String>,
}

pub struct Payment {
    pub task: String,
    pub key: String,
    pub request: Value,
}

pub struct Intent {
    pub request: Value,
    pub is_idempotent: bool,
    /// Whether the server has acknowledged its receipt, and has lost no writes since.
    pub is_confirmed: bool,
}

pub struct Correction {
    pub cents: Value,
    /// The orders that the corrected task had paid, itself or through other tasks.
    pub paid: BTreeSet<u64>,
}

/// An operator's answer to a hold.
pub struct Decision {
    pub request: Value,
    /// The order of the earlier effect that the hold showed.
    pub shown: Option<u64>,
}

impl Books {
    pub fn require(&mut self, trace: &Trace, check: &str, holds: bool, detail: &str) {
        trace.count(&format!("billing {check}"));
        if !holds {
            let moment = trace.record("oracle", format_args!("{check} is violated"));
            self.violations.push(format!("{check}: at trace line {moment}: {detail}"));
        }
    }

    /// Executes a request, unless it is idempotent and its key is known. Returns the receipt.
    pub fn pay(&mut self, trace: &Trace, job: usize, payment: Payment) -> Value {
        let Payment { key, request, .. } = &payment;
        trace.record("bank", format_args!("pays {request} as {key}"));
        let known = self.payments.iter().position(|it| it.key == *key);
        if let Some(known) = known.filter(|_| self.intents[key].is_idempotent) {
            let holds = self.payments[known].request == *request;
            self.require(trace, "KeyNamesOnePayment", holds, key);
            return json!(known);
        }
        let order = order_of(request);
        let earlier = self.payments.iter().filter(|it| it.request == *request);
        let earlier = Vec::from_iter(earlier.map(|it| it.key.as_str()));
        let (holds, detail) = (earlier.len() < self.due[&order], format!("{key} {earlier:?}"));
        self.require(trace, "PaymentIsNotRepeated", holds, &format!("{request}: {detail}"));
        let changes = |it: &&Correction| it.cents == request["cents"] && it.paid.contains(&order);
        if self.corrections.get(&job).filter(changes).is_some() {
            let covers = |it: &Decision| it.request == *request || it.shown == Some(order);
            let holds = self.decisions.iter().any(covers);
            self.require(trace, "ChangedPaymentIsDecided", holds, &format!("{request}: {key}"));
        }
        self.payments.push(payment);
        json!(self.payments.len() - 1)
    }

    /// Returns the orders that a task has paid, itself or through other tasks.
    pub fn paid_by(&self, task: &str) -> BTreeSet<u64> {
        let is_own = |payment: &&Payment| {
            let sender = Some(&payment.task);
            std::iter::successors(sender, |it| self.causes.get(*it)).any(|it| it == task)
        };
        self.payments.iter().filter(is_own).map(|it| order_of(&it.request)).collect()
    }

    /// Checks that the table calls for a hold: the earlier effect is uncertain and cannot be resent
    /// under its key, it was completed by hand, or it was rewound and has the name of the new one.
    pub fn check_hold(&mut self, trace: &Trace, job: usize, hold: &Value) {
        let earlier = self.intents.get(text(&hold["effect"]["key"]));
        let is_uncertain = earlier.is_none_or(|it| !it.is_confirmed);
        let shown = |field: &str| shown_request(&hold["effect"]["requests"][field]);
        let holds = match (text(&hold["reason"]), shown("earlier"), shown("new")) {
            ("effect_changed", Some(old), Some(new)) if old != new => {
                self.rerun.contains(&job) && payer(order_of(&old)) == payer(order_of(&new))
            }
            ("effect_changed", _, Some(new)) if self.manual.contains(&order_of(&new)) => true,
            ("effect_changed", ..) => is_uncertain && earlier.is_none_or(|it| !it.is_idempotent),
            // The recovery log can have an effect without its outcome.
            ("uncertain_effect" | "once_conflict", ..) => is_uncertain || self.is_restored,
            _ => return,
        };
        trace.count(&format!("billing hold {}", text(&hold["reason"])));
        self.require(trace, "HoldIsCalledFor", holds, &hold.to_string());
    }

    /// Checks a run that has completed. `paid` has an order and a receipt for each intended
    /// payment, and `is_detached` if the code did not wait for it.
    pub fn check_run(&mut self, trace: &Trace, task: &str, paid: &[Value]) {
        let (mut received, mut intended) = (BTreeSet::new(), BTreeMap::new());
        for entry in paid {
            let (order, detail) = (order_of(entry), format!("{task}: {entry}"));
            let count = intended.entry(order).or_insert(0);
            *count = if is_once(order) { 1 } else { *count + 1 };
            // An operator can keep an effect whose receipt was never stored.
            let Some(receipt) = entry["receipt"].as_u64() else {
                let is_kept = self.decisions.iter().any(|it| it.shown == Some(order));
                self.require(trace, "PaymentHasReceipt", is_kept, &detail);
                continue;
            };
            let payment = &self.payments[usize::try_from(receipt).unwrap()];
            let is_shared = is_once(order) || entry["is_detached"] == true;
            let holds =
                order_of(&payment.request) == order && (is_shared || received.insert(receipt));
            self.require(trace, "PaymentHasReceipt", holds, &detail);
        }
        for (order, count) in intended {
            let made = self.payments.iter().filter(|it| order_of(&it.request) == order).count();
            let detail = format!("{task}: order {order} has {made} of {count} payments");
            self.require(trace, "PaymentIsNotOmitted", made >= count, &detail);
            if count > 1 {
                trace.count("billing paid an order several times");
            }
        }
    }
}

/// Returns a request that a hold shows.
pub fn shown_request(shown: &Value) -> Option<Value> {
    serde_json::from_str(shown.as_str()?).ok()
}
