//! The reasons why an approval upstream does not cover a step.

use std::collections::BTreeSet;

use super::guards::{distinct, imposed_by, is_guard};
use super::reads::{StepReads, with_added_guards};
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::{EffectClass, Uses};
use crate::queries::rewind_plan::TasksChoice;
use crate::rules::effects::undo;
use crate::state::record::{
    ApprovalGuard, ApprovalRequestedAt, CallKind, Definition, Key, Record, Renewal, RoundFailure,
    SkipReason, StepGroup, StepState, StepStatus,
};
use crate::state::view::View;
use crate::time::Time;

/// Returns the approval that a step must request because its guards do not cover it.
pub(crate) fn renewal(
    view: &View,
    definition: &Definition,
    state: &StepState,
    reads: &StepReads,
) -> Result<Option<Renewal>, DecideError> {
    let header = view.header()?;
    let is_steered = header.round > 1 || header.has_added_guards || state.amended.is_some();
    if !does_work(definition) || (definition.guards.is_empty() && !is_steered) {
        return Ok(None);
    }
    let needs: BTreeSet<&StepId> =
        with_added_guards(view, view.needs_of(definition)?)?.into_iter().collect();
    let upstream = all_guards(view, definition, state)?;
    view.require_steps(needs.iter().copied().chain(reads.steps()))?;
    // A direct need guards the step, whether or not its definition lists that guard.
    let direct = needs.iter().filter_map(|need| view.definition(need).ok());
    let direct = direct.flat_map(|need| imposed_by(&need.plan));
    let (mut reason, mut guards) = (None, Vec::new());
    for guard in distinct(direct.chain(upstream)) {
        let Some((since, is_granted)) = decision(view, &guard)? else { continue };
        let step =
            GuardedStep { view, definition, state, reads, needs: &needs, guard: &guard, since };
        if let Some(found) = step.uncovered(is_granted)? {
            reason.get_or_insert(found);
            guards.push(guard);
        }
    }
    if reason.is_none() && definition.plan.effect_class() != EffectClass::None {
        return renewal_after_undo(view, definition, state);
    }
    Ok(reason.map(|reason| Renewal { reason, guards, current: 0 }))
}

/// Returns the approval that a step must request before it sends an effect in addition to the one
/// sent at `sent_at`, which has used up all approvals requested before.
pub(crate) fn renewal_to_resend(
    view: &View,
    definition: &Definition,
    state: &StepState,
    sent_at: Time,
) -> Result<Option<Renewal>, DecideError> {
    let mut guards = Vec::new();
    for guard in all_guards(view, definition, state)?.iter().filter(|_| state.ask.is_none()) {
        if decision(view, guard)?
            .is_some_and(|(requested, granted)| !granted || requested.time <= sent_at)
        {
            guards.push(guard.clone());
        }
    }
    let reason = "the approval was used for an effect that this step would send again".to_owned();
    Ok((!guards.is_empty()).then_some(Renewal { reason, guards, current: 0 }))
}

/// Returns the approval that a running step must request before it sends an effect. A call that
/// declares none was released without one, although an operator may have steered its function.
pub(crate) fn renewal_at_intent(
    view: &View,
    definition: &Definition,
    state: &StepState,
) -> Result<Option<Renewal>, DecideError> {
    if let (Some(function), None) = (definition.called_by(), &state.ask) {
        let mut guards = Vec::new();
        for guard in all_guards(view, definition, state)? {
            if let Some((since, _)) = decision(view, &guard)?
                && is_steered(view, function, since)?
            {
                guards.push(guard);
            }
        }
        if !guards.is_empty() {
            let reason = "its function was rewound or changed after the approval".to_owned();
            return Ok(Some(Renewal { reason, guards, current: 0 }));
        }
    }
    renewal_after_undo(view, definition, state)
}

/// Returns true if a function was rewound since an approval, or has received a manual output.
fn is_steered(
    view: &View,
    function: &StepId,
    since: ApprovalRequestedAt,
) -> Result<bool, DecideError> {
    Ok(view.step(function)?.round > since.round || view.function(function)?.has_manual_output)
}

