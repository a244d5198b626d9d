//! Applies an operator's answer to a hold.

use super::binding;
use super::transitions::ReadyReason;
use super::transitions::released;
use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::rules::approvals::ask;
use crate::rules::attempts::end_attempt;
use crate::rules::decision::{Decision, DecisionContext, digest};
use crate::rules::effects::repeats::Answered;
use crate::rules::effects::{repeats, superseded, undo};
use crate::rules::steps::transitions;
use crate::rules::tasks::verify;
use crate::rules::{approvals, children, effects, leases, once, rewind, sources, stop};
use crate::state::event::{Change, JournalChange};
use crate::state::hold::{Answer, Hold, HoldReason};
use crate::state::outcome::{FailureClass, truncate};
use crate::state::record::{
    Key, NotAppliedReason, Payload, Phase, Record, SkipReason, StepGroup, StepStatus, StopMode,
    TaskOutcome,
};
use crate::state::view::View;

/// An operator's answer to a hold.
pub(crate) struct HoldAnswer<'a> {
    pub answer: Answer,
    pub note: Option<&'a str>,
    /// The name of the effect that it applies to.
    pub effect: Option<&'a str>,
    /// For `happened`, the external system's response.
    pub receipt: &'a Option<Payload>,
    /// A prefix of the digest of the hold that the operator has seen.
    pub digest: Option<&'a str>,
}

pub(crate) fn decide(
    view: &View,
    step: Option<&StepId>,
    said: &HoldAnswer<'_>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Gate])?;
    let header = view.header()?;
    let answer = said.answer;
    if let (Some(step), Answer::Happened | Answer::NotHappened) = (step, answer) {
        return settle_effect(view, step, said, given); // accepted in every phase
    }
    if matches!(header.phase, Phase::Ended { .. }) {
        return Err(CommandRejection::TaskEnded(header.state).into());
    }
    if step.map_or(Ok(false), |step| is_abandoned(view, step))? {
        return ending(view, answer);
    }
    let note = said.note.map(|note| truncate(note, stop::NOTE_BYTES_MAX));
    let hold = open_hold(view, step, answer, said.digest)?;
    binding::require_named(view, step, Some(&hold), answer, said.digest)?;
    if !hold.reason.answers().contains(&answer) {
        return Err(CommandRejection::answer_not_applicable(answer, hold.reason).into());
    }
    if answer == Answer::Stop && matches!(header.phase, Phase::Undoing { .. }) {
        let why = "this undo is already part of a cancellation".to_owned();
        return Err(CommandRejection::AnswerNotApplicable { answer, why }.into());
    }
    let answered = Change::HoldAnswered { step: step.cloned(), reason: hold.reason, answer, note };
    if hold.reason == HoldReason::StaleData && answer != Answer::Stop {
        return sources::answer(view, &hold, answer, answered, given);
    }
    apply(view, step, hold, said, answered, given)
}

