//! Adds the calls of a function as steps.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::adoption::{self, Progress};
use super::sdk::{SdkSupport, invalid};
use super::turns;
use super::{cleanup, closures, mismatch, publications};
use crate::error::DecideError;
use crate::plan::definition::{HandlerDefinition, HandlerSet};
use crate::plan::read::STEPS_MAX;
use crate::plan::{EffectClass, Join, OnFailure, StepPlan, Uses};
use crate::rules::decision::{Decision, DecisionContext};
use crate::rules::policy;
use crate::rules::steps::step_tree::AddedStep;
use crate::rules::steps::{added_steps, transitions};
use crate::state::event::Change;
use crate::state::outcome::FailureClass;
use crate::state::record::TurnCall;
use crate::state::record::{
    Call, CallKind, Claim, Definition, Delta, Key, Payload, StepState, StepVersion,
};
use crate::state::view::{Attempt, View};

/// The maximum number of calls in one request. One commit adds, releases and claims them.
pub const CALLS_MAX: usize = 25;
/// The maximum number of open calls of a function, whose state lists them.
pub const OPEN_MAX: usize = 1_000;
/// The maximum length of a chain of deltas. Reading a call's arguments follows the chain.
const DELTAS_MAX: u32 = 512;
/// The maximum size of a fingerprint: a SHA-256 in hex.
const FINGERPRINT_BYTES_MAX: usize = 64;

/// The maximum size of a hint: a few digests.
const HINT_BYTES_MAX: usize = 128;

/// The maximum size of a checkpoint's next action: a few sentences.
const NEXT_ACTION_BYTES_MAX: usize = 1024;

/// A call that a function makes.
#[derive(Clone, Debug, PartialEq)]
pub struct NewCall {
    pub plan: StepPlan,
    /// Whether its `with` contains templates.
    pub templated: bool,
    /// Its position in the function.
    pub call: Call,
    /// Its arguments, if they extend those of an earlier call.
    pub delta: Option<Delta>,
}

/// The worker that runs a function.
pub(super) struct Caller<'a> {
    pub at: &'a Attempt,
    pub sdk: &'a SdkSupport,
    pub handlers: Option<&'a HandlerSet>,
    /// The number of journal entries that it has received.
    pub received: u32,
}

impl Caller<'_> {
    fn definition(&self, step: &StepPlan) -> Option<&HandlerDefinition> {
        self.handlers?.definitions().of(step)
    }

    /// Applies the worker's definitions of a call and of its function.
    fn apply_policy(
        &self,
        view: &View,
        function: &Definition,
        call: &mut Definition,
    ) -> Result<(), DecideError> {
        if call.is_call(CallKind::Value) || function.finally {
            return Ok(());
        }
        let own = self.definition(&call.plan).filter(|own| !own.is_function());
        policy::strengthen(view, call, own, self.definition(&function.plan))
    }
}

pub(super) fn add(
    view: &View,
    function: &Definition,
    claim: &Claim,
    calls: &[NewCall],
    caller: &Caller<'_>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let ids: BTreeSet<_> = calls.iter().map(|call| &call.plan.id).collect();
    if ids.len() < calls.len() {
        return Err(invalid("two calls have the same ID".to_owned()));
    }
    view.require_steps(ids)?;
    let (mut new, mut updates) = (Vec::new(), Vec::new());
    for call in calls {
        let (plan, id) = (&call.plan, &call.plan.id);
        if view.step(id).ok().is_none_or(|state| state.is_withdrawn()) {
            new.push(call);
        } else if view.definition(id)?.called_by() != Some(&function.plan.id) {
            return Err(invalid(format!("the plan already has a step `{id}`; rename one of them")));
        } else if closures::is_replaced_by(view, plan, call.call.kind)? {
            return closures::withdraw(view, caller.at, id, given);
        } else if let Some(input) = changed_input(view, call)?
            && !adoption::keeps_open_call(view, claim, id, &input, caller.received)?
        {
            return mismatch::changed(view, function, claim, id, &input, given);
        } else if call.call.kind != CallKind::Value && !view.step(id)?.is_settled() {
            let stored = view.definition(id)?;
            let (call, approve) = (Some(call.call.clone()), function.approve.clone());
            let mut sent = Definition { call, approve, ..Definition::new(plan.clone()) };
            caller.apply_policy(view, function, &mut sent)?;
            updates.extend(policy::at_repeated_call(view, stored, &sent)?);
        }
    }
    let progress = progress(calls, &new, caller.received);
    let adopted = match adoption::decide(view, function, claim, &progress, given)? {
        Ok(adopted) => adopted,
        Err(mismatch) => return Ok(mismatch),
    };
    check_limits(view, function, &new)?;
    let (mut steps, mut refused) = (Vec::with_capacity(new.len()), Vec::new());
    let (mut values, mut has_read) = (Vec::new(), false);
    for (index, call) in new.iter().enumerate() {
        let mut definition = define(view, function, call, caller, index == 0)?;
        definition.call.iter_mut().for_each(|call| call.build = claim.build.clone());
        if function.finally {
            cleanup::restrict(view, &function.plan.id, &mut definition, given)?;
        }
        if let Some(value) = definition.call.as_mut().filter(|it| it.kind == CallKind::Value) {
            values.push((
                *call,
                turns::output(view, function, value, &call.plan.with, &mut has_read)?,
            ));
        } else {
            let own = caller.definition(&function.plan);
            let violation = policy::call_violation(view, function, own, &definition.plan)?;
            refused.extend(violation.map(|message| refusal(&call.plan, message)));
        }
        let version = StepVersion { definition, needs: Vec::new() };
        steps.push(AddedStep { index, version, waits: 0 });
    }
    let mut decision = added_steps::store(view, function, steps)?
        .map_err(|mut errors| invalid(errors.remove(0).message))?;
    decision.changes.extend(adopted.into_iter().chain(updates).chain(refused));
    if let Some(target) = function.plan.id.cleanup_target() {
        for call in new.iter().filter(|it| it.call.kind != CallKind::Value) {
            let message = cleanup::refusal(view, &target, &call.plan)?;
            decision.changes.extend(message.map(|message| refusal(&call.plan, message)));
        }
    }
    record_values(view, values, decision)
}