/// Returns true if an operator supplied the output of an approval step, or of a step after one.
/// The approvals of such a child task do not cover the later steps of its parent.
pub fn has_replaced_approved_output(view: &View) -> Result<bool, DecideError> {
    for definition in view.definitions()? {
        let (step, state) = (&definition.plan.id, view.step(&definition.plan.id)?);
        let is_approved = is_guard(&definition.plan)
            || definition.guards.iter().any(|guard| guard.step.is_some())
            || !state.upstream_guards.is_empty();
        if !is_approved || !matches!(state.status, StepStatus::Succeeded { .. }) {
            continue;
        }
        if cause(view, state.round)?.is_some_and(|it| it.corrects_output && it.step == *step)
            || (was_settled_manually(definition, &state) && !definition.is_call(CallKind::Value))
            || state.children.as_ref().is_some_and(|children| children.is_steered)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the approval that an added step must request before its first effect, if a rewind has
/// undone an effect that used the approval. The step may replace that effect under a new ID.
fn renewal_after_undo(
    view: &View,
    definition: &Definition,
    state: &StepState,
) -> Result<Option<Renewal>, DecideError> {
    let is_rerun = definition.added_by.is_some() && (definition.follows_rerun || state.round > 1);
    let is_guarded = definition.guards.len() + state.upstream_guards.len() > 0;
    if !is_rerun || !is_guarded || view.header()?.undos == 0 {
        return Ok(None);
    }
    let sent_at = undo::last_undone_at(view)?;
    sent_at.map_or(Ok(None), |sent_at| renewal_to_resend(view, definition, state, sent_at))
}

/// Returns the guards in a step's definition and those added later, and requests their records.
pub(super) fn all_guards(
    view: &View,
    definition: &Definition,
    state: &StepState,
) -> Result<Vec<ApprovalGuard>, DecideError> {
    let defined = definition.guards.iter().filter_map(|guard| guard.step.as_ref());
    view.require_steps(defined.chain(&state.upstream_guards))?;
    let mut added = Vec::new();
    for guard in &state.upstream_guards {
        if !view.step(guard)?.is_withdrawn() {
            added.extend(imposed_by(&view.definition(guard)?.plan));
        }
    }
    Ok(distinct(definition.guards.iter().cloned().chain(added)))
}

/// Returns true for steps that need approval. The others only wait.
fn does_work(definition: &Definition) -> bool {
    definition.step_group() == StepGroup::Main
        && matches!(definition.plan.uses, Uses::Handler(_) | Uses::Task(_))
}

/// Returns what a guard's approvers have seen, and whether they granted the approval in this task.
/// Returns `None` if it was denied: only an explicit branch gets past such a guard.
fn decision(
    view: &View,
    guard: &ApprovalGuard,
) -> Result<Option<(ApprovalRequestedAt, bool)>, DecideError> {
    let start = ApprovalRequestedAt { time: view.header()?.created_at, round: 1, input_round: 0 };
    let Some(step) = &guard.step else { return Ok(Some((start, true))) };
    let (Ok(definition), Ok(state)) = (view.definition(step), view.step(step)) else {
        return Ok(Some((start, false))); // the plan of a fork has dropped it
    };
    let Some(time) = state.status.settled_at().filter(|_| !state.is_withdrawn()) else {
        return Ok(Some((start, false)));
    };
    let settled = ApprovalRequestedAt { time, round: state.round, ..start };
    Ok(match (&state.status, definition.plan.uses.children()) {
        (StepStatus::Skipped { reason: SkipReason::Condition | SkipReason::Need, .. }, _) => {
            Some((settled, true))
        }
        (StepStatus::Succeeded { .. }, None) => match &state.ask {
            Some(request) if request.is_approved() => {
                Some((request.asked_at.unwrap_or(settled), true))
            }
            _ => Some((start, false)),
        },
        (StepStatus::Succeeded { .. }, Some(plan)) => {
            let children = state.children.as_ref();
            let joined = children
                .is_some_and(|it| it.completed >= plan.join.needed(it.total) && !it.is_steered);
            // Adopted child tasks were approved for an earlier round.
            Some((settled, joined && !has_adopted(view, step, &state)?))
        }
        (StepStatus::Skipped { .. }, Some(_)) => Some((settled, false)),
        _ => None,
    })
}

/// Returns true if the last rewind of a step adopted its child tasks. A step that was withdrawn and
/// added again has a later round than that rewind.
fn has_adopted(view: &View, step: &StepId, state: &StepState) -> Result<bool, DecideError> {
    let before = state.children.as_ref().map_or(0, |children| children.round_before);
    let rounds = before.max(1) + 1..=state.round;
    view.require(rounds.clone().map(Key::Failure))?;
    for round in rounds.rev() {
        if let Some(choice) = cause(view, round)?.and_then(|cause| cause.tasks.get(step)) {
            return Ok(*choice == TasksChoice::Adopt);
        }
    }
    Ok(false)
}

struct GuardedStep<'a> {
    view: &'a View,
    definition: &'a Definition,
    state: &'a StepState,
    reads: &'a StepReads,
    needs: &'a BTreeSet<&'a StepId>,
    guard: &'a ApprovalGuard,
    since: ApprovalRequestedAt,
}

impl GuardedStep<'_> {
    /// Returns why the guard does not cover the step.
    fn uncovered(&self, is_granted: bool) -> Result<Option<String>, DecideError> {
        let approval = match &self.guard.step {
            Some(step) => format!("the approval at `{step}`"),
            None => "the parent task's approval".to_owned(),
        };
        Ok(Some(if self.state.amended.is_some() {
            format!("{approval} does not cover the amended input")
        } else if self.reads_corrected_input()? {
            format!("the task's input was corrected after {approval}")
        } else if let Some(source) = self.changed_source()? {
            format!("the output of `{source}` was replaced after {approval}")
        } else if self.follows_steered_function()? {
            format!("its function was rewound or changed after {approval}")
        } else if self.ignores_modification()? {
            format!("{approval} was given for modified values, which this step does not read")
        } else if !is_granted && self.relies_on_guard()? {
            format!("{approval} was not granted for this run")
        } else if self.has_used_approval()? {
            format!("{approval} was used by an earlier run of this step")
        } else {
            return Ok(None);
        }))
    }

    /// Returns true if an operator may have influenced the arguments that a function's code passes.
    fn follows_steered_function(&self) -> Result<bool, DecideError> {
        if self.definition.plan.function {
            return Ok(self.state.function.is_some() && self.state.round > self.since.round);
        }
        let Some(function) = self.definition.called_by() else { return Ok(false) };
        Ok(is_steered(self.view, function, self.since)? && self.consumes_approval())
    }

    fn reads_corrected_input(&self) -> Result<bool, DecideError> {
        if self.view.header()?.input_round <= self.since.round {
            return Ok(false);
        }
        let approved = self.view.input_at(self.since.input_round)?;
        let mut fields = self.view.input()?.as_object().into_iter().flatten();
        Ok(fields
            .any(|(name, now)| self.reads.input_field(name) && approved.get(name) != Some(now)))
    }

    /// Finds a step whose output or artifacts this one receives, and that changed unapproved.
    fn changed_source(&self) -> Result<Option<&StepId>, DecideError> {
        let mut changed = Vec::new();
        for source in self.needs.iter().copied().chain(self.reads.steps()) {
            if self.has_changed(source)? {
                changed.push(source);
            }
        }
        self.view.require(changed.iter().map(|source| Key::Artifacts((*source).clone())))?;
        Ok(changed.into_iter().find(|source| {
            self.reads.steps().any(|read| read == *source)
                || self.definition.added_by.as_ref() == Some(source)
                || self.view.artifacts(source).is_ok_and(|artifacts| !artifacts.is_empty())
        }))
    }

    fn has_changed(&self, source: &StepId) -> Result<bool, DecideError> {
        let (Ok(definition), Ok(state)) = (self.view.definition(source), self.view.step(source))
        else {
            return Ok(false);
        };
        let (StepStatus::Succeeded { at }, round) = state.last_settled() else { return Ok(false) };
        let is_guard = self.guard.step.as_ref() == Some(source);
        let is_later_round = round > self.since.round;
        let cause = if is_guard || is_later_round { cause(self.view, round)? } else { None };
        if cause.is_some_and(|cause| cause.corrects_output && cause.step == *source) {
            return Ok(true);
        }
        if is_guard || matches!(definition.plan.uses, Uses::Approval(_)) {
            return Ok(false);
        }
        let is_later = *at > self.since.time;
        // A guarded step went through this check itself, unless an operator supplied its output.
        if self.guards(definition) && (is_later_round || *at >= self.since.time) {
            return Ok(was_settled_manually(definition, &state));
        }
        let is_steered = state.amended.is_some()
            || was_settled_manually(definition, &state)
            || (definition.templated && self.view.header()?.input_round > self.since.round);
        Ok(is_later_round || (is_later && is_steered))
    }

    /// Returns true if the approved values were replaced, and the step may use the original ones.
    fn ignores_modification(&self) -> Result<bool, DecideError> {
        let Some(guard) = self.guard.step.as_ref() else { return Ok(false) };
        let (Ok(state), reads) = (self.view.step(guard), &self.reads.in_values) else {
            return Ok(false);
        };
        let is_modified = state.input_modified_by().is_some();
        if reads.contains(guard) || !(is_modified || self.has_changed(guard)?) {
            return Ok(false);
        }
        let is_guarded = |step: &StepId| {
            self.view.definition(step).is_ok_and(|it| it.guards.contains(self.guard))
                || self.was_added_before(step)
        };
        let is_literal = reads.is_empty() && !self.definition.added_by.iter().any(is_guarded);
        Ok(self.reads.input()
            || !reads.iter().all(is_guarded)
            || (is_modified && is_literal && self.relies_on_guard()?))
    }

    /// Returns true if no step between the guard and this one can have been approved instead of it.
    fn relies_on_guard(&self) -> Result<bool, DecideError> {
        if self.consumes_approval() || self.reads.input() {
            return Ok(true);
        }
        for need in self.needs {
            let (definition, state) = (self.view.definition(need)?, self.view.step(need)?);
            if self.guards(definition) && state.attempts == 0 && state.children.is_none() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns true if a rewind repeats the step. A retry or `redo` is part of the approved plan.
    fn has_used_approval(&self) -> Result<bool, DecideError> {
        let state = self.state;
        if state.renewed_in > self.since.round {
            return Ok(true);
        }
        let has_run = match state.last_settled().0 {
            _ if state.children.as_ref().is_some_and(|it| it.rewound.is_some()) => true,
            StepStatus::Skipped { reason: SkipReason::Withdrawn, .. } => state.attempts > 0,
            status => matches!(status, StepStatus::Succeeded { .. }),
        };
        let is_repeated = has_run && state.round > self.since.round && self.consumes_approval();
        Ok(is_repeated
            && cause(self.view, state.round)?.is_some_and(|it| it.rewind_sha256.is_some()))
    }

    /// Returns true if the step directly needs the approval, or can have side effects.
    fn consumes_approval(&self) -> bool {
        let plan = &self.definition.plan;
        self.guard.step.as_ref().is_some_and(|guard| self.needs.contains(guard))
            || plan.effect_class() != EffectClass::None
            || plan.uses.children().is_some()
            || self.state.effects > 0
    }

    fn guards(&self, other: &Definition) -> bool {
        other.guards.iter().any(|guard| guard.has_same_approvers(self.guard))
            || self.was_added_before(&other.plan.id)
    }

    fn was_added_before(&self, other: &StepId) -> bool {
        let guards =
            |state: &StepState| self.guard.step.iter().any(|it| state.upstream_guards.contains(it));
        self.view.step(other).is_ok_and(|state| guards(&state))
    }
}

/// Returns why a round was opened.
fn cause(view: &View, round: u32) -> Result<Option<&RoundFailure>, DecideError> {
    Ok(match (round > 1).then(|| view.get(&Key::Failure(round))).transpose()?.flatten() {
        Some(Record::Failure(cause)) => Some(cause),
        _ => None,
    })
}

/// Returns true if a handler step succeeded without a successful attempt.
fn was_settled_manually(definition: &Definition, state: &StepState) -> bool {
    let has_no_attempt = match &state.last {
        Some(last) => last.attempt != state.attempt,
        None => !state.has_inherited || state.first_ready_at.is_some(),
    };
    matches!(definition.plan.uses, Uses::Handler(_)) && state.is_settled() && has_no_attempt
}
