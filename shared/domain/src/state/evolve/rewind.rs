//! Applies a rewind, reopening the task if it had ended.

use super::{added, children, lease, reopen, workspace};
use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::event::{CorrectedValue, Rewinding, StepsRewound};
use crate::state::record::{AddedStepsReset, Key, Phase, Record};
use crate::state::view::View;
use crate::time::Time;

pub(super) fn rewound(view: &mut View, at: Time, rewinding: &Rewinding) -> Result<(), DecideError> {
    let Rewinding { round, steps, corrected, adopted, added, left, .. } = rewinding;
    if let Phase::Ended { .. } = view.header()?.phase {
        reopen_task(view)?;
    }
    run_steps_again(view, *round, steps, adopted)?;
    reset_added_steps(view, at, *round, added, adopted)?;
    match corrected {
        Some(CorrectedValue::Output { step, .. }) => {
            let before = view.step(step)?.round;
            view.edit_step(step, |state| state.round = *round)?;
            super::ledger::corrected(view, step, before, at)?;
        }
        Some(CorrectedValue::Input { .. }) => {
            view.edit_header(|header| header.input_round = *round)?;
        }
        None => {}
    }
    view.edit_header(|header| {
        header.round = *round;
        header.rewinding = *left;
    })
}

pub(super) fn steps_rewound(
    view: &mut View,
    at: Time,
    rewound: &StepsRewound,
) -> Result<(), DecideError> {
    let StepsRewound { round, steps, adopted, added, left } = rewound;
    run_steps_again(view, *round, steps, adopted)?;
    reset_added_steps(view, at, *round, added, adopted)?;
    view.edit_header(|header| header.rewinding = *left)
}

fn reset_added_steps(
    view: &mut View,
    at: Time,
    round: u32,
    reset: &AddedStepsReset,
    adopted: &[StepId],
) -> Result<(), DecideError> {
    // Reopening ends their attempts, holds and results. The open need prevents their release.
    let withdrawn: Vec<_> = reset.withdrawn.iter().map(|step| (step.clone(), 1)).collect();
    run_steps_again(view, round, &withdrawn, adopted)?;
    added::reset(view, at, reset)
}

fn run_steps_again(
    view: &mut View,
    round: u32,
    steps: &[(StepId, u32)],
    adopted: &[StepId],
) -> Result<(), DecideError> {
    let (skipped, notifies_all) = match view.get(&Key::Failure(round))? {
        Some(Record::Failure(of)) => (of.skipped.clone(), of.notifies_all),
        _ => (Vec::new(), false),
    };
    view.require(steps.iter().map(|(step, _)| Key::Step(step.clone())))?;
    for (step, remaining) in steps {
        children::rewound(view, step, adopted.contains(step))?;
        workspace::rewound(view, step)?;
        run_again(view, step, round, *remaining)?;
        view.edit_step(step, |state| {
            state.need_skipped = skipped.contains(step);
            state.redo_count = 0;
            if notifies_all {
                state.notified_chunks = 0;
            }
        })?;
    }
    Ok(())
}

fn reopen_task(view: &mut View) -> Result<(), DecideError> {
    let cleans_again = !view.meta()?.finally.is_empty();
    view.edit_gate(|gate| gate.closed = false)?;
    view.edit_header(|header| {
        header.phase = Phase::Main;
        header.remove_at = None;
        header.failure = None;
        header.cleans_again = cleans_again;
    })?;
    lease::reactivate(view)
}

/// Reopens the `finally` steps, which already ran when the task ended before the rewind.
pub(super) fn clean_again(view: &mut View, steps: &[StepId]) -> Result<(), DecideError> {
    let round = view.header()?.round + 1;
    for step in steps {
        let needs = view.definition(step)?.needs_count;
        run_again(view, step, round, needs)?;
        view.edit_step(step, |state| state.need_skipped = false)?;
    }
    view.edit_header(|header| {
        header.round = round;
        header.cleans_again = false;
    })
}

fn run_again(
    view: &mut View,
    step: &StepId,
    round: u32,
    remaining: u32,
) -> Result<(), DecideError> {
    let state = view.step(step)?;
    let is_used = state.last.as_ref().is_some_and(|last| last.attempt >= state.attempt);
    reopen(view, step, round, remaining)?;
    view.edit_step(step, |state| state.attempt += u32::from(is_used))
}
