//! Concurrency limits, rate limits and delayed starts apply to every claim.

use super::{Check, Oracle};
use crate::guarantees::journal::{Event, Task};
use crate::guarantees::plans::{CONCURRENCY, RATE, START_DELAY, role};

impl Oracle<'_> {
    pub(super) fn check_flow(&self) {
        self.check_concurrency();
        self.check_rate();
        self.check_start();
    }

    /// Returns the claims of steps that have a field. Undos and chain links have no limits.
    fn claims_with(&self, field: &str) -> Vec<(&Task, &Event)> {
        let has_field = |(task, claim): &(&Task, &Event)| {
            !role(&claim.step).is_empty()
                && !claim.step.contains("_link")
                && self.definition(task, &claim.step)[field].is_object()
        };
        self.events("claimed").filter(has_field).collect()
    }

    fn check_concurrency(&self) {
        let claims = self.claims_with("concurrency");
        for (task, claim) in &claims {
            let running = claims.iter().filter(|(task, other)| {
                let mut ends = task.claim_ends.iter().filter(|(step, _)| *step == other.step);
                other.moment <= claim.moment
                    && !ends.any(|(_, at)| (other.moment..claim.moment).contains(at))
            });
            let holds = running.count() <= CONCURRENCY;
            self.require(Check::ConcurrencyIsKept, holds, task, claim.moment, &claim.step);
        }
    }

    /// A start is granted after its step becomes ready and before its claim is stored.
    fn check_rate(&self) {
        let claims = self.claims_with("rate");
        // A jump of the store's clock distorts the recorded times, or ends a period early. Starts
        // are too close if both the recorded and the true times say so.
        let interval = |(task, claim): &(&Task, &Event)| {
            let ready = task.between(0, claim.moment).rfind(|event| {
                event.step == claim.step
                    && ["step_ready", "step_unthrottled"].contains(&&*event.kind)
            });
            let ready = ready.unwrap_or(&task.events[0]);
            [(ready.time(), started_at(claim)), (ready.elapsed, claim.elapsed)]
        };
        let intervals = Vec::from_iter(claims.iter().map(interval));
        for ((task, claim), own) in claims.iter().zip(&intervals) {
            let within = intervals.iter().filter(|other| {
                other.iter().zip(own).all(|(it, (from, _))| it.0 >= *from && it.1 < from + RATE.1)
            });
            let holds = within.count() <= RATE.0;
            self.require(Check::RateIsKept, holds, task, claim.moment, &claim.step);
        }
    }

    fn check_start(&self) {
        for (task, claim) in self.events("claimed") {
            let plan = &self.journal.jobs[task.job].plan;
            let is_submitted = task.parent.is_none() && task.fork_call.is_none();
            // Cancelling a task before its start runs its `finally` steps.
            if is_submitted
                && role(&claim.step) != "finally"
                && (plan["start"].is_string() || plan["debounce"].is_object())
            {
                let holds = started_at(claim) >= task.events[0].time() + START_DELAY;
                self.require(Check::StartIsDelayed, holds, task, claim.moment, &claim.step);
            }
        }
    }
}

fn started_at(claim: &Event) -> i64 {
    claim.data["started_at"].as_i64().unwrap()
}