fn record_values(
    view: &View,
    values: Vec<(&NewCall, Value)>,
    mut decision: Decision,
) -> Result<Decision, DecideError> {
    let begins_turn = values.iter().any(|(it, _)| it.call.turn == Some(TurnCall::State));
    for (NewCall { plan, .. }, output) in values {
        // A repeated step belongs to the round that this decision opens.
        let round = if view.step(&plan.id).is_ok() { view.header()?.round + 1 } else { 1 };
        let state = StepState { round, ..StepState::pending(0) };
        let output = Payload::Inline(output);
        let recorded = transitions::succeeded(&Definition::new(plan.clone()), &state, output);
        decision.changes.extend(recorded.changes);
        decision.payloads.extend(recorded.payloads);
    }
    if begins_turn {
        decision.changes.extend(turns::deferred_stop(view)?);
    }
    Ok(decision)
}

/// Returns the whole arguments of a repeated call, if it differs from its record.
fn changed_input(view: &View, call: &NewCall) -> Result<Option<Value>, DecideError> {
    if view.expected_fingerprint(&call.plan.id)?.is_none_or(|it| it == call.call.fingerprint) {
        return Ok(None);
    }
    call.delta.clone().map_or(Ok(call.plan.with.clone()), |delta| view.expand(delta)).map(Some)
}

