//! The checks that a step passes when it is released, when an attempt of it is claimed, and when
//! that attempt records an intent. [`CHECKS`] lists them in order; the first objection wins.

use serde_json::Value;

use super::approvals::{self, StepReads, ask};
use super::attempts::end_attempt;
use super::effects::lost::{self, LostEffects};
use super::effects::repeats;
use super::functions::build_rule::{BuildRule, BuildVerdict};
use super::functions::connected::ConnectedBuilds;
use super::functions::offers;
use super::leases::{self, StartPermit};
use super::steps::signal;
use super::steps::transitions::Resolution;
use super::{flow, once, policy, sources};
use crate::amounts::Amounts;
use crate::error::{CommandRejection, DecideError};
use crate::flow::Permit;
use crate::ids::check_name;
use crate::plan::definition::HandlerSet;
use crate::plan::{EffectClass, Uses};
use crate::rules::attempts::running;
use crate::rules::decision::{Decision, DecisionContext, digest};
use crate::rules::effects::repeats::Next;
use crate::rules::steps::transitions;
use crate::state::event::{Change, JournalChange};
use crate::state::hold::{Hold, HoldReason};
use crate::state::lease::call_digest;
use crate::state::outcome::{Failure, FailureClass};
use crate::state::record::{
    Definition, Gate, MAIN_EFFECT, Phase, SkipReason, StepGroup, StepState,
};
use crate::state::view::{Attempt, View};

/// A check returns the decision that replaces the requested one, or rejects the command.
type Check = fn(&mut Candidate<'_>) -> Verdict;
type Verdict = Result<Option<Decision>, DecideError>;

/// Approvers are asked only about work that the lease allows. Budgets and limits come last, so
/// that a step reserves nothing unless it starts.
const CHECKS: [Check; 13] = [
    stop,
    eligibility,
    build,
    worker_policy,
    approved_closure,
    approval,
    lease,
    new_approval,
    repeated_effect,
    outdated_sources,
    store,
    budget,
    limits,
];

/// What a step is about to do.
#[derive(Clone, Copy)]
pub(super) enum Stage<'a> {
    Release {
        resolution: &'a Resolution,
        reads: &'a StepReads,
    },
    Claim {
        /// Why this worker cannot claim this attempt, if it cannot.
        ineligible: Option<&'static str>,
        permit: Option<&'a Permit>,
        handlers: Option<&'a HandlerSet>,
        connected: Option<&'a ConnectedBuilds>,
        lost: Option<&'a LostEffects>,
    },
    Intent(Sending<'a>),
}

/// An effect that an attempt is about to send.
#[derive(Clone, Copy)]
pub(super) struct Sending<'a> {
    pub at: &'a Attempt,
    pub name: &'a str,
    pub class: EffectClass,

    /// Whether the ledger would let the attempt send it. If not, it may have a receipt already.
    pub is_new: bool,
    /// Whether it matches another entry of the ledger, and so is not sent now.
    pub is_repeat: bool,
}

impl Sending<'_> {
    fn reject(&self, why: String) -> Verdict {
        let (step, name) = (self.at.step.clone(), self.name.to_owned());
        Err(CommandRejection::EffectRejected { step, name, why }.into())
    }
}

struct Candidate<'a> {
    view: &'a View,
    definition: &'a Definition,
    state: &'a StepState,
    stage: Stage<'a>,
    given: &'a DecisionContext,
    admitted: Admitted,
}

/// What the checks have prepared for a claim.
#[derive(Default)]
pub(super) struct Admitted {
    /// What [`budget`] has reserved.
    pub permit: StartPermit,
    /// The changes that give the step the key or the receipt of an earlier effect.
    pub matched: Decision,
}

impl Candidate<'_> {
    fn reject_claim(&self, why: Option<&'static str>) -> Verdict {
        let Some(why) = why else { return Ok(None) };
        Err(CommandRejection::NotClaimable { step: self.definition.plan.id.clone(), why }.into())
    }
}

/// Runs all checks. Returns a claim's reservations, or the decision that applies instead.
pub(super) fn admit(
    view: &View,
    definition: &Definition,
    state: &StepState,
    stage: Stage<'_>,
    given: &DecisionContext,
) -> Result<Result<Admitted, Decision>, DecideError> {
    let admitted = Admitted::default();
    let mut candidate = Candidate { view, definition, state, stage, given, admitted };
    for check in CHECKS {
        if let Some(instead) = check(&mut candidate)? {
            return Ok(Err(instead));
        }
    }
    Ok(Ok(candidate.admitted))
}

