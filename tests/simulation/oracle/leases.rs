//! No attempt of the plan starts, and nothing is sent, beyond what the lease allowed then.

use std::collections::BTreeMap;

use standfast_domain::amounts::{ATTEMPTS, ONE, USD};
use standfast_domain::ids::StepId;
use standfast_domain::state::event::{Change, LateResult};
use standfast_domain::state::lease::Lease;
use standfast_domain::state::record::{Key, Record, StepGroup};

use super::TaskOracle;
use crate::state::RecordedEvent;

impl TaskOracle<'_> {
    pub(super) fn leases(&mut self) {
        let is_of_plan = |step: &StepId| match self.records.get(&Key::Definition(step.clone())) {
            Some(Record::Definition(definition)) => definition.step_group() == StepGroup::Main,
            _ => false,
        };
        let mut claims: Vec<(u64, &StepId)> =
            self.claims.iter().map(|((step, _), granted)| (granted.moment, step)).collect();
        claims.retain(|(_, step)| is_of_plan(step));
        claims.sort_unstable();
        let mut claims = claims.into_iter().peekable();

        let (mut terms, mut faults) = (Lease::default(), Vec::new());
        let (mut costs, mut attempts) = (BTreeMap::new(), 0);
        for RecordedEvent { moment, event, .. } in &self.events {
            while let Some((_, step)) = claims.next_if(|(claimed, _)| claimed < moment) {
                for (meter, spent) in [(USD, costs.values().sum()), (ATTEMPTS, attempts)] {
                    let limit = terms.limits.iter().find(|(name, _)| name.as_str() == meter);
                    if limit.and_then(|(_, limit)| limit.limit).is_some_and(|most| spent >= most) {
                        faults.push(format!("`{step}` was claimed with {spent} {meter} spent"));
                    }
                }
            }
            match &event.change {
                Change::TaskSubmitted { .. } => {
                    terms = self.submission.lease();
                    terms.ends_at = terms.span.map(|span| event.at.after(span));
                }
                Change::LeaseChanged(change) => terms.clone_from(&change.terms),
                Change::EffectIntended { step, .. }
                    if is_of_plan(step) && terms.ends_at.is_some_and(|end| end <= event.at) =>
                {
                    faults.push(format!("`{step}` was to send after the end of the lease"));
                }
                Change::StepSucceeded { step, attempt, cost_usd_micros, .. } => {
                    attempts += ONE;
                    costs.insert((step, attempt), *cost_usd_micros);
                }
                Change::AttemptFailed { step, attempt, charged, cost_usd_micros, .. } => {
                    attempts += if *charged { ONE } else { 0 };
                    costs.insert((step, attempt), *cost_usd_micros);
                }
                Change::LateResultRefused(LateResult {
                    step, attempt, cost_usd_micros, ..
                }) => {
                    costs.insert((step, attempt), *cost_usd_micros);
                }
                Change::TaskHeld { hold } if hold.limit.is_some() => {
                    self.world.trace.count("held at a limit");
                }
                _ => {}
            }
        }
        faults.into_iter().for_each(|text| self.fault(text));
    }
}
