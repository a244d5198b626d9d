//! Creates requests for approval, input and signals.

use serde_json::{Map, Value, json};

use crate::canonical::approval_digest;
use crate::error::{CommandRejection, DecideError};
use crate::ids::Principal;
use crate::plan::{ApprovalRequestPlan, EFFECT_LABELS_FIELD, EffectClass, Uses};
use crate::rules::approvals::audience::{hold, step_approvers};
use crate::rules::approvals::coverage::all_guards;
use crate::rules::approvals::standing;
use crate::rules::decision::{Decision, DecisionContext, digest};
use crate::rules::effects::repeats;
use crate::rules::steps::signal;
use crate::rules::steps::transitions;
use crate::rules::steps::transitions::{ReadyReason, current_input, is_unapproved};
use crate::rules::{approvals, workspace};
use crate::state::event::{Change, StandingChange};
use crate::state::hold::{Hold, HoldReason};
use crate::state::record::{
    ApprovalGuard, ApprovalRequestState, ApprovalRequestedAt, Definition, Key, Record, Renewal,
    StepState,
};
use crate::state::view::View;

/// The evaluated templates of an approval request.
pub(crate) struct ResolvedApprovalRequest<'a> {
    pub with: Option<&'a Value>,
    pub check: Option<&'a Value>,
    pub description: Option<&'a Value>,
}

/// Builds the JSON that an approval request's digest covers. Clients can recompute the digest as
/// the SHA-256 of its canonical form (RFC 8785).
pub fn approval_request_content(
    definition: &Definition,
    request: &ApprovalRequestState,
    input: &Value,
    description: &Value,
    modified_by: Option<&Principal>,
) -> Value {
    let plan = &definition.plan;
    let mut shown = description.as_object().cloned().unwrap_or_default();
    shown.remove(EFFECT_LABELS_FIELD);
    let input = match plan.uses {
        Uses::Approval(_) => input.get("input").cloned().unwrap_or_else(|| json!({})),
        _ => input.clone(),
    };
    let bound = definition.bound_values(&input);
    let mut content = json!({ "handler": plan.uses.as_str(), "input": input });
    if let Some(effect) = plan.effect.as_ref().filter(|it| it.class != EffectClass::None) {
        let labels = effect.labels(description);
        let mut outside = Map::from_iter([("class".to_owned(), json!(effect.class))]);
        outside.extend(labels.target.iter().map(|target| ("target".to_owned(), json!(target))));
        content["effect"] = Value::Object(outside);
        if let Some(says) = labels.says.as_ref().filter(|_| !shown.contains_key("says")) {
            shown.insert("says".to_owned(), json!(says));
        }
    }
    if !bound.is_empty()
        && let Value::Array(evidence) = shown.entry("evidence").or_insert_with(|| json!([]))
    {
        evidence.extend(bound.into_iter().map(Value::from));
    }
    if let Some(who) = modified_by {
        shown.insert("modified_by".to_owned(), json!(who));
    }
    if !request.artifacts.is_empty() {
        shown.insert("artifacts".to_owned(), json!(request.artifacts));
    }
    if let Some(renewal) = &request.renewal {
        shown.insert("reason".to_owned(), json!(renewal.reason));
    }
    if let Some(id) = &request.id {
        shown.insert("request".to_owned(), json!(id));
    }
    content["card"] = Value::Object(shown);
    content
}