/// The task and its ancestors must still be running.
fn stop(it: &mut Candidate<'_>) -> Verdict {
    let Candidate { view, definition, given, .. } = *it;
    match it.stage {
        Stage::Release { .. } => Ok(None), // an ending task has no releasable steps
        Stage::Claim { .. } => it.reject_claim(forbidden_by_task(view, definition, &view.gate()?)?),
        Stage::Intent(Sending { at, .. }) => {
            let is_of_plan =
                definition.step_group() == StepGroup::Main && !definition.is_cleanup_call();
            end_before_sending(view, at, is_of_plan, given)
        }
    }
}

/// The worker's request must fit the step.
fn eligibility(it: &mut Candidate<'_>) -> Verdict {
    match it.stage {
        Stage::Release { .. } => Ok(None),
        Stage::Claim { ineligible, .. } => it.reject_claim(ineligible),
        Stage::Intent(effect) => {
            if let Err(fault) = check_name(effect.name) {
                return effect.reject(fault.to_string());
            }
            // The plan's class determines how an uncertain outcome is handled, so a worker may not
            // weaken it.
            let (planned, class) = (it.definition.plan.effect_class(), effect.class);
            if effect.name == MAIN_EFFECT && class < planned {
                return effect.reject(format!(
                    "the plan declares it as {planned}, but the worker as {class}"
                ));
            }
            Ok(None)
        }
    }
}

/// The worker's build must be able to replay the function, or have made the call.
fn build(it: &mut Candidate<'_>) -> Verdict {
    let Candidate { view, definition, .. } = *it;
    let Stage::Claim { handlers: Some(handlers), connected, .. } = it.stage else {
        return Ok(None);
    };
    if definition.call.as_ref().is_some_and(|call| call.build == *handlers.build()) {
        return Ok(None);
    }
    let Some(rule) = BuildRule::of(view, &definition.plan.id)? else { return Ok(None) };
    let verdict = rule.verdict(handlers.build(), |on, name| handlers.serves(on, name));
    let replay = match (verdict, definition.called_by(), connected) {
        // A worker for the step's queue alone may be deployed before those that run the function.
        (BuildVerdict::Run, Some(function), Some(connected))
            if rule.has_untested_caller(handlers)
                && !offers::is_current(view, function, connected)? =>
        {
            offers::request_replay(view, function, connected)?
        }
        (BuildVerdict::Run, ..) => return Ok(None),
        (BuildVerdict::Replay, Some(function), _) => {
            Some(Change::JournalChanged(JournalChange::Woken { step: function.clone() }).into())
        }
        _ => None,
    };
    it.reject_claim(replay.is_none().then_some("is waiting for another build"))?;
    Ok(replay)
}

/// The step must have the lease, approval and effect class of the code that will run it.
fn worker_policy(it: &mut Candidate<'_>) -> Verdict {
    let Stage::Claim { handlers: Some(handlers), .. } = it.stage else { return Ok(None) };
    policy::at_claim(it.view, it.definition, it.state, handlers.definitions(), it.given)
}

/// An approval covers stored data, so a step that needs one must run from stored data.
fn approved_closure(it: &mut Candidate<'_>) -> Verdict {
    let Candidate { view, definition, state, given, .. } = *it;
    let is_starting = match it.stage {
        Stage::Release { resolution, .. } => matches!(resolution, Resolution::Run { .. }),
        Stage::Claim { .. } => true,
        Stage::Intent(_) => false,
    };
    if !is_starting || !definition.is_closure() || definition.plan.approval.is_none() {
        return Ok(None);
    }
    let name = definition.plan.uses.as_str();
    let why = format!(
        "`{name}` requires approval, but it is a closure, so an approver cannot see what it would \
         do; define a step named `{name}` outside the task, and pass it the values as arguments"
    );
    end_attempt::fail_permanently(view, definition, state, FailureClass::Permanent, &why, given)
        .map(Some)
}