/// Carries out a valid answer to a hold.
fn apply(
    view: &View,
    step: Option<&StepId>,
    hold: Hold,
    said: &HoldAnswer<'_>,
    answered: Change,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let (header, answer, mut changes) = (view.header()?, said.answer, vec![answered]);
    changes.extend(restart_undo_allowance(view, given)?);
    match (step, answer) {
        (_, Answer::Stop) => {
            let reason = Some(format!("answer to {}", hold.reason));
            changes.extend(stop::decide(view, reason, StopMode::Halt)?.changes);
        }
        (Some(step), Answer::Retry) => {
            if let Some(rewind) = rewind::retry_calls(view, step, said.note, given)? {
                return Ok(rewind);
            }
            if view.step(step)?.function.as_ref().is_some_and(|it| !it.incompatible.is_empty()) {
                changes.push(Change::JournalChanged(JournalChange::Retried { step: step.clone() }));
            }
            changes.extend(retry(view, step, given)?);
            changes.extend(transitions::unpause(view, step)?);
        }
        (Some(step), Answer::Skip) => {
            changes.extend(children::leave(view, step, children::LeaveReason::Skipped)?);
            changes.push(skipped(step, hold.reason));
            changes.extend(transitions::unpause(view, step)?);
        }
        (Some(step), Answer::Keep) if hold.reason == HoldReason::ReplayMismatch => {
            changes.extend(keep_journal(view, step, &hold, given)?);
        }
        (Some(step), Answer::Keep | Answer::SendAlso)
            if hold.reason == HoldReason::OnceConflict =>
        {
            once::require_receipt(&hold, answer)?;
            changes.extend(retry(view, step, given)?); // its next claim applies the answer
        }
        (Some(step), Answer::Keep | Answer::SendAlso) => {
            return resolve_changed_request(view, step, &hold, answer, changes, given);
        }
        (step, Answer::Grant) => {
            changes.push(leases::grant(view, step, &hold, given)?);
            let gets_own_budget = hold.limit.as_ref().is_some_and(|it| !it.of_conversation);
            changes.extend(leases::leave_other_budgets(view)?.filter(|_| gets_own_budget));
            match step {
                Some(step) => changes.extend(retry(view, step, given)?),
                None => changes.push(released(hold)),
            }
        }
        // No task hold accepts `keep` or `send_also`, and `decide` has already handled `happened`
        // and `not_happened` for steps.
        (None, Answer::Keep | Answer::SendAlso) | (_, Answer::Happened | Answer::NotHappened) => {}
        (_, Answer::Approve | Answer::Modify | Answer::Reject | Answer::Respond) => {
            let why = "it requires a pending request and an approver".to_owned();
            return Err(CommandRejection::AnswerNotApplicable { answer, why }.into());
        }
        (None, Answer::Retry) => changes.push(released(hold)),
        (None, Answer::Skip) if header.effects_unresolved > 0 => {
            let why = verify::unresolved_message(header.effects_unresolved);
            return Err(CommandRejection::AnswerNotApplicable { answer, why }.into());
        }
        (None, Answer::Skip) => {
            view.require([Key::Meta])?;
            let holds = view.gate()?.holds; // the task is ending, so release all of its holds
            changes.extend(holds.into_iter().map(released));
            let finished = verify::finish(view, TaskOutcome::Completed, given)?;
            changes.extend(finished.changes);
            return Ok(Decision { changes, ..finished });
        }
    }
    Ok(changes.into())
}

/// Skips a held step. A timer step fires immediately instead.
fn skipped(step: &StepId, held: HoldReason) -> Change {
    let (step, reason) = (step.clone(), SkipReason::Answer);
    match held {
        HoldReason::Timer => Change::TimerFired { step },
        _ => Change::StepSkipped { step, reason },
    }
}

