//! Predicts which steps will wait for approval, by applying the rules of their release to a
//! scratch copy of the task.
//!
//! It assumes that every step runs and succeeds, and that every approval is granted as shown.

use std::collections::{BTreeMap, BTreeSet};

use super::{StepReads, renewal};
use crate::amounts::Amounts;
use crate::error::DecideError;
use crate::ids::{Principal, StepId, WorkerId};
use crate::plan::{StepPlan, Uses};
use crate::state::hold::Answer;
use crate::state::record::{
    ApprovalRequestState, ApprovalRequestedAt, ChildrenState, Definition, Key, LastAttempt,
    StepStatus,
};
use crate::state::view::View;
use crate::time::Span;

/// Returns the pending ones among `steps` that will wait for approval, in dependency order.
/// `answered` is a held step that is settled by `modify` or `respond`.
pub fn steps_to_approve(
    mut view: View,
    steps: &[StepId],
    answered: Option<(&StepId, Answer)>,
    reads_of: &dyn Fn(&StepPlan) -> StepReads,
) -> Result<Vec<StepId>, DecideError> {
    view.require_steps(steps)?;
    let mut reads = BTreeMap::new();
    for step in steps {
        let definition = view.definition(step)?;
        let matter = StepReads::matter_for(&view, definition)?;
        reads.insert(step, if matter { reads_of(&definition.plan) } else { StepReads::default() });
    }
    let mut found = Vec::new();
    for step in in_dependency_order(&view, &reads)? {
        let (definition, state) = (view.definition(&step)?, view.step(&step)?.into_owned());
        if state.is_settled() {
            continue;
        }
        if let (Some(reads), StepStatus::Pending) = (reads.get(&step), &state.status)
            && (definition.plan.approval.is_some()
                || renewal(&view, definition, &state, reads)?.is_some())
        {
            found.push(step.clone());
        }
        let answer = answered.filter(|(held, _)| **held == step).map(|(_, answer)| answer);
        assume_success(&mut view, &step, answer)?;
    }
    Ok(found)
}

/// Orders some steps and their guards, and requests in bulk what their release reads.
fn in_dependency_order(
    view: &View,
    reads: &BTreeMap<&StepId, StepReads>,
) -> Result<Vec<StepId>, DecideError> {
    let mut steps: BTreeSet<&StepId> = reads.keys().copied().collect();
    for step in reads.keys() {
        steps.extend(view.definition(step)?.guards.iter().filter_map(|it| it.step.as_ref()));
    }
    view.require_steps(steps.iter().copied())?;
    let definitions: Vec<&Definition> =
        steps.iter().filter_map(|step| view.definition(step).ok()).collect();
    view.require_edges(&definitions)?;
    let mut sources: BTreeSet<&StepId> = reads.values().flat_map(StepReads::steps).collect();
    let (mut waits, mut dependents) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
    for definition in &definitions {
        let (step, mut before) = (&definition.plan.id, view.needs_of(definition)?);
        sources.extend(&before);
        before.extend(definition.guards.iter().filter_map(|guard| guard.step.as_ref()));
        before.retain(|other| steps.contains(other) && view.definition(other).is_ok());
        waits.insert(step, before.len());
        before.into_iter().for_each(|other| dependents.entry(other).or_default().push(step));
    }
    let keys = [Key::Definition, Key::Step, Key::Artifacts];
    view.require(sources.iter().flat_map(|step| keys.map(|key| key((*step).clone()))))?;
    let mut order: Vec<&StepId> = waits.iter().filter(|it| *it.1 == 0).map(|it| *it.0).collect();
    let mut next = 0;
    while let Some(step) = order.get(next) {
        for dependent in dependents.remove(step).unwrap_or_default() {
            let left = waits.entry(dependent).or_insert(1);
            *left -= 1;
            order.extend((*left == 0).then_some(dependent));
        }
        next += 1;
    }
    Ok(order.into_iter().cloned().collect())
}

/// Simulates a step's success by setting the fields that approval checks read.
fn assume_success(
    view: &mut View,
    step: &StepId,
    answer: Option<Answer>,
) -> Result<(), DecideError> {
    view.edit_header(|header| header.changed_at = header.changed_at.after(Span::from_millis(1)))?;
    let header = view.header()?;
    let at = header.changed_at;
    let now =
        ApprovalRequestedAt { time: at, round: header.round, input_round: header.input_round };
    let uses = &view.definition(step)?.plan.uses;
    let (is_approval, has_children) =
        (matches!(uses, Uses::Approval(_)), uses.children().is_some());
    let is_attempted = matches!(uses, Uses::Handler(_)) && answer != Some(Answer::Respond);
    view.edit_step(step, |state| {
        if is_approval {
            let is_open = matches!(state.status, StepStatus::Held { .. });
            let open = state.ask.take().filter(|_| is_open).unwrap_or_default();
            let modified_by = (answer == Some(Answer::Modify)).then(Principal::system);
            state.ask = Some(Box::new(ApprovalRequestState {
                asked_at: open.asked_at.or(Some(now)),
                modified_by: modified_by.or(open.modified_by),
                ..ApprovalRequestState::default()
            }));
        }
        if has_children {
            state.children =
                Some(ChildrenState { completed: u32::MAX, ..ChildrenState::new(1) }.into());
        }
        if is_attempted {
            state.attempts += 1;
            state.last = Some(LastAttempt {
                worker: WorkerId::new("forecast").expect("a valid name"),
                build: Default::default(),
                started_at: at,
                ended_at: at,
                attempt: state.attempt,
                epoch: 0,
                taken_from: None,
                late: false,
                after_stop: false,
                counted: Amounts::default(),
            });
        }
        (state.status, state.previous_result) = (StepStatus::Succeeded { at }, None);
    })
}