/// The approvals that the step relies on must be in force.
fn approval(it: &mut Candidate<'_>) -> Verdict {
    let Candidate { view, definition, state, given, .. } = *it;
    match it.stage {
        Stage::Release { reads, .. } => {
            let is_skipped = state.need_skipped || approvals::is_denied(view, definition, reads)?;
            let (step, reason) = (definition.plan.id.clone(), SkipReason::Need);
            Ok(is_skipped.then(|| Change::StepSkipped { step, reason }.into()))
        }
        Stage::Claim { .. } => ask::check_at_claim(view, definition, state, given),
        Stage::Intent(effect @ Sending { class, .. }) => {
            let asks = definition.plan.approval.is_some() && !state.is_exempt;
            if definition.approve.contains(&class) && !asks {
                return effect.reject(format!("{class} effects require the step to be approved"));
            }
            Ok(None)
        }
    }
}

/// The leases must allow the tool and the class of effect.
fn lease(it: &mut Candidate<'_>) -> Verdict {
    let Candidate { view, definition, given, .. } = *it;
    match it.stage {
        Stage::Release { resolution: Resolution::Run { with, .. }, .. } => {
            beyond_lease(view, definition, with.as_ref(), given)
        }
        Stage::Release { .. } | Stage::Claim { .. } => Ok(None), // `budget` checks a claim's
        Stage::Intent(effect @ Sending { class, .. }) => {
            let allowed = &definition.effects_allowed;
            if allowed.as_ref().is_some_and(|allowed| !allowed.contains(&class)) {
                return effect
                    .reject(format!("the submitter's ceiling does not allow {class} effects"));
            }
            let leases = leases::leases_of_step(view, definition)?;
            let violation = leases.iter().find_map(|it| it.1.terms.effect_violation(class));
            violation.map_or(Ok(None), |what| effect.reject(format!("it is {what}")))
        }
    }
}

/// A step that no approval covers must ask for one.
fn new_approval(it: &mut Candidate<'_>) -> Verdict {
    let Candidate { view, definition, state, given, .. } = *it;
    match it.stage {
        Stage::Release { resolution, reads } => {
            required_request(view, definition, state, resolution, reads, given)
        }
        Stage::Claim { .. } | Stage::Intent(Sending { is_repeat: true, .. }) => Ok(None),
        Stage::Intent(Sending { at, .. }) => {
            let Some(renewal) = approvals::renewal_at_intent(view, definition, state)? else {
                return Ok(None);
            };
            let request = ask::renew(view, definition, state, renewal, given)?;
            running::end_at_intent(view, at, "its effect needs a new approval", request).map(Some)
        }
    }
}

/// A declared effect must pass the ledger before its step runs. Others pass it with their intent.
fn repeated_effect(it: &mut Candidate<'_>) -> Verdict {
    let Candidate { view, definition, state, given, .. } = *it;
    match it.stage {
        Stage::Claim { lost, .. } if definition.plan.effect_class() != EffectClass::None => {
            let input = view.step_input(definition, state)?;
            let lost = lost::for_claim(definition, lost, given)?;
            match repeats::before_claim(view, definition, state, input, lost, given.now)? {
                Next::Run(changes) => it.admitted.matched = changes,
                Next::Instead(decision) => return Ok(Some(decision)),
            }
            Ok(None)
        }
        // A rerun needs no worker to be held, or to take a receipt.
        Stage::Release {
            resolution: Resolution::Run { with, check, description, is_exempt },
            ..
        } if state.effects > 0 || view.header()?.is_rerun() => {
            let input = with.as_ref().unwrap_or(&definition.plan.with);
            let Next::Instead(instead) =
                repeats::before_claim(view, definition, state, input, None, given.now)?
            else {
                return Ok(None);
            };
            let values = [with, check, description];
            let mut decision =
                transitions::resolved(view, definition, state, values, *is_exempt, given.now)?;
            decision.append(instead);
            Ok(Some(decision))
        }
        Stage::Release { .. } | Stage::Claim { .. } | Stage::Intent(_) => Ok(None),
    }
}

