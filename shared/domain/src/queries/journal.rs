//! Reads the results of a function's calls.

use crate::error::DecideError;
use crate::ids::{Build, StepId};
use crate::state::outcome::FailureClass;
use crate::state::record::TurnCall;
use crate::state::record::{JOURNAL_CHUNK, Key, LastFailure, Payload, SkipReason, StepStatus};
use crate::state::view::View;
use crate::time::Time;

/// The maximum number of entries in one page.
const PAGE_ENTRIES_MAX: u32 = 128;

/// A settled call. `O` is the type of its output.
#[derive(Clone, Debug, PartialEq)]
pub struct JournalEntry<O> {
    pub step: StepId,
    /// The fingerprint that the code must reproduce; `None` if any is accepted.
    pub fingerprint: Option<String>,
    pub hint: Option<String>,
    /// The build that made the call.
    pub build: Build,
    /// Whether another build may use its result for other arguments.
    pub may_differ: bool,
    /// When it settled.
    pub at: Time,
    /// When the signal that it received arrived.
    pub signal_at: Option<Time>,
    /// Its output, or why it has none.
    pub result: Result<O, CallError>,
}

/// Why a call has no output.
#[derive(Clone, Debug, PartialEq)]
pub enum CallError {
    /// It failed, or was rejected.
    Failed(Box<LastFailure>),
    /// No approval, input or signal arrived in time.
    Expired,
    /// An operator skipped it.
    Skipped,
    /// Its function cancelled it.
    Cancelled,
}

/// Returns the keys of the records that [`page`] reads from a position, as far as a view shows.
pub fn page_keys(view: &View, function: &StepId, from: u32) -> Vec<Key> {
    let to = from.saturating_add(PAGE_ENTRIES_MAX);
    let calls = view.journal(function, from..to).unwrap_or_default();
    let chunks = from / JOURNAL_CHUNK..(from + calls.len() as u32).div_ceil(JOURNAL_CHUNK);
    let chunks = chunks.filter(|_| !calls.is_empty());
    let mut keys = Vec::from_iter(chunks.map(|chunk| Key::Journal(function.clone(), chunk)));
    for call in calls {
        keys.extend([Key::Definition(call.clone()), Key::Step(call.clone())]);
        keys.extend(view.step(call).map(|state| Key::Output(call.clone(), state.round)));
    }
    keys
}

/// Returns the next entries between two positions. Timers have no output.
pub fn page(
    view: &View,
    function: &StepId,
    from: u32,
    to: u32,
) -> Result<Vec<JournalEntry<Option<Payload>>>, DecideError> {
    let calls = view.journal(function, from..to.min(from.saturating_add(PAGE_ENTRIES_MAX)))?;
    view.require_steps(calls.iter().copied())?;
    let outputs = calls.iter().map(|call| Ok(Key::Output((*call).clone(), view.step(call)?.round)));
    view.require(outputs.collect::<Result<Vec<_>, DecideError>>()?)?;
    let mut entries = Vec::with_capacity(calls.len());
    for call in calls {
        let state = view.step(call)?;
        let result = match (&state.status, state.failure.clone()) {
            (StepStatus::Succeeded { .. }, _)
                if view.definition(call)?.turn_call() == Some(TurnCall::State) =>
            {
                let mut output = view.output(call, state.round)?.cloned();
                if let (Some(Payload::Inline(turn)), Some(state)) =
                    (&mut output, view.turn_state()?)
                {
                    turn["state"] = state;
                }
                Ok(output)
            }
            (StepStatus::Succeeded { .. }, _) => Ok(view.output(call, state.round)?.cloned()),
            (StepStatus::Failed { .. }, Some(failure))
                if failure.class != FailureClass::Rejected || failure.rejection.is_some() =>
            {
                Err(CallError::Failed(failure))
            }
            (
                StepStatus::Failed { .. } | StepStatus::Skipped { reason: SkipReason::Expired, .. },
                _,
            ) => Err(CallError::Expired),
            (StepStatus::Skipped { reason: SkipReason::Answer, .. }, _) => Err(CallError::Skipped),
            (StepStatus::Skipped { reason: SkipReason::Cancelled, .. }, _) => {
                Err(CallError::Cancelled)
            }
            _ => break, // a rewind has withdrawn it since the journal was read
        };
        let CallIdentity { step, fingerprint, hint, build, may_differ } = identity(view, call)?;
        let (Some(at), signal_at) = (state.journaled_at(), state.signal_at) else { break };
        entries.push(JournalEntry {
            step,
            fingerprint,
            hint,
            build,
            may_differ,
            at,
            signal_at,
            result,
        });
    }
    Ok(entries)
}

/// What an SDK recognises a call by.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallIdentity {
    pub step: StepId,
    /// `None` if any is accepted.
    pub fingerprint: Option<String>,
    pub hint: Option<String>,
    /// The build that made it.
    pub build: Build,
    /// Whether another build may use its result for other arguments.
    pub may_differ: bool,
}

/// Describes the open calls of a function. A cleanup step also replays those of its function.
pub fn open_calls(view: &View, function: &StepId) -> Result<Vec<CallIdentity>, DecideError> {
    describe_calls(view, function, &view.function(function)?.open)
}

/// Like [`open_calls`], for calls that were open at an earlier read and may have settled since.
pub fn describe_calls(
    view: &View,
    function: &StepId,
    open: &[StepId],
) -> Result<Vec<CallIdentity>, DecideError> {
    let mut open = Vec::from_iter(open);
    if let Some(target) = function.cleanup_target() {
        open.extend(&view.function(&target)?.open);
    }
    view.require_steps(open.iter().copied())?;
    open.into_iter().map(|call| identity(view, call)).collect()
}

fn identity(view: &View, step: &StepId) -> Result<CallIdentity, DecideError> {
    let fingerprint = view.expected_fingerprint(step)?.map(str::to_owned);
    let call = view.definition(step)?.call.as_ref();
    let (hint, build) = call.map(|it| (it.hint.clone(), it.build.clone())).unwrap_or_default();
    let may_differ = view.may_keep_result(step)?;
    Ok(CallIdentity { step: step.clone(), fingerprint, hint, build, may_differ })
}
