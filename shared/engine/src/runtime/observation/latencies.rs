//! Derives latencies from the times that events and records store.

use standfast_domain::state::event::{Change, Event};
use standfast_domain::state::record::StepStatus;
use standfast_domain::state::view::View;

use super::endings::EndedAttempt;
use super::{Latency, LatencyObserver};

pub(super) fn report(observer: &dyn LatencyObserver, view: &View, events: &[Event]) {
    for event in events {
        if let Some(attempt) = EndedAttempt::of(&event.change)
            && let Ok(definition) = view.definition(attempt.step)
        {
            let latency = Latency::Attempt(&definition.plan.queue, attempt.outcome);
            observer.observe(latency, event.at.since(attempt.started_at).to_std());
        } else if let Change::StepClaimed { step, claim } = &event.change
            && let Ok(state) = view.step(step)
            && let StepStatus::Ready { since, queue } = &state.status
        {
            observer.observe(Latency::QueueWait(queue), claim.started_at.since(*since).to_std());
        } else if let Change::TaskEnded { ending, .. } = &event.change
            && let Ok(header) = view.header()
        {
            observer.observe(Latency::Task(*ending), event.at.since(header.created_at).to_std());
        }
    }
}
