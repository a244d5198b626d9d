//! Applies the policy of the code that is about to run, however its task was started.
//!
//! A worker presents its definitions with each claim, and a function repeats its open calls after a
//! replay. Both can add to a step's protection, but never remove any. Applying the same policy
//! again changes nothing.

use crate::error::DecideError;
use crate::plan::definition::{Definitions, HandlerDefinition};
use crate::plan::{EffectClass, StepPlan};
use crate::rules::attempts::end_attempt;
use crate::rules::decision::{Decision, DecisionContext};
use crate::rules::leases;
use crate::rules::steps::transitions;
use crate::state::ceiling::Ceiling;
use crate::state::event::{Change, PolicyChange};
use crate::state::hold::HoldReason;
use crate::state::lease::Lease;
use crate::state::outcome::FailureClass;
use crate::state::record::{CallKind, Definition, Key, StepGroup, StepState, StepStatus};
use crate::state::view::View;

/// Returns the changes that must precede a claim, if the step lacks a part of the worker's policy.
pub(super) fn at_claim(
    view: &View,
    step: &Definition,
    state: &StepState,
    presented: &Definitions,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    if step.finally && step.plan.function {
        return Ok(None); // a cleanup continues a function that has already started
    }
    if step.undo_of.is_some() {
        return at_undo_claim(view, step, state, presented.of(&step.plan), given);
    }
    let mut changes = Vec::new();
    let own = presented.of(&step.plan);
    let own = own.filter(|own| !own.is_function() || !step.is_call(CallKind::Inline));
    if let Some(own) = own.filter(|_| step.step_group() == StepGroup::Main) {
        changes.extend(complete_lease(view, step, state, own.lease(), given)?);
    }
    // A function that has made calls is past the point where it could be approved.
    let own = own.filter(|_| state.function.is_none());
    let caller = guarding_caller(view, step, own, presented)?;
    if caller.is_some() || own.is_some_and(|own| may_add_to(&step.plan, own.step())) {
        let mut next = step.clone();
        strengthen(view, &mut next, own, caller)?;
        if let Some(why) = objection(step, &next, &view.meta()?.ceiling) {
            let class = FailureClass::Permanent;
            return end_attempt::fail_permanently(view, step, state, class, &why, given).map(Some);
        }
        changes.extend(replace(view, step, state, &next)?);
    }
    if changes.is_empty()
        && step.original_policy.is_some()
        && transitions::is_unapproved(step, state)
    {
        // Its policy changed while it was held for another reason.
        changes.push(Change::StepReopened { step: step.plan.id.clone() });
    }
    Ok((!changes.is_empty()).then(|| changes.into()))
}

/// An undo runs unattended, so naming a handler as an undo must not skip its approval.
fn at_undo_claim(
    view: &View,
    step: &Definition,
    state: &StepState,
    own: Option<&HandlerDefinition>,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    let Some(own) = own else { return Ok(None) };
    let mut next = step.clone();
    own.raise_guards(&mut next.plan);
    if next.plan.approval.is_some() {
        let handler = step.plan.uses.as_str();
        let why = format!("`{handler}` requires approval, so it cannot be an undo");
        let class = FailureClass::Permanent;
        return end_attempt::fail_permanently(view, step, state, class, &why, given).map(Some);
    }
    let changes = replace(view, step, state, &next)?;
    Ok((!changes.is_empty()).then(|| changes.into()))
}

/// Returns false if a step already has all that its definition requires, which is the usual case.
fn may_add_to(step: &StepPlan, own: &StepPlan) -> bool {
    own.approval.is_some()
        || step.approval.is_some()
        || own.effect_class() > step.effect_class()
        || own.once().is_some_and(|once| step.once() != Some(once))
        || (own.undo.is_some() && step.undo.is_none())
}