/// An effect must not rest on outdated data.
fn outdated_sources(it: &mut Candidate<'_>) -> Verdict {
    let Candidate { view, definition, given, .. } = *it;
    match it.stage {
        Stage::Claim { .. } if definition.plan.effect_class() != EffectClass::None => {
            let hold = sources::hold_if_stale(view, definition, given.now)?;
            Ok(hold.map(|hold| Change::TaskHeld { hold }.into()))
        }
        Stage::Intent(Sending { at, is_new: true, .. }) => end_if_stale(view, at, given),
        Stage::Release { .. } | Stage::Claim { .. } | Stage::Intent(_) => Ok(None),
    }
}

/// The store must be able to keep the record of an effect, and must not have lost any.
fn store(it: &mut Candidate<'_>) -> Verdict {
    let Candidate { view, definition, given, .. } = *it;
    let class = match it.stage {
        // An undo changes something outside, whatever it declares.
        Stage::Claim { .. } if definition.undo_of.is_some() => {
            definition.plan.effect_class().max(EffectClass::Idempotent)
        }
        Stage::Claim { .. } => definition.plan.effect_class(),
        Stage::Intent(Sending { class, is_new: true, .. }) => class,
        Stage::Release { .. } | Stage::Intent(_) => return Ok(None),
    };
    let Some(pause) = given.pause.filter(|pause| pause.stops(class)) else { return Ok(None) };
    let hold = Hold::new(HoldReason::Store, pause.message(), given.now);
    end_attempt::hold(view, &definition.plan.id, hold, given).map(Some)
}

/// The leases must be in force, and have room for the attempt.
fn budget(it: &mut Candidate<'_>) -> Verdict {
    if let Stage::Claim { .. } = it.stage {
        match leases::permit_start(it.view, it.definition, it.state, it.given)? {
            Ok(permit) => it.admitted.permit = permit,
            Err(instead) => return Ok(Some(instead)),
        }
    }
    Ok(None)
}

/// A step with rate or concurrency limits, or with `once`, needs a permit.
fn limits(it: &mut Candidate<'_>) -> Verdict {
    if let Stage::Claim { permit, .. } = it.stage {
        flow::require_permit(it.view, it.definition, it.state, permit)?;
        once::require_permit(it.view, it.definition, permit)?;
    }
    Ok(None)
}

/// Returns why the task or one of its ancestors prevents a step from starting, if one does.
pub(crate) fn forbidden_by_task(
    view: &View,
    definition: &Definition,
    gate: &Gate,
) -> Result<Option<&'static str>, DecideError> {
    let phase = &view.header()?.phase;
    let is_closed = gate.closed && definition.step_group() == StepGroup::Main;
    if let Phase::Ended { .. } = phase {
        return Ok(Some("belongs to a task that has ended"));
    }
    if !transitions::may_progress(phase, definition) || is_closed {
        return Ok(Some("belongs to a task that is ending"));
    }
    if !gate.holds.is_empty() {
        return Ok(Some("belongs to a task that is held"));
    }
    if view.header()?.lineage().is_collecting && definition.step_group() == StepGroup::Main {
        return Ok(Some("belongs to a task whose replaced tasks are still stopping"));
    }
    forbidden_above(view, definition)
}

/// Returns why an ancestor prevents a step from starting, if one does. Undo and `finally` steps
/// start regardless of their ancestors.
fn forbidden_above(
    view: &View,
    definition: &Definition,
) -> Result<Option<&'static str>, DecideError> {
    if definition.step_group() != StepGroup::Main {
        return Ok(None);
    }
    let gates = view.ancestor_gates()?;
    if gates.iter().any(|(_, gate)| gate.closed) {
        return Ok(Some("belongs to a task whose parent is ending"));
    }
    let is_held = gates.iter().any(|(_, gate)| !gate.holds.is_empty());
    Ok(is_held.then_some("belongs to a task whose parent is held"))
}

/// Ends an attempt that may send no more effects, because its task or an ancestor is ending or its
/// lease has expired.
fn end_before_sending(
    view: &View,
    at: &Attempt,
    is_of_plan: bool,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    if running::are_attempts_cancelled(view, &at.step)? {
        let why = "the task is ending, so no more side effects can be sent";
        return running::end_at_intent(view, at, why, Vec::new()).map(Some);
    }
    let why = if is_of_plan && running::are_attempts_cancelled_above(view)? {
        "an ancestor task is ending, so no more side effects can be sent"
    } else if leases::has_expired(view, view.definition(&at.step)?, given.now)? {
        "the task's lease has ended, so no more side effects can be sent"
    } else {
        return Ok(None);
    };
    let claim = view.claim(&at.step)?.ok_or_else(|| running::fenced(at))?;
    let (failure, none) = (Failure::new(FailureClass::Cancelled, why), Amounts::default());
    let ended = end_attempt::end_without_charge(view, &at.step, claim, &failure, &none, given)?;
    Ok(Some(ended)) // the task's state decides whether the step runs again
}