/// Records an operator's finding on whether an uncertain effect has happened.
fn settle_effect(
    view: &View,
    step: &StepId,
    said: &HoldAnswer<'_>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require([Key::Definition(step.clone()), Key::Step(step.clone())])?;
    view.require([Key::Effects(step.clone()), Key::Claim(step.clone())])?;
    view.definition(step)?;
    let refuse = |why: String| {
        Err(DecideError::from(CommandRejection::AnswerNotApplicable { answer: said.answer, why }))
    };
    if view.claim(step)?.is_some() {
        return refuse(format!(
            "an attempt of step `{step}` is running and may still determine the outcome"
        ));
    }
    let state = view.step(step)?;
    let hold = if let StepStatus::Held { hold } = &state.status { Some(&**hold) } else { None };
    binding::require_named(view, Some(step), hold, said.answer, said.digest)?;
    let mut effects = view.effects(step)?;
    effects.retain(|_, effect| effect.is_open());
    let name = match (said.effect, effects.len()) {
        (Some(name), _) => name.to_owned(),
        (None, 1) => effects.keys().next().cloned().unwrap_or_default(),
        (None, 0) => return refuse(format!("no effect of step `{step}` is uncertain")),
        (None, _) => {
            let names: Vec<String> = effects.keys().map(|name| format!("`{name}`")).collect();
            return refuse(format!("specify which effect: {} are uncertain", names.join(", ")));
        }
    };
    let Some(effect) = effects.get(&name) else {
        return refuse(format!("effect `{name}` of step `{step}` is not uncertain"));
    };
    if view.is_resent_elsewhere(step, &name, effect)? {
        return refuse(format!("a later call has resent effect `{name}`, and records its outcome"));
    }
    let in_flight_until = effects::holds::in_flight_until(view.definition(step)?, &state, effect);
    if let Some(until) =
        in_flight_until.filter(|it| said.answer == Answer::NotHappened && given.now < *it)
    {
        let until = until.rfc3339();
        return refuse(format!("the request may still be in flight; try again after {until}"));
    }
    let receipt = said.receipt.as_ref().filter(|_| said.answer == Answer::Happened);
    let receipt = receipt.cloned().unwrap_or(Payload::Inline(serde_json::Value::Null));
    let note = said.note.map(|note| truncate(note, stop::NOTE_BYTES_MAX));
    let answered = Change::HoldAnswered {
        step: Some(step.clone()),
        reason: HoldReason::UncertainEffect,
        answer: said.answer,
        note,
    };
    let generation = effect.generation;
    let happened = said.answer == Answer::Happened;
    let truth = effect_finding(step, &name, generation, happened.then(|| digest(&receipt)));
    let mut changes = vec![answered];
    if view.definition(step)?.step_group() == StepGroup::Undo {
        changes.extend(restart_undo_allowance(view, given)?);
    }
    changes.push(truth);
    changes.extend(effects::made_own(step, &name, effect).filter(|_| !happened));
    changes.extend(effects::released(view, step, &name, happened, given)?);
    let key = Key::Receipt(step.clone(), name, generation);
    let payloads = happened.then_some((key, Record::Payload(receipt))).into_iter().collect();
    Ok(Decision { changes, payloads })
}

/// Builds the change for an operator's finding. A receipt digest means that the effect happened.
fn effect_finding(
    step: &StepId,
    name: &str,
    generation: u32,
    receipt_sha256: Option<String>,
) -> Change {
    let (step, name) = (step.clone(), name.to_owned());
    match receipt_sha256 {
        Some(receipt_sha256) => {
            let (output_round, intent) = (None, None);
            Change::EffectConfirmed { step, name, generation, receipt_sha256, output_round, intent }
        }
        None => {
            let how = NotAppliedReason::Answered;
            Change::EffectNotApplied { step, name, generation, how }
        }
    }
}

/// Continues a function with the recorded result of a call that has changed.
fn keep_journal(
    view: &View,
    step: &StepId,
    hold: &Hold,
    given: &DecisionContext,
) -> Result<Vec<Change>, DecideError> {
    let call = view.function(step)?.mismatch.clone();
    // The state of the call decides, even if the hold offers `keep`.
    if let Some(call) = &call
        && (hold.refuses_keep || view.may_still_send(step, call)?)
    {
        let why = format!(
            "the code does not repeat a call that is still open, or the task is pinned; use \
             `standfast rewind {}/{call}`",
            view.task()
        );
        return Err(CommandRejection::AnswerNotApplicable { answer: Answer::Keep, why }.into());
    }
    // The code may make the kept call again later, with its original arguments.
    let mut changes = superseded::keep_call(view, call.as_ref())?;
    changes.push(Change::JournalChanged(JournalChange::Kept { step: step.clone() }));
    changes.extend(retry(view, step, given)?);
    Ok(changes)
}