/// Returns the function that made a call, if its definition may add to the call's approval.
fn guarding_caller<'d>(
    view: &View,
    step: &Definition,
    own: Option<&HandlerDefinition>,
    presented: &'d Definitions,
) -> Result<Option<&'d HandlerDefinition>, DecideError> {
    let own = own.map(HandlerDefinition::step);
    let class = step.plan.effect_class().max(own.map_or(EffectClass::None, StepPlan::effect_class));
    let may_ask = step.plan.approval.is_some()
        || own.is_some_and(|it| it.approval.is_some())
        || (class != EffectClass::None && presented.any_approves(class));
    match step.called_by().filter(|_| may_ask) {
        Some(function) => Ok(presented.of(&view.definition(function)?.plan)),
        None => Ok(None),
    }
}

/// Adds what a step's own definition and that of its calling function require.
pub(super) fn strengthen(
    view: &View,
    step: &mut Definition,
    own: Option<&HandlerDefinition>,
    caller: Option<&HandlerDefinition>,
) -> Result<(), DecideError> {
    let plan = &mut step.plan;
    if let Some(own) = own {
        own.raise_guards(plan);
        if plan.undo.is_none() && !step.finally {
            plan.undo.clone_from(&own.step().undo);
        }
    }
    step.approve.extend(caller.iter().flat_map(|caller| caller.approve()));
    plan.require_approval(&step.approve);
    if let Some(function) = caller.filter(|it| it.has_approvers()) {
        function.restrict_approvers(plan, &view.meta()?.approvers);
    }
    if plan.approval.is_none() {
        let covers = step.call.as_mut().and_then(|call| call.covers.as_mut());
        covers.into_iter().for_each(|covers| covers.parameters = None);
        plan.defaults.clear();
    } else if let Some(own) = own.filter(|own| !own.step().defaults.is_empty()) {
        plan.defaults.clone_from(&own.step().defaults);
    }
    Ok(())
}

/// Returns why a step cannot run under its worker's policy, if it cannot.
fn objection(step: &Definition, next: &Definition, ceiling: &Ceiling) -> Option<String> {
    let handler = step.plan.uses.as_str();
    if step.finally && next.plan.approval.is_some() {
        return Some(format!(
            "`{handler}` requires approval, which a cleanup step cannot wait for"
        ));
    }
    let why = ceiling.tool_violation(&next.plan)?;
    Some(format!("the definition of `{handler}` exceeds the submitter's ceiling: {why}"))
}

/// Returns the changes for an open call that the function has made again as `sent`.
pub(super) fn at_repeated_call(
    view: &View,
    stored: &Definition,
    sent: &Definition,
) -> Result<Vec<Change>, DecideError> {
    let (id, before, sent) = (&stored.plan.id, stored.policy(), sent.policy());
    let (state, mut policy) = (view.step(id)?, before.clone());
    if state.is_settled() || stored.finally || sent == before || view.claim(id)?.is_some() {
        return Ok(Vec::new());
    }
    // Once someone has approved them, only the worker that runs the step changes its defaults.
    let is_undecided = transitions::is_unapproved(stored, &state)
        && state.ask.as_ref().is_none_or(|it| it.votes.is_empty());
    if before.approval.is_none()
        || sent.covers.is_some()
        || (is_undecided && !sent.defaults.is_empty())
    {
        policy.defaults = sent.defaults;
    }
    let class = stored.plan.effect_class();
    policy.effect = sent.effect.filter(|it| it.class >= class).or(policy.effect);
    policy.approval = sent.approval.or(policy.approval);
    policy.undo = sent.undo.or(policy.undo);
    if stored.is_call(CallKind::Inline) && (sent.covers.is_some() || before.covers.is_some()) {
        policy.binds = None;
        policy.covers = sent.covers;
    }
    let mut next = stored.clone();
    next.set_policy(policy);
    if next.plan.once().is_none() {
        next.plan.set_once(stored.plan.once());
    }
    replace(view, stored, &state, &next)
}

