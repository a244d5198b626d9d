//! Creates requests for approval, input and signals.

use serde_json::{Map, Value, json};

use super::{card, current_input, hold, is_unapproved, people};
use crate::canonical::approval_digest;
use crate::error::{CommandRejection, DecideError};
use crate::ids::Principal;
use crate::plan::{AskPlan, CARD_EFFECT, EffectClass, Uses};
use crate::rules::approvals::standing;
use crate::rules::steps::release::{self, ReadyReason};
use crate::rules::steps::signal;
use crate::rules::{Decision, DecisionContext, approvals, digest, effects, workspace};
use crate::state::event::{Change, StandingChange};
use crate::state::hold::{Hold, HoldReason};
use crate::state::record::{
    ApprovalGuard, AskState, AskedAt, Definition, Key, Record, Renewal, StepState,
};
use crate::state::view::View;

/// The evaluated templates of an approval request.
pub(crate) struct ResolvedAsk<'a> {
    pub with: Option<&'a Value>,
    pub check: Option<&'a Value>,
    pub card: Option<&'a Value>,
}

/// Builds the JSON that an approval request's digest covers. Clients can recompute the digest as
/// the SHA-256 of its canonical form (RFC 8785).
pub fn question(
    definition: &Definition,
    ask: &AskState,
    input: &Value,
    card: &Value,
    modified_by: Option<&Principal>,
) -> Value {
    let plan = &definition.plan;
    let mut shown = card.as_object().cloned().unwrap_or_default();
    shown.remove(CARD_EFFECT);
    let input = match plan.uses {
        Uses::Approval(_) => input.get("input").cloned().unwrap_or_else(|| json!({})),
        _ => input.clone(),
    };
    let mut asked = json!({ "handler": plan.uses.as_str(), "input": input });
    if let Some(effect) = plan.effect.as_ref().filter(|it| it.class != EffectClass::None) {
        let labels = effect.labels(card);
        let mut outside = Map::from_iter([("class".to_owned(), json!(effect.class))]);
        outside.extend(labels.target.iter().map(|target| ("target".to_owned(), json!(target))));
        asked["effect"] = Value::Object(outside);
        if let Some(says) = labels.says.as_ref().filter(|_| !shown.contains_key("says")) {
            shown.insert("says".to_owned(), json!(says));
        }
    }
    if let Some(who) = modified_by {
        shown.insert("modified_by".to_owned(), json!(who));
    }
    if !ask.artifacts.is_empty() {
        shown.insert("artifacts".to_owned(), json!(ask.artifacts));
    }
    if let Some(renewal) = &ask.renewal {
        shown.insert("reason".to_owned(), json!(renewal.reason));
    }
    asked["card"] = Value::Object(shown);
    asked
}

/// Holds a step that is about to run until it is approved, or its output is supplied.
pub(crate) fn request(
    view: &View,
    definition: &Definition,
    state: &StepState,
    mut renewal: Option<Renewal>,
    resolved: &ResolvedAsk<'_>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let (step, round, header) = (&definition.plan.id, state.round, view.header()?);
    if let (Some(renewal), Some(own)) = (&mut renewal, definition.plan.ask()) {
        let own = approvals::approvers(own, &[]);
        renewal.guards.retain(|guard| !guard.has_same_approvers(&own));
        renewal.guards.insert(0, own);
    }
    let mut payloads = Vec::new();
    let mut store = |key: Key, value: Option<&Value>| -> Result<Option<Value>, DecideError> {
        let Some(value) = value else { return Ok(None) };
        // Templates are evaluated once in a round, however often approval is requested.
        if state.ask.is_some()
            && let Some(Record::Value(stored)) = view.get(&key)?
        {
            return Ok(Some(stored.clone()));
        }
        payloads.push((key, Record::Value(value.clone())));
        Ok(Some(value.clone()))
    };
    let with = store(Key::Resolution(step.clone(), round), resolved.with)?;
    store(Key::Check(step.clone(), round), resolved.check)?;
    let card = store(Key::Card(step.clone(), round), resolved.card)?;
    let card = card.or_else(|| definition.plan.ask().map(|ask| ask.card.clone()));
    let is_guard = renewal.is_some() || matches!(definition.plan.uses, Uses::Approval(_));
    let asked_at =
        AskedAt { time: given.now, round: header.round, input_round: header.input_round };
    let mut ask = AskState {
        modified_inputs: state.last_modified_input(),
        asked_at: is_guard.then_some(asked_at),
        renewal,
        ..AskState::default()
    };
    if hold_reason(definition) == HoldReason::Approval {
        ask.artifacts = approvals::artifacts(view, definition)?;
    }
    let input = with.as_ref().unwrap_or(&definition.plan.with);
    let given_by = state.amended.as_ref().map(|given| &given.by);
    ask.digest =
        approval_digest(&question(definition, &ask, input, &card.unwrap_or_default(), given_by));
    if let Some(approved) = standing::approve(view, definition, state, &ask)? {
        let used = StandingChange::Used { step: step.clone(), ask: Box::new(approved) };
        let reason = ReadyReason::Resolved(with.as_ref().map(digest));
        let ready = release::ready(view, definition, state, given.now, reason)?;
        let hold = effects::changed_at_release(view, definition, state, input, given.now)?;
        let mut changes = vec![Change::StandingApproval(used), ready];
        changes.extend(hold.map(|hold| Change::StepHeld { step: step.clone(), hold }));
        return Ok(Decision { changes, payloads });
    }
    let (ask, mut hold) = address(view, definition, ask, 0, given)?;
    if hold.reason == HoldReason::Signal {
        let awaited = signal::awaited(input);
        let about =
            awaited.key.as_ref().map_or_else(String::new, |key| format!(" with key `{key}`"));
        hold.message = format!("waits for the signal `{}`{about}", awaited.name);
        hold.signal = Some(awaited);
    }
    let changes = asked(definition, state, ask, hold, with.as_ref().map(digest));
    Ok(Decision { changes, payloads })
}

