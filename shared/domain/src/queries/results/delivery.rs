//! Decides which commits put a [`ResultDelivery`] in the outbox.

use serde_json::json;

use super::children::quorum;
use super::{is_failure, may_have_result};
use crate::error::DecideError;
use crate::state::event::{Change, Event};
use crate::state::record::{Key, Outgoing, Record, ResultDelivery, ResultQueue, ResultRecipient};
use crate::state::view::View;

/// Returns the queues to which the task's result is published.
pub(crate) fn result_queues(view: &View) -> Result<&[ResultQueue], DecideError> {
    if !view.header()?.has_result_queues {
        return Ok(&[]);
    }
    Ok(match view.get(&Key::ResultQueues)? {
        Some(Record::ResultQueues(queues)) => queues,
        _ => &[],
    })
}

/// Adds the deliveries that a commit's events cause. The events must already be numbered.
pub(crate) fn queue_deliveries(view: &mut View, events: &[Event]) -> Result<(), DecideError> {
    let header = view.header()?;
    let reports_to_parent = header.is_child && !header.state.is_final();
    if !may_have_result(header) || !(header.has_result_queues || reports_to_parent) {
        return Ok(());
    }
    let (at, sequence) = (header.changed_at, header.next_event);
    let mut queues: Vec<&ResultQueue> = Vec::new();
    let has_changed = result_may_have_changed(view, events)?;
    if has_changed {
        queues.extend(result_queues(view)?);
    }
    for event in events {
        if let Change::ResultRequested(queue) = &event.change
            && !queues.contains(&queue)
        {
            queues.push(queue);
        }
    }
    let mut recipients: Vec<_> = queues.into_iter().cloned().map(ResultRecipient::Queue).collect();
    recipients.extend((has_changed && reports_to_parent).then_some(ResultRecipient::Parent));
    for (n, result_to) in recipients.into_iter().enumerate() {
        let outgoing = Outgoing { at, message: json!(ResultDelivery { result_to }) };
        view.create(Key::Outgoing(format!("result-{sequence}-{n}")), Record::Outgoing(outgoing));
    }
    Ok(())
}

/// Returns false if a commit after which the task may have a result did not cause that result.
fn result_may_have_changed(view: &View, events: &[Event]) -> Result<bool, DecideError> {
    let could_have_result = view.changes().any(
        |(_, before, _)| matches!(before, Some(Record::Header(header)) if may_have_result(header)),
    );
    if !could_have_result {
        return Ok(true);
    }
    let has_blocked_child = view.header()?.has_blocked_child;
    for event in events {
        let is_cause = match &event.change {
            Change::TaskEnded { .. } | Change::ChildBlocked(_) => true,
            Change::StepHeld { hold, .. } | Change::TaskHeld { hold } => is_failure(hold),
            Change::ChildrenPlanned { .. } | Change::ChildrenRestarted { .. } => has_blocked_child,
            Change::ChildrenEnded { step, .. } => {
                has_blocked_child && quorum(view, step)?.is_some()
            }
            _ => false,
        };
        if is_cause {
            return Ok(true);
        }
    }
    Ok(false)
}
