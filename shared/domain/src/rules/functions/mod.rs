//! Durable functions: steps that stay open and call other steps.
//!
//! ```text
//!   ready ──▶ running ──(returns)──▶ succeeded
//!     ▲          │ └─(code differs from the journal)──▶ ready for other builds, or held
//!     │          ▼
//!     └───── suspended: until a call settles or one that it must run becomes ready
//! ```

pub(super) mod adoption;
pub mod build_rule;
mod calls;
pub(super) mod cancel;
mod changed_calls;
pub(super) mod cleanup;
mod closures;
pub mod connected;
mod local_claims;
mod mismatch;
pub mod offers;
mod open_calls;
pub mod parent_builds;
mod publications;
mod sdk;
pub(super) mod turns;

use std::sync::Arc;

use self::adoption::Progress;
pub use self::calls::{CALLS_MAX, NewCall, OPEN_MAX};
pub use self::changed_calls::ChangedCall;
pub use self::cleanup::Cleanup;
use self::connected::ConnectedBuilds;
pub use self::publications::read_publication;
pub use self::sdk::SdkSupport;
use self::sdk::invalid;
use super::attempts::{claim, end_attempt};
use crate::amounts::Amounts;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::definition::HandlerSet;
use crate::rules::admission;
use crate::rules::attempts::running;
use crate::rules::decision::{Decision, DecisionContext};
use crate::rules::steps::transitions;
use crate::state::ceiling::Ceiling;
use crate::state::event::{Change, JournalChange, Suspension};
use crate::state::outcome::{Failure, FailureClass};
use crate::state::record::{CallKind, Claim, ClaimRequestId, Definition, StepStatus};
use crate::state::view::{Attempt, View};
use crate::time::Span;

/// The shortest and longest delay before a function is offered again after an SDK was too old.
const OUTDATED_SDK_DELAY: (Span, Span) = (Span::from_secs(1), Span::from_secs(10 * 60));

/// A request from a running function.
#[derive(Clone, Debug, PartialEq)]
pub struct FunctionRequest {
    pub at: Attempt,
    /// What the function requests.
    pub action: FunctionAction,
    /// The calls to claim for its worker in the same commit, if they can start.
    pub start: Vec<StepId>,
    /// The ceiling of the worker's token.
    pub ceiling: Arc<Ceiling>,
    /// Whether the function's queue is paused, so that only inline calls may start.
    pub is_queue_paused: bool,
    /// How many journal entries the code has received.
    pub received: u32,
    /// How many calls, open or settled, the code knows to be stored.
    pub recorded: u32,
    pub sdk: SdkSupport,
    /// The definitions that the function's worker has announced.
    pub handlers: Option<Arc<HandlerSet>>,
    pub connected: Arc<ConnectedBuilds>,
}

/// What a running function does.
#[derive(Clone, Debug, PartialEq)]
pub enum FunctionAction {
    /// Makes calls. Idempotent.
    Call(Vec<NewCall>),
    /// Cancels calls that are not running, and interruptible ones that are.
    Cancel(Vec<StepId>),
    /// Reports calls that have lost a race, before the code or a later task may repeat them. They
    /// continue, since it may still read their results.
    Abandon(Vec<StepId>),
    /// Cancels some waiting calls, because the code has returned.
    Close,
    /// Waits without a worker, having received this many journal entries.
    Suspend(u32),
    /// Reports that the code did not make a recorded call. `instead` is a new call that it is
    /// waiting for, if it is waiting for no recorded one.
    Missing { call: StepId, instead: Option<StepId> },
    /// Like `Missing`, because the code has raised this error.
    Raised(StepId, String),
    /// Reports the calls whose results the code uses for other arguments.
    Changed(Vec<ChangedCall>),
    /// Ends the suspension that ended this attempt, because the code has continued.
    Wake,
}

impl FunctionRequest {
    /// Identifies the claims of this attempt, so that a retried request returns them again.
    pub fn claim_request(&self) -> ClaimRequestId {
        claim::claim_request(&self.at.step, self.at.attempt)
    }

    /// Returns true if the code knows calls or results that a failover has lost, so it must replay.
    /// A plain poll is exempt: it notifies code that was cached before a rewind of the new run.
    fn relies_on_lost_calls(&self, view: &View) -> Result<bool, DecideError> {
        let function = view.function(&self.at.step)?;
        let is_poll = self.start.is_empty()
            && matches!(&self.action, FunctionAction::Call(new) if new.is_empty());
        let stored = function.length as usize + function.open.len();
        Ok(!is_poll && (self.received > function.length || self.recorded as usize > stored))
    }
}

pub(super) fn decide(
    view: &View,
    request: &FunctionRequest,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let at = &request.at;
    if request.action == FunctionAction::Wake {
        return wake(view, at);
    }
    let (header, _) = view.attempt(at)?;
    let (function, claim) = (view.definition(&at.step)?, running::held_claim(view, at)?);
    if !function.plan.function {
        return Err(invalid(format!("step `{}` needs `function: true` to make calls", at.step)));
    }
    if !transitions::may_progress(&header.phase, function) {
        return end_attempt::hand_back(view, at, "the task is ending", given);
    }
    if !request.sdk.can_run(view, &at.step)? {
        // Excluding the build avoids retries, but within one build the workers' SDKs may differ.
        let problem = "was recorded by a newer SDK".to_owned();
        let mismatch = match function.finally {
            true => None,
            false => mismatch::of_whole_journal(view, function, claim, problem, given)?,
        };
        return mismatch.map_or_else(|| wait_for_newer_sdk(view, at, claim, given), Ok);
    }
    if request.relies_on_lost_calls(view)? {
        return end_attempt::hand_back(view, at, "the store has lost some of its calls", given);
    }
    if let Some(mismatch) = mismatch::pinned(view, function, claim, given)? {
        return Ok(mismatch);
    }
    let (handlers, connected) = (request.handlers.as_deref(), &*request.connected);
    if let Some(wait) =
        parent_builds::follow_parent(view, function, claim, handlers, connected, given)?
    {
        return Ok(wait);
    }
    if let Some(offer) = offers::pass_on(view, function, at, connected, given)? {
        return Ok(offer);
    }
    act(view, request, function, claim, given)
}