/// Requests approval for a step that was already released.
pub(crate) fn renew(
    view: &View,
    definition: &Definition,
    state: &StepState,
    renewal: Renewal,
    given: &DecisionContext,
) -> Result<Vec<Change>, DecideError> {
    let input = current_input(view, definition, state)?;
    let card = card(view, definition, state)?;
    let stored =
        ResolvedAsk { with: state.resolved.then_some(&input), check: None, card: Some(&card) };
    Ok(request(view, definition, state, Some(renewal), &stored, given)?.changes)
}

/// Extends a request to all guards of a step whose input an approver has modified.
pub(super) fn with_all_guards(
    view: &View,
    definition: &Definition,
    state: &StepState,
    ask: &AskState,
    input: &Value,
) -> Result<AskState, DecideError> {
    let mut ask = ask.clone();
    if ask.modified_by.is_none() || !matches!(definition.plan.uses, Uses::Handler(_)) {
        return Ok(ask);
    }
    let mut renewal = ask.renewal.clone().unwrap_or_else(|| Renewal {
        reason: "another approver modified the input".to_owned(),
        guards: definition
            .plan
            .ask()
            .map(|own| approvals::approvers(own, &[]))
            .into_iter()
            .collect(),
        current: 0,
    });
    let mut missing = definition.guards.clone();
    missing.retain(|guard| !renewal.guards.iter().any(|it| it.has_same_approvers(guard)));
    if !missing.is_empty() {
        renewal.guards.extend(missing);
        ask.renewal = Some(renewal);
        let card = card(view, definition, state)?;
        ask.digest =
            approval_digest(&question(definition, &ask, input, &card, ask.modified_by.as_ref()));
    }
    Ok(ask)
}

fn hold_reason(definition: &Definition) -> HoldReason {
    match definition.plan.uses {
        Uses::Input(_) => HoldReason::Input,
        Uses::Signal(_) => HoldReason::Signal,
        Uses::Handler(_) | Uses::Timer | Uses::Task(_) | Uses::Approval(_) => HoldReason::Approval,
    }
}

/// Addresses a request to the step's approvers, or to those of one guard of its renewal.
pub(super) fn address(
    view: &View,
    definition: &Definition,
    mut ask: AskState,
    guard: u32,
    given: &DecisionContext,
) -> Result<(AskState, Hold), DecideError> {
    let mut plan = definition.plan.ask().filter(|_| guard == 0).cloned().unwrap_or_default();
    if let Some(renewal) = &mut ask.renewal {
        renewal.current = guard;
        let ApprovalGuard { by, quorum, without_owner, .. } =
            renewal.guards[guard as usize].clone();
        plan = AskPlan { by, quorum, without_owner, ..plan };
    }
    let mut hold = hold(view, &plan, hold_reason(definition), people(view, &plan)?, given)?;
    if let Some(renewal) = &ask.renewal {
        hold.message = format!("{}: {}", hold.message, renewal.reason);
    }
    let AskPlan { quorum, without_owner, .. } = plan;
    Ok((AskState { quorum, without_owner, votes: Vec::new(), is_standing: false, ..ask }, hold))
}

pub(super) fn asked(
    definition: &Definition,
    state: &StepState,
    ask: AskState,
    hold: Hold,
    with_sha256: Option<String>,
) -> Vec<Change> {
    let (step, round, ask) = (definition.plan.id.clone(), state.round, Box::new(ask));
    let asked = Change::PeopleAsked { step: step.clone(), round, with_sha256, ask };
    vec![asked, Change::StepHeld { step, hold }]
}

/// Requests approval again instead of starting an attempt, if the step's artifacts were replaced or
/// its standing approval was revoked.
pub(crate) fn check_at_claim(
    view: &View,
    definition: &Definition,
    state: &StepState,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    if is_unapproved(definition, state) {
        let step = definition.plan.id.clone();
        return Err(CommandRejection::NotClaimable { step, why: "is not approved" }.into());
    }
    let Some(ask) = state.ask.as_deref() else { return Ok(None) };
    let is_valid = match ask.is_standing {
        true => standing::approve(view, definition, state, ask)?.is_some(),
        false if view.header()?.round == 1 && !workspace::is_evidence(definition) => true,
        false => approvals::artifacts(view, definition)? == ask.artifacts,
    };
    if is_valid {
        return Ok(None);
    }
    let mut ask = AskState { artifacts: approvals::artifacts(view, definition)?, ..ask.clone() };
    let (input, card) = (current_input(view, definition, state)?, card(view, definition, state)?);
    ask.digest =
        approval_digest(&question(definition, &ask, &input, &card, state.input_modified_by()));
    let (ask, hold) = address(view, definition, ask, 0, given)?;
    Ok(Some(asked(definition, state, ask, hold, None).into()))
}