/// An SDK records its own timers as values, also before the code has made its open calls again.
fn progress<'a>(calls: &'a [NewCall], new: &[&'a NewCall], received: u32) -> Progress<'a> {
    let new_call = new.iter().find(|it| it.call.kind != CallKind::Value).map(|it| &it.plan.id);
    let ids = calls.iter().map(|call| &call.plan.id);
    Progress {
        repeated: ids.filter(|id| new.iter().all(|call| call.plan.id != **id)).collect(),
        cancelled: &[],
        received,
        goes_on: new_call.is_some(),
        new_call,
    }
}

/// Fails a call that may not run.
fn refusal(call: &StepPlan, message: String) -> Change {
    let (step, class) = (call.id.clone(), FailureClass::Permanent);
    Change::StepFailed { step, class, message, unattempted: true, error: None }
}

fn check_limits(view: &View, function: &Definition, new: &[&NewCall]) -> Result<(), DecideError> {
    let state = view.function(&function.plan.id)?;
    let new_ids = new.iter().filter(|call| view.definition(&call.plan.id).is_err()).count();
    let header = view.header()?;
    let steps = if function.finally { header.cleanups } else { header.steps };
    if steps as usize + new_ids > STEPS_MAX {
        return Err(invalid(format!(
            "a task can have {STEPS_MAX} steps; use continue-as-new or child tasks for more"
        )));
    }
    if state.open.len() + new.len() > OPEN_MAX {
        return Err(invalid(format!("a function can have {OPEN_MAX} open calls")));
    }
    for NewCall { plan, call, .. } in new {
        let error = if call.seen > state.length {
            "`seen` exceeds the length of the journal"
        } else if plan.id.is_cleanup() != function.finally {
            "the ID of a cleanup step must start the IDs of its calls, and no others"
        } else if call.fingerprint.len() > FINGERPRINT_BYTES_MAX {
            "`fingerprint` must have at most 64 bytes"
        } else if call.hint.as_ref().is_some_and(|hint| hint.len() > HINT_BYTES_MAX) {
            "`hint` must have at most 128 bytes"
        } else if call.next_action.as_ref().is_some_and(|it| it.len() > NEXT_ACTION_BYTES_MAX) {
            "`next_action` must have at most 1 KiB"
        } else if !plan.needs.is_empty() || plan.condition.is_some() {
            "a call cannot have `needs` or `if`; express them in code"
        } else if call.kind == CallKind::Continue && header.turn().is_some() {
            "a turn cannot continue as new; the next message starts a new task anyway"
        } else if call.kind == CallKind::Continue && !may_continue(view, function, plan)? {
            "only the function of a task without a parent can continue as new, and only once"
        } else if plan.function {
            "another function must be started as a child task"
        } else if matches!(plan.uses, Uses::Approval(_)) {
            "set `approval` on the step that needs it, so that it covers the arguments"
        } else if matches!(plan.on_failure, Some(OnFailure::Pause | OnFailure::Redo { .. })) {
            "`on_failure` must be `continue` or `fail`"
        } else {
            continue;
        };
        return Err(invalid(format!("`{}`: {error}", plan.id)));
    }
    let published = new.iter().filter_map(|it| it.call.publishes.as_deref());
    publications::check_limits(view, &Vec::from_iter(published))
}

fn may_continue(view: &View, function: &Definition, call: &StepPlan) -> Result<bool, DecideError> {
    let header = view.header()?;
    Ok(call.uses.children().is_some_and(|it| it.join == Join::None)
        && call.with.get("each").is_none()
        && call.approval.is_none()
        && !header.is_child
        && header.lineage().continuation.is_none()
        && view.names(&Key::Order(0))? == [function.plan.id.clone()])
}

/// The first call of a request also records a change of the app's cleanup steps.
fn define(
    view: &View,
    function: &Definition,
    new: &NewCall,
    caller: &Caller<'_>,
    is_first: bool,
) -> Result<Definition, DecideError> {
    let (sdk, approve) = (caller.sdk, function.approve.clone());
    let mut governed =
        Definition { call: Some(new.call.clone()), approve, ..Definition::new(new.plan.clone()) };
    caller.apply_policy(view, function, &mut governed)?;
    let Definition { mut plan, approve, call, .. } = governed;
    let mut call = call.unwrap_or_default();
    call.runtime = sdk.runtime_of(view, &function.plan.id)?;
    call.pins = sdk.pins && is_first && view.function(&function.plan.id)?.is_empty();
    if is_first && view.is_new_function(&function.plan.id)? {
        call.start.clone_from(&sdk.start);
    }
    call.is_cleanup = call.kind != CallKind::Value
        && sdk.cleanup.iter().flatten().any(|name| name.as_str() == plan.uses.as_str());
    if is_first && sdk.cleanup != view.function(&function.plan.id)?.cleanup {
        call.cleanup.clone_from(&sdk.cleanup);
    }
    if let Uses::Task(started) = &mut plan.uses
        && call.runtime.is_default()
        && started.plan.steps.iter().any(|step| step.uses == function.plan.uses)
    {
        // Older SDKs continue as new by starting their own function, which still has its key.
        started.plan.flow = started.plan.flow.inherited();
    }
    let state = view.step(&function.plan.id)?;
    if let Some(delta) = &new.delta {
        let base = view.definition(&delta.base)?;
        let is_own = base.called_by() == Some(&function.plan.id);
        let (true, Some(earlier), Some(position)) =
            (is_own, &base.call, view.step(&delta.base)?.position)
        else {
            return Err(invalid(format!("`base` must be a settled call, found `{}`", delta.base)));
        };
        // Approvals and the effect ledger compare whole inputs.
        let is_compared = plan.approval.is_some()
            || plan.effect_class() != EffectClass::None
            || function.guards.len() + state.upstream_guards.len() > 0;
        // A rewind that withdraws the base also withdraws the calls that have seen it.
        if is_compared || position >= call.seen || earlier.deltas >= DELTAS_MAX {
            plan.with = view.expand(delta.clone())?;
        } else {
            call.deltas = earlier.deltas + 1;
            call.deltas_from = if earlier.deltas > 0 { earlier.deltas_from } else { position };
            plan.with = json!(delta);
        }
    }
    if call.kind == CallKind::Value {
        plan.with = Value::Null;
    }
    Ok(Definition {
        added_by: Some(function.plan.id.clone()),
        templated: new.templated,
        effects_allowed: function.effects_allowed.clone(),
        approve,
        guards: function.guards.clone(),
        follows_rerun: function.follows_rerun || function.inherits || state.round > 1,
        call: Some(call),
        ..Definition::new(plan)
    })
}
