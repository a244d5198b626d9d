//! Decides what a step may do under its `once` key.
//!
//! | The key's holder | The step |
//! | --- | --- |
//! | has sent nothing, or that was undone or has expired | acquires the key |
//! | is the step itself, and has the record of its effect | keeps the key |
//! | has the receipt of the same request | gets that receipt |
//! | may still send, is undoing, or has yet to settle its effect | waits |
//! | has left the same idempotent request uncertain | resends it under the same idempotency key |
//! | has sent another request, left it uncertain, or was deleted | is held |

use serde_json::Value;

use super::contender::Contender;
use super::standing::{Outcome, Sent, Standing};
use crate::flow::once::{OnceHolder, OnceRecord, SentMark};
use crate::ids::TaskId;
use crate::state::hold::Answer;
use crate::state::record::MAIN_EFFECT;
use crate::time::Time;

#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    /// The step may be claimed once this record is stored.
    Acquire(Box<OnceRecord>),
    /// The effect with this idempotency key has happened, and `output` is the step's result.
    Receipt { key: String, output: Value },
    /// The outcome of this `TASK/STEP` decides.
    Wait(String),
    /// The step must first take over the uncertain effect with this idempotency key.
    Resend(String),
    /// An operator must decide.
    Hold(Conflict),
}

/// An earlier effect that a step may neither reuse nor repeat without a decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// Its idempotency key.
    pub key: String,
    /// Completes "effect KEY has the same `once` key, …".
    pub why: &'static str,
    /// Its request, if that is still stored.
    pub request: Option<String>,
    pub has_receipt: bool,
}

/// Decides about a step of `job`. `standing` is that of the record's holder.
pub fn verdict(
    contender: &Contender,
    job: &TaskId,
    record: Option<&OnceRecord>,
    standing: &Standing,
    now: Time,
) -> Verdict {
    let holder = record.and_then(|it| it.holder.as_ref());
    let mark = record.and_then(|it| it.sent.as_ref()).filter(|it| !it.has_expired(now));
    let acquire = |holder: OnceHolder, sent: Option<&SentMark>| {
        let changed_at = record.map_or(now, |it| it.next_change(now));
        let record = OnceRecord { changed_at, holder: Some(holder), sent: sent.cloned() };
        Verdict::Acquire(Box::new(record))
    };
    let (new, own) = (contender.holder(job), &contender.ticket);
    let other = holder.filter(|it| (&it.ticket.task, &it.ticket.step) != (&own.task, &own.step));
    let wait = other.map(|it| Verdict::Wait(format!("{}/{}", it.ticket.task, it.ticket.step)));
    let stored = standing.sent.as_ref().filter(|it| !it.mark.has_expired(now));
    let Some(sent) = stored.cloned().or_else(|| mark.map(marked)) else {
        // `keep` never sends, even if the key has become free since the hold.
        let kept = contender.answer.as_ref().filter(|it| it.answer == Answer::Keep);
        let lapsed = kept.map(|it| {
            let why = "but it has since been undone or has expired";
            Verdict::Hold(Conflict { key: it.key.clone(), why, request: None, has_receipt: false })
        });
        return wait.filter(|_| standing.may_send).or(lapsed).unwrap_or_else(|| acquire(new, None));
    };
    let kept = mark.filter(|it| !(it.is_lost_claim && it.key == sent.mark.key));
    if let Some(holder) = holder.filter(|_| other.is_none() && sent.is_current) {
        let OnceHolder { ticket, claim_key, .. } = new;
        return acquire(OnceHolder { ticket, claim_key, ..holder.clone() }, kept);
    }
    let is_same_handler = holder.is_some_and(|it| it.handler == contender.handler);
    let is_same = is_same_handler
        && holder.is_some_and(|it| it.request_sha256 == contender.request_sha256)
        && !contender.is_closure;
    let answer = contender.answer.as_ref().filter(|it| it.key == sent.mark.key).map(|it| it.answer);
    let receipt = match &sent.outcome {
        Outcome::Confirmed(Some(output)) if is_same_handler => Some(output),
        _ => None,
    };
    if let Some(output) = receipt.filter(|_| is_same || answer == Some(Answer::Keep)) {
        return Verdict::Receipt { key: sent.mark.key.clone(), output: output.clone() };
    }
    let is_unsettled = standing.may_send
        || sent.outcome == Outcome::Undoing
        || (standing.is_open && stored.is_some() && receipt.is_none());
    if let Some(wait) = wait.filter(|_| is_unsettled) {
        return wait;
    }
    if answer == Some(Answer::SendAlso) {
        let mark = SentMark { is_lost_claim: false, ..sent.mark.clone() };
        return acquire(new, Some(&mark));
    }
    if sent.outcome == Outcome::Resendable && is_same && contender.is_idempotent {
        match contender.effects.get(MAIN_EFFECT).filter(|it| it.is_open() || it.is_confirmed()) {
            None => return Verdict::Resend(sent.mark.key),
            Some(_) if contender.claim_key() == sent.mark.key => return acquire(new, kept),
            Some(_) => {}
        }
    }
    Verdict::Hold(Conflict {
        why: match sent.outcome {
            _ if stored.is_none() => "and its record has been deleted, lost or replaced",
            Outcome::Uncertain | Outcome::Resendable | Outcome::Undoing => "and may have happened",
            Outcome::Confirmed(_) if !is_same_handler => "but another handler has sent it",
            Outcome::Confirmed(None) => "but has no receipt that this step can use",
            Outcome::Confirmed(_) if contender.is_closure => "and closures cannot be compared",
            Outcome::Confirmed(_) => "but was sent with a different request",
        },
        has_receipt: receipt.is_some(),
        request: sent.request.filter(|_| is_same_handler),
        key: sent.mark.key,
    })
}

fn marked(mark: &SentMark) -> Sent {
    let outcome = if mark.is_lost_claim { Outcome::Resendable } else { Outcome::Confirmed(None) };
    Sent { mark: mark.clone(), outcome, is_current: false, request: None }
}
