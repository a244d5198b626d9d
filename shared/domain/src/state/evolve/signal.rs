//! Updates buffered signals and the steps waiting for signals.

use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::event::{Change, Event, ReceivedSignal, TakenSignal};
use crate::state::record::{Key, Record, SIGNAL_IDS_MAX, Signals, StepStatus};
use crate::state::view::View;
use crate::time::Time;

pub(super) fn changed(view: &mut View, event: &Event) -> Result<(), DecideError> {
    match &event.change {
        Change::SignalTaken(TakenSignal { step, number }) => taken(view, step, *number),
        _ => received(view, event),
    }
}

fn edit(view: &mut View, edit: impl FnOnce(&mut Signals)) -> Result<(), DecideError> {
    let mut signals = view.signals()?;
    edit(&mut signals);
    view.put(Key::Signals, Some(Record::Signals(signals)))
}

/// Registers a step as waiting for a signal, if its new status is such a hold.
pub(super) fn begin_wait(
    view: &mut View,
    step: &StepId,
    status: &StepStatus,
) -> Result<(), DecideError> {
    let StepStatus::Held { hold } = status else { return Ok(()) };
    let Some(signal) = hold.signal.clone() else { return Ok(()) };
    edit(view, |signals| signals.waits.push((signal, step.clone())))
}

/// Unregisters a step that was waiting for a signal.
pub(super) fn end_wait(view: &mut View, step: &StepId) -> Result<(), DecideError> {
    let waits = match &view.step(step)?.status {
        StepStatus::Held { hold } => hold.signal.is_some(),
        _ => false,
    };
    match waits {
        true => edit(view, |signals| signals.waits.retain(|(_, other)| other != step)),
        false => Ok(()),
    }
}

fn received(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::SignalReceived(ReceivedSignal { id, kept, step, message, .. }) = &event.change
    else {
        return Ok(());
    };
    if let Some(step) = step {
        record_arrival(view, step, message.as_ref().map_or(event.at, |it| it.sent_at))?;
        view.edit_step(step, |state| state.message.clone_from(message))?;
    }
    edit(view, |signals| {
        if let Some(id) = id {
            let excess = (signals.ids.len() + 1).saturating_sub(SIGNAL_IDS_MAX);
            signals.ids.drain(..excess);
            signals.ids.push(id.clone());
        }
        if let Some(kept) = kept {
            signals.last_number = kept.number;
            signals.kept.push((**kept).clone());
        }
    })
}

/// Lets an SDK pass the signals of racing waits to the code in the order in which they were sent.
fn record_arrival(view: &mut View, step: &StepId, at: Time) -> Result<(), DecideError> {
    match view.definition(step)?.call.as_ref().is_some_and(|call| !call.runtime.is_default()) {
        true => view.edit_step(step, |state| state.signal_at = Some(at)),
        false => Ok(()),
    }
}

fn taken(view: &mut View, step: &StepId, number: u32) -> Result<(), DecideError> {
    if let Some(kept) = view.signals()?.kept.iter().find(|kept| kept.number == number) {
        record_arrival(view, step, kept.at)?;
    }
    edit(view, |signals| signals.kept.retain(|kept| kept.number != number))?;
    view.put(Key::Signal(number), None)
}