/// Replaces a step's policy. If that changes what approvers would see, the step is released again.
fn replace(
    view: &View,
    step: &Definition,
    state: &StepState,
    next: &Definition,
) -> Result<Vec<Change>, DecideError> {
    let (id, before, policy) = (step.plan.id.clone(), step.policy(), Box::new(next.policy()));
    if *policy == before {
        return Ok(Vec::new());
    }
    let input = transitions::current_input(view, step, state)?;
    let is_decided = state.ask.is_some() || state.is_exempt;
    let voids_approval = (&policy.approval, &policy.effect) != (&before.approval, &before.effect)
        || (is_decided && next.bound_values(&input) != step.bound_values(&input));
    let was_released = match &state.status {
        StepStatus::Ready { .. } | StepStatus::Retrying { .. } => true,
        StepStatus::Held { hold } => hold.reason == HoldReason::Approval,
        _ => false,
    };
    let reopened =
        (voids_approval && was_released).then(|| Change::StepReopened { step: id.clone() });
    let changed = Change::PolicyChanged(PolicyChange { step: id, policy, voids_approval });
    Ok([changed].into_iter().chain(reopened).collect())
}

/// Narrows a task's lease to that of its function. Once the function has run, or an operator or an
/// earlier generation has set the terms, only missing ones are added. Usage is never reset.
fn complete_lease(
    view: &View,
    function: &Definition,
    state: &StepState,
    own: &Lease,
    given: &DecisionContext,
) -> Result<Option<Change>, DecideError> {
    if own.is_empty() {
        return Ok(None);
    }
    let own = &view.meta()?.ceiling.cap(own.clone());
    let current = view.lease()?.map(|lease| lease.terms.clone()).unwrap_or_default();
    let header = view.header()?;
    let is_as_submitted = state.last.is_none()
        && header.lineage().chain.as_ref().is_none_or(|it| it.generation == 1)
        && Lease { ends_at: current.ends_at, ..view.meta()?.lease.clone() } == current;
    let mut terms = if is_as_submitted { current.raised_to(own) } else { current.clone().or(own) };
    if header.is_child {
        terms.standing.clone_from(&current.standing); // it could exceed the parent's
        // A child task lists the meters of its ancestors without a bound.
        for (meter, limit) in terms.limits.iter_mut().filter(|_| state.function.is_none()) {
            if let (None, None, Some(own)) = (limit.ask, limit.limit, own.limits.get(meter)) {
                *limit = limit.changed_by(*own);
            }
        }
    }
    if terms != current && !runs_alone(view, function)? {
        (terms.tools, terms.effects) = (current.tools.clone(), current.effects.clone());
        terms.standing.clone_from(&current.standing);
    }
    if terms == current {
        return Ok(None);
    }
    let added_span = terms.span.filter(|_| terms.span != current.span);
    terms.ends_at =
        added_span.map(|it| given.now.after(it)).into_iter().chain(current.ends_at).min();
    let reason = format!("the definition of `{}`", function.plan.uses.as_str());
    leases::changed(view, terms, Some(reason)).map(Some)
}

/// Returns true if a function is the only planned step of its task.
fn runs_alone(view: &View, function: &Definition) -> Result<bool, DecideError> {
    Ok(view.names(&Key::Order(0))? == std::slice::from_ref(&function.plan.id))
}

/// Returns why a function's own lease forbids a call. Its `tools` and `effects` are not part of the
/// task's lease if the task has other steps, which they must not restrict.
pub(super) fn call_violation(
    view: &View,
    function: &Definition,
    own: Option<&HandlerDefinition>,
    call: &StepPlan,
) -> Result<Option<String>, DecideError> {
    match own.and_then(|own| own.lease().violation(call)) {
        Some(what) if !function.finally && !runs_alone(view, function)? => {
            Ok(Some(format!("function `{}` needs {what}", function.plan.uses.as_str())))
        }
        _ => Ok(None),
    }
}
