//! Runs the `finally` blocks of functions whose task is ending.
//!
//! Each function gets a *cleanup step*: a `finally` step with the same handler and input, whose
//! journal continues the function's. Its SDK replays that journal and then cancels the code. The
//! function itself never runs again, so a cancellation holds even if the code swallows it.

use serde_json::Value;

use super::sdk::invalid;
use super::turns;
use crate::digest::RecordsDigest;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::read::ATTEMPTS_MAX;
use crate::plan::{LiteralInput, Retry, StepPlan, Timeouts};
use crate::rules::decision::{Decision, DecisionContext};
use crate::rules::steps::transitions;
use crate::state::event::Change;
use crate::state::record::{
    CallKind, Definition, EffectStatus, Key, Phase, Record, StepVersion, TaskOutcome,
};
use crate::state::view::View;
use crate::time::Span;

/// The time that a cleanup step and its calls have in total, including the wait for a worker.
const ALLOWANCE: Span = Span::from_secs(10 * 60);
/// The same for a turn, whose cleanup saves its state. Later messages need a worker anyway.
const TURN_ALLOWANCE: Span = Span::from_secs(24 * 60 * 60);
/// How long a cleanup step that may call nothing waits for a worker. It can only report refused
/// calls, which is not worth delaying a cancellation for.
const REPORT_WAIT: Span = Span::from_secs(2);
/// The longest delay before a cleanup step is retried, which must leave time for its calls.
const BACKOFF_MAX: Span = Span::from_secs(10);
/// The maximum number of cleanup steps that one commit adds. Each copies its function's input.
const STEPS_MAX: usize = 25;

/// Why a cleanup step runs, and where its function stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cleanup {
    pub function: StepId,
    /// The length of the function's journal.
    pub at: u32,
    /// Whether the task was cancelled. Otherwise the task or the function has failed.
    pub is_cancelled: bool,
}

impl Cleanup {
    /// Describes a step, if it is a cleanup step.
    pub fn of(view: &View, step: &StepId) -> Result<Option<Self>, DecideError> {
        let Some(function) = step.cleanup_target() else { return Ok(None) };
        let is_cancelled =
            view.header()?.phase == Phase::Finally { ending: TaskOutcome::Cancelled };
        Ok(Some(Self { function, at: view.function(step)?.replayed, is_cancelled }))
    }
}

/// Adds the next cleanup steps, starting with the function that started last.
pub(crate) fn add_steps(view: &View) -> Result<Decision, DecideError> {
    let header = view.header()?;
    let functions = header.needs_cleanup.iter().rev().chain(turns::completed_manually(view)?);
    let functions = functions.take(STEPS_MAX);
    view.require_steps(functions.clone())?;
    let mut decision = Decision::default();
    for (function, chunk) in functions.zip(header.order_chunks..) {
        let definition = define(view, function)?;
        let step = definition.plan.id.clone();
        let records = StepVersion { definition, needs: Vec::new() }.records();
        decision.changes.push(Change::StepsAdded {
            by: function.clone(),
            steps: vec![(step.clone(), 0)],
            definitions_sha256: RecordsDigest::of(&records),
        });
        decision.payloads.extend(records);
        decision.payloads.push((Key::Order(chunk), Record::Names(vec![step])));
    }
    Ok(decision)
}

fn define(view: &View, step: &StepId) -> Result<Definition, DecideError> {
    let (function, state) = (view.definition(step)?, view.step(step)?);
    let header = view.header()?;
    let saves_state = header.turn().is_some() && header.lineage().superseded.is_none();
    let (queue, retry) = match saves_state || view.function(step)?.has_cleanup_steps() {
        // Only the allowance limits how many workers it may lose.
        true => (
            None,
            Retry { max_attempts: ATTEMPTS_MAX, max_backoff: BACKOFF_MAX, ..Retry::default() },
        ),
        false => (Some(REPORT_WAIT), Retry { max_attempts: 1, ..Retry::default() }),
    };
    let plan = StepPlan {
        id: step.cleanup_step(state.round),
        condition: None,
        with: last_input(view, function)?,
        literal: LiteralInput::All,
        timeout: Timeouts {
            queue,
            total: Some(if saves_state { TURN_ALLOWANCE } else { ALLOWANCE }),
            ..function.plan.timeout
        },
        retry,
        artifact: None,
        checkpoint: None,
        on_failure: None,
        approval: None,
        limits: Vec::new(),
        workspace: false,
        ..function.plan.clone()
    };
    Ok(Definition {
        finally: true,
        effects_allowed: function.effects_allowed.clone(),
        approve: function.approve.clone(),
        ..Definition::new(plan)
    })
}

/// Returns the input with which a function last ran. A rewind may have reset it since.
fn last_input(view: &View, function: &Definition) -> Result<Value, DecideError> {
    let (step, state) = (&function.plan.id, view.step(&function.plan.id)?);
    if function.templated && state.input_key(step).is_none() {
        for round in (1..state.round).rev() {
            if let Some(Record::Value(input)) = view.get(&Key::Resolution(step.clone(), round))? {
                return Ok(input.clone());
            }
        }
    }
    transitions::current_input(view, function, &state)
}

/// Restricts a call of a cleanup step to the time that is left. Rejects any call except those of
/// declared cleanup steps and values.
pub(super) fn restrict(
    view: &View,
    cleanup: &StepId,
    call: &mut Definition,
    given: &DecisionContext,
) -> Result<(), DecideError> {
    if !(call.is_cleanup_call() || call.is_call(CallKind::Value)) || call.plan.undo.is_some() {
        let id = &call.plan.id;
        return Err(invalid(format!("`{id}`: only cleanup steps can run once the task is ending")));
    }
    let end = view.step(cleanup)?.give_up_at;
    let left = end.map_or(ALLOWANCE, |end| end.since(given.now).min(ALLOWANCE));
    call.plan.timeout.total = Some(call.plan.timeout.total.map_or(left, |own| own.min(left)));
    call.finally = true;
    Ok(())
}

/// Returns why a call of a cleanup step must fail instead of running. Cleanup is exempt from the
/// limits of a lease, but from none of the guards.
pub(super) fn refusal(
    view: &View,
    function: &StepId,
    new: &StepPlan,
) -> Result<Option<String>, DecideError> {
    if new.approval.is_some() {
        return Ok(Some("it needs approval, and the task is ending".to_owned()));
    }
    if let Some(need) = view.leases()?.iter().find_map(|it| it.1.terms.violation(new)) {
        return Ok(Some(format!("it needs {need}")));
    }
    let open = &view.function(function)?.open;
    view.require_steps(open)?;
    for earlier in open {
        if view.definition(earlier)?.plan.uses != new.uses || view.step(earlier)?.effects == 0 {
            continue;
        }
        let effects = view.effects(earlier)?;
        if effects.values().any(|it| !matches!(it.status, EffectStatus::NotApplied { .. })) {
            return Ok(Some(format!("it could repeat the side effect of `{earlier}`")));
        }
    }
    Ok(None)
}