/// Applies the answer to a request that may repeat an earlier effect.
fn resolve_changed_request(
    view: &View,
    step: &StepId,
    hold: &Hold,
    answer: Answer,
    changes: Vec<Change>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    let ready = transitions::ready(view, definition, &state, given.now, ReadyReason::Restarted)?;
    let (answered, next) = match repeats::answer(view, definition, &state, hold, answer)? {
        Answered::Kept(answered) => (answered, ready.into()),
        Answered::Completed(mut answered, receipt) => {
            answered.changes.push(ready);
            (answered, transitions::succeeded(definition, &state, receipt))
        }
        Answered::SendsAlso(answered, Some(sent_at))
            if let Some(renewal) =
                approvals::renewal_to_resend(view, definition, &state, sent_at)? =>
        {
            (answered, ask::renew(view, definition, &state, renewal, given)?.into())
        }
        Answered::SendsAlso(answered, _) => (answered, ready.into()),
        Answered::Undone(key) => {
            let why = format!("effect `{key}` cannot be kept, because it has since been undone");
            let class = FailureClass::Permanent;
            let failed =
                end_attempt::fail_permanently(view, definition, &state, class, &why, given)?;
            (Decision::unchanged(), failed)
        }
    };
    let mut decision = Decision::from(changes);
    decision.append(answered);
    decision.append(next);
    Ok(decision)
}

/// Finds the hold that an answer is for.
fn open_hold(
    view: &View,
    step: Option<&StepId>,
    answer: Answer,
    seen: Option<&str>,
) -> Result<Hold, DecideError> {
    let Some(step) = step else {
        let holds = view.gate()?.holds;
        let takes = |hold: &&Hold| hold.reason.answers().contains(&answer);
        // Prefer the task's own holds. Those that a step caused can also be answered at that step.
        let own = holds.iter().filter(|hold| hold.by.is_none()).find(takes);
        let is_seen = |hold: &&Hold| {
            seen.is_some_and(|seen| binding::is_named(view, None, hold, seen).unwrap_or(false))
        };
        let hold = holds
            .iter()
            .find(is_seen)
            .or(own)
            .or_else(|| holds.iter().find(takes))
            .or(holds.first());
        return hold.cloned().ok_or_else(|| {
            let why = "the task itself is not held; specify the held step as TASK/STEP";
            CommandRejection::AnswerNotApplicable { answer, why: why.to_owned() }.into()
        });
    };
    view.require([Key::Definition(step.clone()), Key::Step(step.clone())])?;
    view.definition(step)?;
    match &view.step(step)?.status {
        StepStatus::Held { hold } => Ok((**hold).clone()),
        StepStatus::Pending
        | StepStatus::Ready { .. }
        | StepStatus::Retrying { .. }
        | StepStatus::Succeeded { .. }
        | StepStatus::Failed { .. }
        | StepStatus::Skipped { .. } => {
            let why = format!("step `{step}` is not held");
            Err(CommandRejection::AnswerNotApplicable { answer, why }.into())
        }
    }
}

/// Runs a step again. If it was never ready or is not approved, its release is repeated too.
fn retry(view: &View, step: &StepId, given: &DecisionContext) -> Result<Vec<Change>, DecideError> {
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    if state.first_ready_at.is_none() || transitions::is_unapproved(definition, &state) {
        return Ok(vec![Change::StepReopened { step: step.clone() }]);
    }
    Ok(vec![transitions::ready(view, definition, &state, given.now, ReadyReason::Restarted)?])
}

/// Restarts the undo allowance when an operator resolves something that blocked the undos.
fn restart_undo_allowance(
    view: &View,
    given: &DecisionContext,
) -> Result<Option<Change>, DecideError> {
    let undoing = matches!(view.header()?.phase, Phase::Undoing { .. });
    Ok(undoing.then(|| undo::start_allowance(given.now)))
}

/// Returns true for a step that can no longer progress, because its task is ending.
fn is_abandoned(view: &View, step: &StepId) -> Result<bool, DecideError> {
    view.require([Key::Definition(step.clone()), Key::Step(step.clone())])?;
    Ok(!transitions::may_progress(&view.header()?.phase, view.definition(step)?))
}

/// Handles an answer for a planned step of an ending task. Only `stop` is accepted.
fn ending(view: &View, answer: Answer) -> Result<Decision, DecideError> {
    match answer {
        Answer::Stop => stop::decide(view, None, StopMode::Halt),
        _ => {
            let why = "the task is ending".to_owned();
            Err(CommandRejection::AnswerNotApplicable { answer, why }.into())
        }
    }
}