/// Ends an attempt and holds its task if the task has used outdated data.
fn end_if_stale(
    view: &View,
    at: &Attempt,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    let Some(hold) = sources::hold_if_stale(view, view.definition(&at.step)?, given.now)? else {
        return Ok(None);
    };
    let claim = view.claim(&at.step)?.ok_or_else(|| running::fenced(at))?;
    let failure = Failure::new(FailureClass::Cancelled, "the task has used outdated data");
    let mut decision = end_attempt::end_without_charge(
        view,
        &at.step,
        claim,
        &failure,
        &Amounts::default(),
        given,
    )?;
    let is_held = view.gate()?.holds.iter().any(|other| other.reason == hold.reason);
    if view.header()?.phase == Phase::Main && !is_held {
        decision.changes.push(Change::TaskHeld { hold });
    }
    Ok(Some(decision))
}

/// Returns the request for approval, input or a signal that a step must wait for, if any.
fn required_request(
    view: &View,
    definition: &Definition,
    state: &StepState,
    resolution: &Resolution,
    reads: &StepReads,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    let resolved = match resolution {
        Resolution::Run { with, check, description, .. } => ask::ResolvedApprovalRequest {
            with: with.as_ref(),
            check: check.as_ref(),
            description: description.as_ref(),
        },
        // A step that starts child tasks is released again once it is approved.
        Resolution::Children { with, .. }
            if state.ask.as_ref().is_some_and(|it| it.is_approved()) =>
        {
            let approved = transitions::current_input(view, definition, state)?;
            if with.as_ref().is_none_or(|with| *with == approved) {
                return Ok(None);
            }
            let (class, why) =
                (FailureClass::Permanent, "its input changed after approval; rewind it");
            return end_attempt::fail_permanently(view, definition, state, class, why, given)
                .map(Some);
        }
        Resolution::Children { with, .. } => {
            ask::ResolvedApprovalRequest { with: with.as_ref(), check: None, description: None }
        }
        Resolution::Timer { .. } | Resolution::Skip | Resolution::Fault { .. } => return Ok(None),
    };
    if let Uses::Signal(plan) = &definition.plan.uses {
        let with = resolved.with.unwrap_or(&definition.plan.with);
        let settled = match definition.awaited_callback() {
            Some(_) => super::steps::callback::begin_wait(view, definition, state, given)?,
            None => signal::take_kept(view, definition, state, plan, with)?,
        };
        if settled.is_some() {
            return Ok(settled);
        }
    }
    let mut renewal = approvals::renewal(view, definition, state, reads)?;
    let is_exempt = matches!(resolution, Resolution::Run { is_exempt: true, .. });
    if renewal.is_none() && (definition.plan.approval_request().is_none() || is_exempt) {
        // A rejected renewal stays necessary for the rest of its round.
        let rejected = state.ask.as_ref().and_then(|ask| ask.renewal.clone());
        let Some(rejected) = rejected else { return Ok(None) };
        renewal = Some(rejected);
    }
    ask::request(view, definition, state, renewal, &resolved, given).map(Some)
}

/// Returns the decision that replaces a step's release if the step would exceed its lease.
fn beyond_lease(
    view: &View,
    definition: &Definition,
    with: Option<&Value>,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    let Uses::Handler(handler) = &definition.plan.uses else { return Ok(None) };
    if view.lease()?.is_none() {
        return Ok(None);
    }
    if let Some(held) = leases::forbidden(view, definition, given)? {
        return Ok(Some(held.into()));
    }
    let input = match &definition.call {
        Some(call) => call.fingerprint.clone(),
        None => digest(with.unwrap_or(&definition.plan.with)),
    };
    let call = call_digest(handler.as_str(), &input);
    Ok(leases::repeat_limit_changes(view, definition, &call, given)?.map(Decision::from))
}
