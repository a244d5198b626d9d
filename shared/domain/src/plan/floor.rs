//! The definition is a floor: a caller can add terms to it, but never remove one.
//!
//! Each merge is idempotent, because it is applied at submission and again at every claim.

use super::flow::LimitPlan;
use super::{ApprovalRequestPlan, OnExpiry};
use crate::flow::{RateTerms, Terms};
use crate::ids::Principal;
use crate::state::lease::{Lease, Limit};

/// Returns the approvers that both lists name. An empty list names everyone. If they share none,
/// those of the definition decide.
pub(super) fn approvers(wanted: &[Principal], defined: &[Principal]) -> Vec<Principal> {
    let is_allowed = |it: &&Principal| defined.is_empty() || defined.contains(it);
    let shared = Vec::from_iter(wanted.iter().filter(is_allowed).cloned());
    if shared.is_empty() { defined.to_vec() } else { shared }
}

/// Returns an error if a caller names only approvers that the definition does not allow.
pub(super) fn approver_conflict(wanted: &[Principal], defined: &[Principal]) -> Option<String> {
    let is_disjoint = !wanted.iter().any(|it| defined.contains(it));
    (is_disjoint && !wanted.is_empty() && !defined.is_empty()).then(|| {
        let names = Vec::from_iter(defined.iter().map(ToString::to_string)).join(", ");
        format!(
            "the definition allows only {names} to approve; name some of those, or add an \
             `approval` step for other approvers"
        )
    })
}

fn lower<T: Copy + Ord>(own: Option<T>, floor: Option<T>) -> Option<T> {
    own.into_iter().chain(floor).min()
}

impl ApprovalRequestPlan {
    /// Makes the request at least as strict as `floor`.
    pub(crate) fn raise_to(&mut self, floor: &Self) {
        self.by = approvers(&self.by, &floor.by);
        self.quorum = self.quorum.max(floor.quorum);
        self.without_owner |= floor.without_owner;
        self.unattended &= floor.unattended;
        match self.conditions.is_empty() || floor.conditions.is_empty() {
            true => self.conditions.clear(),
            false => self.conditions.extend(floor.conditions.iter().cloned()),
        }
        self.expires = lower(self.expires, floor.expires);
        // An escalation lets one other person decide alone, so it cannot be added or hastened.
        let is_restricted = !floor.by.is_empty() || floor.quorum > 1;
        if is_restricted && matches!(self.on_expiry, OnExpiry::Escalate(_)) {
            self.on_expiry = OnExpiry::Fail;
        }
        if self.on_expiry.is_default() && self.expires == floor.expires {
            self.on_expiry = floor.on_expiry.clone();
        }
    }

    /// Adds the settings of a definition that protect nothing, unless the request has its own.
    pub(super) fn inherit(&mut self, definition: &Self) {
        self.unattended = definition.unattended;
        self.remind = self.remind.or(definition.remind);
        if let (Some(card), Some(defined)) =
            (self.card.as_object_mut(), definition.card.as_object())
        {
            for (field, text) in defined {
                card.entry(field).or_insert_with(|| text.clone());
            }
        }
    }
}

impl Lease {
    /// Returns a lease that allows only what both allow.
    #[must_use]
    pub(crate) fn narrowed(&self, other: &Self) -> Self {
        let mut limits = other.limits.clone();
        for (meter, own) in &self.limits {
            limits.entry(meter.clone()).and_modify(|it| *it = own.within(*it)).or_insert(*own);
        }
        let (span, ends_at) = (lower(self.span, other.span), lower(self.ends_at, other.ends_at));
        Self { limits, span, ends_at, ..self.clone().within(other, None) }
    }

    /// Narrows a caller's lease to a definition's. `standing` takes effect only by an approver's
    /// decision, so the caller may set it if the definition does not.
    #[must_use]
    pub(crate) fn raised_to(&self, floor: &Self) -> Self {
        let standing = match (&self.standing, &floor.standing) {
            (Some(own), Some(floor)) => Some(own.within(floor)),
            (own, floor) => own.clone().or_else(|| floor.clone()),
        };
        Self { standing, ..self.narrowed(floor) }
    }
}

impl Limit {
    fn within(self, floor: Self) -> Self {
        let limit = lower(self.limit, floor.limit);
        let grants = if limit == self.limit { self.grants } else { floor.grants };
        Self { ask: lower(self.ask, floor.ask), limit, then: self.then.or(floor.then), grants }
    }
}

impl LimitPlan {
    /// Returns the stricter terms of two limits, or `None` if they count different things.
    pub(super) fn within(&self, floor: &Self) -> Option<Self> {
        let terms = match (self.terms, floor.terms) {
            (Terms::Max(own), Terms::Max(most)) => Terms::Max(own.min(most)),
            (Terms::Rate(own), Terms::Rate(most)) if own.per == most.per => {
                Terms::Rate(RateTerms {
                    limit: own.limit.min(most.limit),
                    per: own.per,
                    burst: own.burst.min(most.burst),
                })
            }
            _ => return None,
        };
        let merged = Self { terms, ..self.clone() };
        (merged == Self { terms, ..floor.clone() }).then_some(merged)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::plan::read::read_definition;

    fn request(terms: &Value) -> ApprovalRequestPlan {
        let options = json!({ "approval": terms }).as_object().cloned().unwrap();
        *read_definition("pay", false, options).unwrap().step().approval.clone().unwrap()
    }

    #[test]
    fn the_stricter_term_of_an_approval_applies() {
        let escalates = |after| json!({ "quorum": 2, "expires": after, "on_expiry": { "escalate": "user:boss" } });
        let finance = json!({ "by": ["user:a", "user:b"], "quorum": 2, "owner": false });
        for (caller, definition, expected) in [
            (json!(true), &finance, finance.clone()),
            (json!({ "by": "user:x", "unattended": true }), &finance, finance.clone()),
            (
                json!({ "by": ["user:a", "user:x"] }),
                &json!({ "by": ["user:a", "user:b"] }),
                json!({ "by": "user:a" }),
            ),
            (escalates("1s"), &json!({ "quorum": 2 }), json!({ "quorum": 2, "expires": "1s" })),
            (escalates("1s"), &escalates("1h"), json!({ "quorum": 2, "expires": "1s" })),
            (json!({ "expires": "2h" }), &escalates("1h"), escalates("1h")),
            (json!({ "if": "false" }), &json!(true), json!(true)),
            (json!(true), &json!({ "if": "args.cents > 5" }), json!(true)),
        ] {
            let mut merged = request(&caller);
            for _ in 0..2 {
                merged.raise_to(&request(definition));
                assert_eq!(merged, request(&expected), "{caller} over {definition}");
            }
        }
    }
}
