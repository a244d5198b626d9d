//! Applies an operator's answer to a hold.

use super::binding;
use super::transitions::ReadyReason;
use super::transitions::released;
use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::rules::approvals::ask;
use crate::rules::attempts::end_attempt;
use crate::rules::decision::{Decision, DecisionContext, digest};
use crate::rules::effects::{repeats, retries, superseded, undo};
use crate::rules::steps::transitions;
use crate::rules::tasks::verify;
use crate::rules::{approvals, children, effects, leases, once, rewind, sources, stop};
use crate::state::event::{Change, Collected, EffectsSuperseded, JournalChange, LineageChange};
use crate::state::hold::{Answer, HeldEffect, Hold, HoldReason};
use crate::state::outcome::{FailureClass, truncate};
use crate::state::record::{
    Effect, Key, NotAppliedReason, Payload, Phase, Record, SentRequest, SkipReason, StepGroup,
    StepStatus, StopMode, TaskOutcome,
};
use crate::state::superseded::SupersededEffect;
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
    changes.extend(retries::withdraw_key(view, step, &name, effect)?.filter(|_| happened));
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

/// Fails a step whose effect has been undone since it was held. `keep` must neither send it nor
/// return its receipt.
fn fail_if_undone(
    view: &View,
    step: &StepId,
    hold: &Hold,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    let Some(earlier) = &hold.repeats else { return Ok(None) };
    let key = &earlier.key;
    if !view.undone_entries([&**earlier])?.contains(key) {
        return Ok(None);
    }
    let why = format!("effect `{key}` cannot be kept, because it has since been undone");
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    let class = FailureClass::Permanent;
    end_attempt::fail_permanently(view, definition, &state, class, &why, given).map(Some)
}

/// Applies the answer to a changed effect request.
fn resolve_changed_request(
    view: &View,
    step: &StepId,
    hold: &Hold,
    answer: Answer,
    mut changes: Vec<Change>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require([Key::Effects(step.clone())])?;
    let hold = &repeats::refreshed(view, step, hold)?;
    let Some(held) = &hold.effect else { return Ok(changes.into()) };
    let answer = if retries::is_ruled_out(view, hold)? { Answer::SendAlso } else { answer };
    let own = view.effects(step)?.remove(&held.name);
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    if let (Answer::Keep, Some(failed)) = (answer, fail_if_undone(view, step, hold, given)?) {
        changes.extend(failed.changes);
        return Ok(Decision { changes, ..failed });
    }
    if let (Answer::Keep, Some(resent)) = (answer, retries::keep(view, step, hold)?) {
        let ready = transitions::ready(view, definition, &state, given.now, ReadyReason::Restarted);
        changes.extend(resent.into_iter().chain([ready?]));
        return Ok(changes.into());
    }
    let own_ref = own.as_ref().map(|own| view.effect_ref(step, &held.name, own));
    let is_confirmed = own.as_ref().is_some_and(Effect::is_confirmed);
    let (step, name) = (step.clone(), held.name.clone());
    let is_own = |it: &SupersededEffect| {
        it.ledger.is_none()
            && is_confirmed
            && own_ref.as_ref().is_some_and(|own| it.is_exactly(own))
    };
    let repeated = hold.repeats.as_deref().filter(|it| answer != Answer::Keep || !is_own(it));
    let keeps_own = repeated.is_none() && answer == Answer::Keep;
    if let Some(own) = own.as_ref().filter(|own| own.is_confirmed() && !keeps_own) {
        // The ledger forgets the earlier generation, and the new one may never be sent.
        let earlier = EffectsSuperseded { steps: vec![step.clone()], inherited_sha256: None };
        changes.push(Change::EffectsSuperseded(earlier));
        if answer == Answer::SendAlso {
            let was_shown = repeated.is_none_or(is_own);
            changes.extend(reopen_effect(view, &step, &name, own, was_shown)?);
        }
    }
    let request_sha256 = held.request_sha256.clone().unwrap_or_default();
    // The ID of a call may have shifted, so a later call may still make the earlier request.
    let may_shift = keeps_own && hold.repeats.is_none() && definition.call.is_some();
    let listed = match own_ref.as_ref().filter(|_| may_shift) {
        Some(own) => view
            .outstanding_effects(|it| it.is_exactly(own))?
            .into_iter()
            .find(|it| it.ledger.is_none()),
        None => None,
    };
    let mut decision = match repeated.or(listed.as_ref()) {
        Some(earlier) => repeats::decide(view, &step, held, earlier, answer)?,
        None if keeps_own => {
            let sent_request = own.as_ref().map(|own| sent_request(own, held));
            Change::ReceiptReused { step, name, request_sha256, sent_request }.into()
        }
        None => Decision::unchanged(),
    };
    changes.append(&mut decision.changes);
    let sent_at = hold.repeats.as_ref().map(|it| it.at).or(own.map(|it| it.intended_at));
    if let (Answer::SendAlso, Some(sent_at)) = (answer, sent_at)
        && let Some(renewal) = approvals::renewal_to_resend(view, definition, &state, sent_at)?
    {
        changes.extend(ask::renew(view, definition, &state, renewal, given)?);
    } else {
        let reason = ReadyReason::Restarted;
        changes.push(transitions::ready(view, definition, &state, given.now, reason)?);
    }
    let mut decision = Decision { changes, ..decision };
    if answer == Answer::Keep {
        repeats::complete_from_receipt(view, &definition.plan.id, hold, &mut decision)?;
    }
    Ok(decision)
}

/// Lets a step send its confirmed effect again. That settles the earlier request, so it is listed
/// again unless the operator `was_shown` it.
fn reopen_effect(
    view: &View,
    step: &StepId,
    name: &str,
    own: &Effect,
    was_shown: bool,
) -> Result<Vec<Change>, DecideError> {
    let mut changes = vec![Change::EffectReopened {
        step: step.clone(),
        name: name.to_owned(),
        generation: own.generation + 1,
        is_ruled_out: false,
    }];
    if !was_shown {
        let mut effects = view.work_of(std::slice::from_ref(step))?.effects;
        effects.retain(|it| it.name == name);
        let listed = Collected { effects, finished: Vec::new(), cancelled: Vec::new() };
        changes.push(LineageChange::EffectsCollected(listed).into());
    }
    Ok(changes)
}

/// Returns the request that a step's own receipt confirms, as its hold has shown it.
fn sent_request(own: &Effect, held: &HeldEffect) -> Box<SentRequest> {
    let shown = held.requests.as_ref().and_then(|it| it.earlier.clone());
    Box::new(SentRequest { sha256: own.sent_sha256().to_owned(), shown })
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
