//! Selects the first steps of a rewind, and counts what steps in a new round wait for.

use std::collections::BTreeSet;

use super::failed_steps::has_failed;
use super::target::{RewindTarget, StepsToRun};
use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::plan::OnFailure;
use crate::rules::decision::DecisionContext;
use crate::rules::effects::assessment;
use crate::rules::effects::undo;
use crate::rules::steps::step_tree::StepTree;
use crate::state::record::{Definition, Key, StepGroup, StepState, StepStatus};
use crate::state::view::View;

/// Returns the steps at which the new round starts. If the task has ended, they include the steps
/// that failed it and those that it left unfinished.
pub(crate) fn first_steps(
    view: &View,
    tree: &StepTree<'_>,
    target: &RewindTarget,
    reopens: bool,
) -> Result<BTreeSet<StepId>, DecideError> {
    let refuse = |why: &str| Err(CommandRejection::RewindRefused(why.to_owned()).into());
    let mut first = match target {
        RewindTarget::Failed => BTreeSet::new(),
        RewindTarget::Step(step) => named_step(view, step)?,
        RewindTarget::Steps(steps) | RewindTarget::Input(_, steps) => steps_that_ran(view, steps)?,
        RewindTarget::Output(step, _) => {
            require_output(view, step)?;
            let dependents = view.dependents_of(step)?.into_iter().map(|it| &it.step);
            steps_that_ran(view, dependents.chain(tree.readers(step).iter().copied()))?
        }
    };
    let header = view.header()?;
    if *target == RewindTarget::Failed || (reopens && header.open + header.failed > 0) {
        add_unfinished(view, *target == RewindTarget::Failed, reopens, &mut first)?;
    }
    match (target, first.is_empty()) {
        (RewindTarget::Failed, true) => {
            refuse("no step has failed; specify the target as TASK/STEP")
        }
        (RewindTarget::Steps(_), true) => refuse("no step has run since that point"),
        _ => Ok(first),
    }
}

fn not_steerable(step: &StepId, why: impl Into<String>) -> DecideError {
    CommandRejection::StepNotSteerable { step: step.clone(), why: why.into() }.into()
}

fn named_step(view: &View, step: &StepId) -> Result<BTreeSet<StepId>, DecideError> {
    view.require([Key::Definition(step.clone()), Key::Step(step.clone())])?;
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    if state.is_withdrawn() {
        let why = "an earlier rewind withdrew it; fork from its checkpoint to continue from there";
        return Err(not_steerable(step, why));
    }
    if definition.step_group() != StepGroup::Main {
        return Err(not_steerable(step, "`finally` and undo steps cannot be rewound"));
    }
    match has_run(&state) {
        true => Ok(BTreeSet::from([step.clone()])),
        false => Err(not_steerable(step, "it has not run yet")),
    }
}

fn has_run(state: &StepState) -> bool {
    state.is_settled()
        || state.attempts > 0
        || state.function.is_some()
        || state.status != StepStatus::Pending
}

/// Rejects the correction of a step's output unless the step has succeeded.
fn require_output(view: &View, step: &StepId) -> Result<(), DecideError> {
    view.require([Key::Definition(step.clone()), Key::Step(step.clone())])?;
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    let is_done =
        matches!(state.status, StepStatus::Succeeded { .. }) && state.notifying_chunk.is_none();
    match is_done && definition.step_group() == StepGroup::Main {
        true => Ok(()),
        false => Err(not_steerable(step, "it has no output to correct yet")),
    }
}

/// Selects the steps that have run and are still part of the task.
fn steps_that_ran<'s>(
    view: &View,
    steps: impl IntoIterator<Item = &'s StepId>,
) -> Result<BTreeSet<StepId>, DecideError> {
    let mut first = BTreeSet::new();
    for step in steps {
        let (definition, state) = (view.definition(step)?, view.step(step)?);
        if definition.step_group() == StepGroup::Main && has_run(&state) && !state.is_withdrawn() {
            first.insert(step.clone());
        }
    }
    Ok(first)
}

/// Adds the failed steps and, if the task is being reopened, those that it left unfinished.
fn add_unfinished(
    view: &View,
    with_tolerated: bool,
    reopens: bool,
    first: &mut BTreeSet<StepId>,
) -> Result<(), DecideError> {
    let mut causes = super::failed_steps::FailureCauses::default();
    for definition in view.definitions()? {
        let state = view.step(&definition.plan.id)?;
        let is_tolerated = definition.plan.on_failure == Some(OnFailure::Continue);
        let failed = has_failed(&state)
            && (with_tolerated || !is_tolerated)
            && !causes.is_handled(view, definition)?;
        let cut_off = reopens && !state.is_settled();
        if (failed || cut_off) && definition.step_group() == StepGroup::Main {
            first.insert(definition.plan.id.clone());
            first.extend(super::failed_steps::causes(view, &definition.plan.id)?);
        }
    }
    Ok(())
}

/// Returns true if a need lists a step as its dependent. An added step is listed only by steps of
/// the same outcome.
pub(crate) fn notifies(view: &View, need: &StepId, step: &Definition) -> Result<bool, DecideError> {
    let mut dependents = view.definition(need)?.dependents.iter();
    Ok(step.added_by.is_none() || dependents.any(|dependent| dependent.step == step.plan.id))
}

/// Counts the notifications that each step will wait for: from needs that run again, are among the
/// `waiters` or have not notified it yet, and from undos. Also returns the other steps that must
/// run again, because they would not notify it.
pub(crate) fn count_waits(
    view: &View,
    steps: &BTreeSet<StepId>,
    waiters: &BTreeSet<StepId>,
) -> Result<(StepsToRun, BTreeSet<StepId>), DecideError> {
    view.require_steps(steps)?;
    let definitions = steps.iter().map(|step| view.definition(step));
    let definitions = definitions.collect::<Result<Vec<_>, _>>()?;
    view.require_edges(&definitions)?;
    let needs = definitions.iter().map(|it| view.needs_of(it)).collect::<Result<Vec<_>, _>>()?;
    view.require_steps(needs.iter().flatten().copied())?;
    let (mut waits, mut joins) = (StepsToRun::new(), BTreeSet::new());
    for (definition, needs) in definitions.into_iter().zip(needs) {
        let own = waits.entry(definition.plan.id.clone()).or_default();
        for need in needs {
            if !notifies(view, need, definition)? {
                continue;
            }
            let state = view.step(need)?;
            if steps.contains(need) || waiters.contains(need) || state.notified_chunks == 0 {
                own.waits += 1;
                own.follows |= steps.contains(need);
            } else if state.blocks_dependents() {
                joins.insert(need.clone());
            }
        }
    }
    for dependent in undo::open_dependents(view)? {
        if let Some(state) = waits.get_mut(&dependent) {
            state.waits += 1;
        }
    }
    Ok((waits, joins))
}

/// Rejects the rerun of a step whose effect is uncertain or may still be sent.
pub(crate) fn check_step(
    view: &View,
    step: &StepId,
    given: &DecisionContext,
) -> Result<(), DecideError> {
    view.require([Key::Step(step.clone()), Key::Claim(step.clone())])?;
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    let refuse = |why: &str| Err(not_steerable(step, why));
    if state.effects_unresolved > 0 {
        return refuse("its side effect is uncertain; resolve that first");
    }
    if let Some(claim) = view.claim(step)?
        && let Some(until) = assessment::send_deadline(view, definition, &state, claim)?
        && until > given.now
    {
        return refuse(&format!("its attempt may send its effect until {}", until.rfc3339()));
    }
    Ok(())
}
