//! Stalled workers lose their claims. Workers affected by a store outage do not.

use std::time::Duration;

use standfast_domain::state::event::Change;
use standfast_domain::state::outcome::FailureClass;

use super::TaskOracle;
use crate::faults::InjectedFault;
use crate::process::ProcessDisruption;
use crate::state::RecordedEvent;

impl TaskOracle<'_> {
    /// An attempt that was taken from a worker which lived, ran and reached the store whenever it
    /// was there, was taken wrongly.
    pub(super) fn takeovers(&mut self) {
        let claim = Duration::from_millis(self.world.claim_length.0);
        for RecordedEvent { elapsed, event, .. } in self.events.clone() {
            let Change::AttemptFailed { step, attempt, worker, class, .. } = &event.change else {
                continue;
            };
            if *class != FailureClass::Lost {
                continue;
            }
            let process = self.world.processes.lock().unwrap().get(worker.as_str()).cloned();
            let Some(process) = process else {
                self.fault(format!("`{step}` was claimed by {worker}, whom nobody started"));
                continue;
            };
            let since = elapsed.saturating_sub(claim * 2);
            let what = match process.disruption_between(since, elapsed) {
                Some(ProcessDisruption::Down) => "take-over from the dead",
                Some(ProcessDisruption::Frozen) => "take-over from the frozen",
                Some(ProcessDisruption::CutOff) => "take-over from the cut off",
                None => "take-over from the living",
            };
            self.world.trace.count(what);
            // Of a claim whose answer was lost its worker knows nothing.
            let begun = self
                .starts
                .iter()
                .any(|start| start.step == step.as_str() && start.attempt == *attempt);
            let lived = process.disruption_between(since, elapsed).is_none() && begun;
            let outage = self
                .world
                .faults
                .outages()
                .into_iter()
                .any(|(from, to)| to - from > claim && from <= elapsed && elapsed < to + claim);
            if outage && process.disruption_between(since, elapsed) != Some(ProcessDisruption::Down)
            {
                let text = format!(
                    "`{step}` attempt {attempt} was taken from {worker} before the \
                    store had been back for a claim's length"
                );
                self.fault(text);
            } else if lived && !self.has_single_call_failures() {
                let text = format!("`{step}` attempt {attempt} was taken from {worker}, who lived");
                self.fault(text);
            }
        }
        self.count_outlasted_outages();
    }

    /// True in a world whose store fails single calls: there a worker may miss its renewals.
    fn has_single_call_failures(&self) -> bool {
        let kinds = [
            InjectedFault::StoreFails,
            InjectedFault::SlowAnswer,
            InjectedFault::AnswerLost,
            InjectedFault::HalfApplied,
        ];
        !self.world.faults.enabled_among(&kinds).is_empty()
    }

    /// Counts attempts that were running before an outage longer than a claim, and after it.
    fn count_outlasted_outages(&self) {
        let claim = Duration::from_millis(self.world.claim_length.0);
        for ((step, attempt), granted) in &self.claims {
            let ended = self.events.iter().find(|seen| match &seen.event.change {
                Change::AttemptFailed { step: of, attempt: number, .. }
                | Change::StepSucceeded { step: of, attempt: number, .. } => {
                    of == step && number == attempt
                }
                _ => false,
            });
            let Some(ended) = ended else { continue };
            let lost = matches!(
                ended.event.change,
                Change::AttemptFailed { class: FailureClass::Lost, .. }
            );
            let through = self.world.faults.outages().into_iter().any(|(from, to)| {
                to - from > claim && granted.elapsed < from && to < ended.elapsed
            });
            if through && !lost {
                self.world.trace.count("attempt outlived an outage");
            }
        }
    }
}
