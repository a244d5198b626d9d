//! Reserves budget for an operation whose maximum cost is far above its likely cost.
//!
//! A model call without an output limit is one. Headroom keeps it within the budget, but holds no
//! task if less is free, and is not charged if the worker is lost.

use std::collections::BTreeMap;

use super::budgets_of_step;
use crate::amounts::{Amounts, is_counted};
use crate::error::DecideError;
use crate::ids::Meter;
use crate::rules::attempts::running;
use crate::rules::decision::{Decision, DecisionContext};
use crate::state::event::{Change, ClaimRenewal};
use crate::state::view::{Attempt, View};

/// What an attempt can spend on a meter under its tightest limit, in millionths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Headroom {
    /// Its reservation.
    pub reserved: u64,
    /// Its reservation, and the budget that no attempt has reserved.
    available: u64,
    /// The budget that ended attempts have not spent.
    pub unspent: u64,
}

/// Returns an attempt's headroom on each limited meter that handlers report.
pub fn of(view: &View, at: &Attempt) -> Result<BTreeMap<Meter, Headroom>, DecideError> {
    let (claim, mut meters) = (running::held_claim(view, at)?, BTreeMap::new());
    for (budget, lease) in budgets_of_step(view, view.definition(&at.step)?)? {
        let own = match budget == view.task() {
            true => Some(&claim.reserved),
            false => claim.reserved_above.get(budget),
        };
        for (meter, limit) in lease.terms.limits.iter().filter(|it| !is_counted(it.0.as_str())) {
            let (Some((left, excess)), Some((bound, _))) =
                (lease.left(meter, limit), limit.bound())
            else {
                continue;
            };
            let reserved = own.map_or(0, |it| it.get(meter.as_str()));
            let (available, unspent) = (reserved + left, bound.saturating_sub(excess.spent));
            let least =
                meters.entry(meter.clone()).or_insert(Headroom { reserved, available, unspent });
            least.reserved = least.reserved.min(reserved);
            least.available = least.available.min(available);
            least.unspent = least.unspent.min(unspent);
        }
    }
    Ok(meters)
}

/// Raises an attempt's reservation to `most`, or as far as its budgets allow. Idempotent.
pub(crate) fn reserve(
    view: &View,
    at: &Attempt,
    most: &Amounts,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let mut headroom = Amounts::default();
    for (meter, room) in of(view, at)? {
        headroom.set(meter.as_str(), most.get(meter.as_str()).min(room.available));
    }
    let renewal = running::renewal(view, at, true, given)?;
    Ok(Change::ClaimRenewed(ClaimRenewal { headroom, ..renewal }).into())
}
