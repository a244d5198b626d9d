//! `once`: a step is claimed only while its key's record names that very attempt, and the record
//! passes to another step only when its holder has sent nothing and cannot send any more.
//!
//! The record is in another partition, so the engine reads a [`Contender`] and the holder's
//! [`Standing`], asks for the [`verdict`], and then either writes the record or sends a command.

mod contender;
mod standing;
mod verdict;

pub use self::contender::Contender;
pub use self::standing::{Standing, after_deletion, after_restore};
pub use self::verdict::{Conflict, Verdict, verdict};
use super::attempts::end_attempt;
use super::decision::{Decision, DecisionContext};
use super::steps::transitions;
use crate::error::{CommandRejection, DecideError};
use crate::flow::Permit;
use crate::flow::once::OnceTicket;
use crate::ids::{StepId, WorkerId};
use crate::state::event::{Change, IntentRecord};
use crate::state::hold::{Answer, ComparedRequests, HeldEffect, Hold, HoldReason};
use crate::state::outcome::FailureClass;
use crate::state::record::{Definition, EffectClass, MAIN_EFFECT, Payload};
use crate::state::view::View;
use crate::time::Span;

/// The bounds of the interval at which a waiting step checks its key. Each check adds events, so
/// the interval grows with the wait.
const RECHECK_MIN: Span = Span(250);
const RECHECK_MAX: Span = Span::from_secs(60);

/// What happens to a step instead of its claim.
#[derive(Clone, Debug, PartialEq)]
pub enum OnceOutcome {
    /// It succeeds with the receipt of the earlier effect.
    Complete(Payload),
    /// It waits for this `TASK/STEP`.
    Wait(String),
    Hold(Conflict),
    /// It takes over the uncertain effect with this idempotency key.
    Resend(String),
    /// Its key cannot be evaluated.
    Fail(String),
}

/// Rejects the claim of a step with `once`, unless it has a permit for this attempt and request.
pub(super) fn require_permit(
    view: &View,
    definition: &Definition,
    permit: Option<&Permit>,
) -> Result<(), DecideError> {
    if definition.plan.once().is_none() {
        return Ok(());
    }
    let ticket = contender::ticket(view, &definition.plan.id)?;
    match permit.and_then(|it| it.once.as_ref()) {
        Some(permit) if permit.ticket == ticket => Ok(()),
        _ => Err(CommandRejection::OnceKeyRequired(ticket.step).into()),
    }
}

/// Rejects `keep` for a conflict with an effect that has no receipt.
pub(super) fn require_receipt(hold: &Hold, answer: Answer) -> Result<(), DecideError> {
    if answer == Answer::Keep && hold.refuses_keep {
        let why = "the earlier effect has no receipt to keep; supply the output with `respond`";
        return Err(CommandRejection::AnswerNotApplicable { answer, why: why.to_owned() }.into());
    }
    Ok(())
}

/// Applies an outcome, unless the step has changed since its ticket was read.
pub(super) fn decide(
    view: &View,
    ticket: &OnceTicket,
    outcome: &OnceOutcome,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let contender = Contender::read(view, &ticket.step)?;
    let Some(contender) = contender.filter(|it| it.is_claimable && it.ticket == *ticket) else {
        return Ok(Decision::unchanged());
    };
    let step = ticket.step.clone();
    let (definition, state) = (view.definition(&step)?, view.step(&step)?);
    Ok(match outcome {
        OnceOutcome::Complete(receipt) => {
            transitions::succeeded(definition, &state, receipt.clone())
        }
        OnceOutcome::Wait(holder) => {
            let waited = given.now.since(state.first_ready_at.unwrap_or(given.now));
            let due = given.now.after(Span(waited.0 / 4).clamp(RECHECK_MIN, RECHECK_MAX));
            let message = format!("waits for the outcome of `{holder}`, which has its `once` key");
            let hold = Hold::new(HoldReason::OnceWait, message, given.now);
            Change::StepHeld { step, hold: Hold { due: Some(due), ..hold } }.into()
        }
        OnceOutcome::Hold(conflict) => {
            Change::StepHeld { step, hold: hold(&contender, conflict, given) }.into()
        }
        OnceOutcome::Resend(key) => resend(step, &contender, key).into(),
        OnceOutcome::Fail(why) => {
            let class = FailureClass::Permanent;
            end_attempt::fail_permanently(view, definition, &state, class, why, given)?
        }
    })
}

fn hold(contender: &Contender, conflict: &Conflict, given: &DecisionContext) -> Hold {
    let Conflict { key, why, request, has_receipt } = conflict.clone();
    let requests = ComparedRequests { earlier: request, new: contender.request.clone() };
    let message = format!("effect `{key}` has the same `once` key, {why}. {}", requests.describe());
    let effect = HeldEffect {
        name: MAIN_EFFECT.to_owned(),
        key,
        request_sha256: Some(contender.request_sha256.clone()),
        requests: Some(Box::new(requests)),
    };
    let hold = Hold::new(HoldReason::OnceConflict, message, given.now);
    Hold { effect: Some(effect), refuses_keep: !has_receipt, ..hold }
}

/// Records that an earlier attempt may have sent the step's effect under another step's key.
fn resend(step: StepId, contender: &Contender, key: &str) -> Change {
    let worker = WorkerId::new("earlier-holder").expect("a valid name");
    let intent = IntentRecord {
        key: Some(key.to_owned()),
        ..IntentRecord::without_attempt(EffectClass::Idempotent, &contender.request_sha256, worker)
    };
    let generation = contender.effects.get(MAIN_EFFECT).map_or(1, |it| it.generation);
    Change::EffectUncertain { step, generation, intent }
}