/// Decides the action of a function that may continue on its worker.
fn act(
    view: &View,
    request: &FunctionRequest,
    function: &Definition,
    claim: &Claim,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let (at, received, handlers) = (&request.at, request.received, request.handlers.as_deref());
    let caller = calls::Caller { at, sdk: &request.sdk, handlers, received };
    match &request.action {
        FunctionAction::Call(new) => calls::add(view, function, claim, new, &caller, given),
        FunctionAction::Cancel(calls) => {
            let progress = Progress { cancelled: calls, received, ..Progress::default() };
            let changes = adoption::decide(view, function, claim, &progress, given)?;
            Ok(changes.map_or_else(|mismatch| mismatch, Decision::from))
        }
        FunctionAction::Abandon(calls) => {
            cancel::abandon(view, &at.step, calls).map(Decision::from)
        }
        FunctionAction::Close => {
            let progress = Progress { goes_on: true, received, ..Progress::default() };
            match adoption::decide(view, function, claim, &progress, given)? {
                Ok(_) => cancel::waits(view, &at.step, given).map(Decision::from),
                Err(mismatch) => Ok(mismatch),
            }
        }
        FunctionAction::Suspend(received) => suspend(view, request, claim, *received, given),
        FunctionAction::Missing { call, instead: None } => {
            mismatch::missing(view, function, claim, call, None, given)
        }
        FunctionAction::Missing { call, instead: Some(new) } => {
            mismatch::inserted(view, function, claim, call, new, given)
        }
        FunctionAction::Raised(call, error) => {
            mismatch::raised(view, function, claim, call, error, given)
        }
        FunctionAction::Changed(calls) => {
            changed_calls::keep_results(view, function, claim, calls, given)
        }
        FunctionAction::Wake => unreachable!("a wake needs no claim, and was decided above"),
    }
}

fn wake(view: &View, at: &Attempt) -> Result<Decision, DecideError> {
    view.require_steps([&at.step])?;
    let state = view.step(&at.step)?;
    let is_own = state.last.as_ref().is_some_and(|last| {
        (last.attempt, last.epoch, &last.worker) == (at.attempt, at.epoch, &at.worker)
    });
    let may_run = transitions::may_progress(&view.header()?.phase, view.definition(&at.step)?);
    match is_own && may_run && state.is_suspended() {
        true => Ok(Change::JournalChanged(JournalChange::Woken { step: at.step.clone() }).into()),
        false => Err(running::fenced(at)),
    }
}

/// Hands a function back from an SDK that would replay it under the wrong rules. The delay grows
/// with the wait, so it is short during a rolling deployment, and long after a rollback.
fn wait_for_newer_sdk(
    view: &View,
    at: &Attempt,
    claim: &Claim,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let waited = given.now.since(view.step(&at.step)?.first_ready_at.unwrap_or(given.now));
    let (shortest, longest) = OUTDATED_SDK_DELAY;
    let retry_after = Some(Span(waited.0 / 10).clamp(shortest, longest));
    let message = format!("a newer SDK recorded its calls; upgrade worker {}", at.worker);
    let failure = Failure { retry_after, ..Failure::new(FailureClass::Cancelled, message) };
    end_attempt::end_without_charge(view, &at.step, claim, &failure, &Amounts::default(), given)
}

/// Suspends a function, unless it has something to do that it does not know about yet.
fn suspend(
    view: &View,
    request: &FunctionRequest,
    claim: &Claim,
    received: u32,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let at = &request.at;
    let function = view.function(&at.step)?;
    if received != function.length || function.open.is_empty() {
        return Ok(Decision::unchanged());
    }
    let progress = Progress { goes_on: true, received, ..Progress::default() };
    let adopted = match adoption::decide(view, view.definition(&at.step)?, claim, &progress, given)?
    {
        Ok(adopted) => adopted,
        Err(mismatch) => return Ok(mismatch),
    };
    view.require(function.inline.iter().flat_map(crate::rules::decision::step_keys))?;
    for call in &function.inline {
        let (definition, state) = (view.definition(call)?, view.step(call)?);
        // A limit wakes the function when it is the call's turn.
        if matches!(state.status, StepStatus::Ready { .. })
            && state.throttled_by().is_none()
            && view.claim(call)?.is_none()
        {
            // While the task is held or its queue is paused, the function waits in that queue.
            if request.is_queue_paused && definition.is_call(CallKind::Local) {
                return end_attempt::hand_back(view, at, "its queue is paused", given);
            }
            return match admission::forbidden_by_task(view, definition, &view.gate()?)? {
                Some(_) => end_attempt::hand_back(view, at, "the task is held", given),
                // No other claim of this call would report that an ancestor's budget is used up.
                None => super::leases::permit_start(view, definition, &state, given)
                    .map(|_| Decision::unchanged()),
            };
        }
    }
    let Attempt { step, attempt, worker, .. } = at.clone();
    let (build, started_at) = (claim.build.clone(), claim.started_at);
    let suspended =
        Change::FunctionSuspended(Suspension { step, attempt, worker, build, started_at });
    Ok(Vec::from_iter([suspended].into_iter().chain(adopted)).into())
}