/// Holds a step that is about to run until it is approved, or its output is supplied.
pub(crate) fn request(
    view: &View,
    definition: &Definition,
    state: &StepState,
    mut renewal: Option<Renewal>,
    resolved: &ResolvedApprovalRequest<'_>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let (step, round, header) = (&definition.plan.id, state.round, view.header()?);
    if let (Some(renewal), Some(own)) = (&mut renewal, definition.plan.approval_request()) {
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
    let description = store(Key::Description(step.clone(), round), resolved.description)?;
    let description = description
        .or_else(|| definition.plan.approval_request().map(|request| request.card.clone()));
    let is_guard = renewal.is_some() || matches!(definition.plan.uses, Uses::Approval(_));
    let asked_at = ApprovalRequestedAt {
        time: given.now,
        round: header.round,
        input_round: header.input_round,
    };
    let mut request = ApprovalRequestState {
        id: request_id(view, definition, state)?,
        modified_inputs: state.last_modified_input(),
        asked_at: is_guard.then_some(asked_at),
        renewal,
        ..ApprovalRequestState::default()
    };
    if hold_reason(definition) == HoldReason::Approval {
        request.artifacts = approvals::artifacts(view, definition)?;
    }
    let input = with.as_ref().unwrap_or(&definition.plan.with);
    let given_by = state.amended.as_ref().map(|given| &given.by);
    request.digest = approval_digest(&approval_request_content(
        definition,
        &request,
        input,
        &description.unwrap_or_default(),
        given_by,
    ));
    if let Some(approved) = standing::approve(view, definition, state, &request)? {
        let used = StandingChange::Used { step: step.clone(), ask: Box::new(approved) };
        let reason = ReadyReason::Resolved(with.as_ref().map(digest));
        let ready = transitions::ready(view, definition, state, given.now, reason)?;
        let hold = repeats::hold_before_run(view, definition, state, input, given.now)?;
        let mut changes = vec![Change::StandingApproval(used), ready];
        changes.extend(hold.map(|hold| Change::StepHeld { step: step.clone(), hold }));
        return Ok(Decision { changes, payloads });
    }
    let (request, mut hold) = address(view, definition, request, 0, given)?;
    if hold.reason == HoldReason::Signal {
        let awaited = signal::awaited(input);
        let about =
            awaited.key.as_ref().map_or_else(String::new, |key| format!(" with key `{key}`"));
        hold.message = format!("waits for the signal `{}`{about}", awaited.name);
        hold.task_key = view.meta()?.flow.task_key().filter(|_| awaited.key.is_none()).cloned();
        hold.signal = Some(awaited);
    }
    let changes = request_changes(definition, state, request, hold, with.as_ref().map(digest));
    Ok(Decision { changes, payloads })
}

/// Identifies a new request, so that an answer to an earlier one with the same content does not
/// match its digest. The first request of a task needs no ID, unless the task is a child, whose
/// requests are also answered at its parent.
fn request_id(
    view: &View,
    definition: &Definition,
    state: &StepState,
) -> Result<Option<String>, DecideError> {
    const CHARS: usize = 12;
    let (header, previous) = (view.header()?, state.ask.as_ref().map(|it| &it.digest));
    if previous.is_none() && header.round == 1 && header.people_ms == 0 && !header.is_child {
        return Ok(None);
    }
    let id = digest(&(view.task(), &definition.plan.id, header.round, previous));
    Ok(Some(id[..CHARS].to_owned()))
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
    let described = description(view, definition, state)?;
    let stored = ResolvedApprovalRequest {
        with: state.resolved.then_some(&input),
        check: None,
        description: Some(&described),
    };
    Ok(request(view, definition, state, Some(renewal), &stored, given)?.changes)
}

/// Returns the request to the next approvers, if an approved request has not passed all its guards.
/// It has a digest of its own, so that a resent answer cannot decide for a second guard.
pub(super) fn next_request(
    view: &View,
    definition: &Definition,
    state: &StepState,
    request: &ApprovalRequestState,
    input: &Value,
    given: &DecisionContext,
) -> Result<Option<(ApprovalRequestState, Hold)>, DecideError> {
    let renewal = with_all_guards(view, definition, state, request)?;
    let Some(renewal) = renewal.filter(|it| it.current as usize + 1 < it.guards.len()) else {
        return Ok(None);
    };
    let (guard, id) = (renewal.current + 1, request_id(view, definition, state)?);
    let mut next = ApprovalRequestState { id, renewal: Some(renewal), ..request.clone() };
    let described = description(view, definition, state)?;
    let by = request.modified_by.as_ref().or(state.input_modified_by());
    next.digest =
        approval_digest(&approval_request_content(definition, &next, input, &described, by));
    address(view, definition, next, guard, given).map(Some)
}

/// Returns a request's renewal, extended to all guards if an approver has modified the input.
fn with_all_guards(
    view: &View,
    definition: &Definition,
    state: &StepState,
    request: &ApprovalRequestState,
) -> Result<Option<Renewal>, DecideError> {
    if request.modified_by.is_none() || !matches!(definition.plan.uses, Uses::Handler(_)) {
        return Ok(request.renewal.clone());
    }
    let mut renewal = request.renewal.clone().unwrap_or_else(|| Renewal {
        reason: "another approver modified the input".to_owned(),
        guards: definition
            .plan
            .approval_request()
            .map(|own| approvals::approvers(own, &[]))
            .into_iter()
            .collect(),
        current: 0,
    });
    let mut missing = all_guards(view, definition, state)?;
    missing.retain(|guard| !renewal.guards.iter().any(|it| it.has_same_approvers(guard)));
    renewal.guards.extend(missing);
    Ok(Some(renewal))
}

fn hold_reason(definition: &Definition) -> HoldReason {
    match definition.plan.uses {
        Uses::Input(_) => HoldReason::Input,
        Uses::Signal(_) => HoldReason::Signal,
        Uses::Handler(_) | Uses::Timer | Uses::Task(_) | Uses::Approval(_) => HoldReason::Approval,
    }
}

/// Addresses a request to the step's approvers, or to those of one guard of its renewal.
fn address(
    view: &View,
    definition: &Definition,
    mut request: ApprovalRequestState,
    guard: u32,
    given: &DecisionContext,
) -> Result<(ApprovalRequestState, Hold), DecideError> {
    let mut plan =
        definition.plan.approval_request().filter(|_| guard == 0).cloned().unwrap_or_default();
    if let Some(renewal) = &mut request.renewal {
        renewal.current = guard;
        let ApprovalGuard { by, quorum, without_owner, .. } =
            renewal.guards[guard as usize].clone();
        plan = ApprovalRequestPlan { by, quorum, without_owner, ..plan };
    }
    let mut hold = hold(view, &plan, hold_reason(definition), step_approvers(view, &plan)?, given)?;
    if let Some(renewal) = &request.renewal {
        hold.message = format!("{}: {}", hold.message, renewal.reason);
    }
    let ApprovalRequestPlan { quorum, without_owner, .. } = plan;
    Ok((
        ApprovalRequestState {
            quorum,
            without_owner,
            votes: Vec::new(),
            is_standing: false,
            ..request
        },
        hold,
    ))
}

pub(super) fn request_changes(
    definition: &Definition,
    state: &StepState,
    request: ApprovalRequestState,
    hold: Hold,
    with_sha256: Option<String>,
) -> Vec<Change> {
    let (step, round, request) = (definition.plan.id.clone(), state.round, Box::new(request));
    let requested = Change::PeopleAsked { step: step.clone(), round, with_sha256, ask: request };
    vec![requested, Change::StepHeld { step, hold }]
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
    let Some(request) = state.ask.as_deref() else { return Ok(None) };
    let is_valid = match request.is_standing {
        true => standing::approve(view, definition, state, request)?.is_some(),
        false if view.header()?.round == 1 && !workspace::is_evidence(definition) => true,
        false => approvals::artifacts(view, definition)? == request.artifacts,
    };
    if is_valid {
        return Ok(None);
    }
    let mut request = ApprovalRequestState {
        id: request_id(view, definition, state)?,
        artifacts: approvals::artifacts(view, definition)?,
        ..request.clone()
    };
    let (input, described) =
        (current_input(view, definition, state)?, description(view, definition, state)?);
    request.digest = approval_digest(&approval_request_content(
        definition,
        &request,
        &input,
        &described,
        state.input_modified_by(),
    ));
    let (request, hold) = address(view, definition, request, 0, given)?;
    Ok(Some(request_changes(definition, state, request, hold, None).into()))
}

pub(super) fn description(
    view: &View,
    definition: &Definition,
    state: &StepState,
) -> Result<Value, DecideError> {
    let own =
        definition.plan.approval_request().map(|request| request.card.clone()).unwrap_or_default();
    Ok(match view.get(&Key::Description(definition.plan.id.clone(), state.round))? {
        Some(Record::Value(description)) => description.clone(),
        _ => own,
    })
}
