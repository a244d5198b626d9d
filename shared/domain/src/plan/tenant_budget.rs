//! The budget that all tasks of a tenant share for a day or a month.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::faults::{FaultCollector, join};
use super::fields::ObjectFields;
use super::grammar::TENANT_BUDGET;
use super::{Fault, lease, values};
use crate::amounts::Amounts;
use crate::ids::Meter;
use crate::state::lease::{LeaseState, Limit, is_shared};
use crate::time::{Span, Time};

const DAY: Span = Span::from_secs(24 * 60 * 60);

/// A calendar period in UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Period {
    #[default]
    Day,
    Month,
}

impl Period {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Day => "day",
            Self::Month => "month",
        }
    }

    /// Returns the start of the next period.
    pub fn next_start(self, now: Time) -> Time {
        let mut midnight = Time(now.0 - now.0.rem_euclid(DAY.0.cast_signed())).after(DAY);
        while self == Self::Month && !midnight.rfc3339().contains("-01T") {
            midnight = midnight.after(DAY);
        }
        midnight
    }
}

/// The terms of a budget. Without limits, the tenant has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BudgetTerms {
    pub limits: BTreeMap<Meter, Limit>,
    pub per: Period,
}

impl BudgetTerms {
    pub fn read(value: &Value) -> Result<Self, Vec<Fault>> {
        let mut errors = FaultCollector::new();
        let fields = ObjectFields::open(value, String::new(), &TENANT_BUDGET, &mut errors);
        let limits = lease::limits(&fields, "limits", &mut errors);
        for (meter, limit) in &limits {
            let at = join("/limits", meter.as_str());
            if !is_shared(meter.as_str()) {
                errors.push(at, "counts within one task; set it in `lease.limits`");
            } else if limit.ask.is_some() {
                errors.push(at, "a tenant's budget has no `ask`; set `limit`");
            }
        }
        let periods = [Period::Day, Period::Month].map(|it| (it.as_str(), it));
        let per = fields.read("per", &mut errors, |it| values::one_of(it, &periods));
        let errors = errors.into_sorted();
        per.filter(|_| errors.is_empty()).map(|per| Self { limits, per }).ok_or(errors)
    }
}

/// The current period of a budget. Its limits and usage are a [`LeaseState`] beside it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BudgetPeriod {
    pub per: Period,
    pub resets_at: Time,
    /// Set from a change until the tasks that the budget has held are released.
    pub changed_at: Option<Time>,
}

impl BudgetPeriod {
    /// Returns when its timer fires.
    pub fn due(&self) -> Time {
        self.changed_at.unwrap_or(self.resets_at)
    }

    /// Applies new terms. Spending in the current period still counts.
    pub fn set(old: Option<&Self>, terms: &BudgetTerms, lease: &mut LeaseState, now: Time) -> Self {
        lease.terms.limits.clone_from(&terms.limits);
        if terms.limits.is_empty() {
            lease.below.spent = Amounts::default();
        }
        // A release that is under way must be able to tell this change from its own.
        let pending = old.and_then(|it| it.changed_at).map(|at| at.after(Span(1)));
        let changed_at = pending.max(Some(now));
        Self { per: terms.per, resets_at: terms.per.next_start(now), changed_at }
    }

    /// Begins a new period if this one has ended. Running attempts keep their reservations.
    pub fn renew(&mut self, lease: &mut LeaseState, now: Time) {
        if self.resets_at <= now {
            lease.below.spent = Amounts::default();
            self.resets_at = self.per.next_start(now);
            self.changed_at = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_follow_the_utc_calendar() {
        for (per, now, next) in [
            (Period::Day, "2028-02-28T00:00:00Z", "2028-02-29"),
            (Period::Month, "2028-02-01T00:00:00Z", "2028-03-01"),
            (Period::Month, "2027-12-31T23:59:59Z", "2028-01-01"),
        ] {
            let found = per.next_start(Time::parse(now).unwrap());
            assert_eq!(found.rfc3339(), format!("{next}T00:00:00.000Z"));
        }
    }
}
