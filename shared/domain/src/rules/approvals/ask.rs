//! Handles decisions on approval requests, and responses to input requests.
//!
//! ```text
//! released ──▶ held ──(quorum)────▶ ready, or succeeded for an approval step
//!               │ └───(rejection)─▶ failed, without automatic retries
//!               └─────(expiry)────▶ failed, skipped or escalated
//! ```
//!
//! A vote applies to a digest of the handler, input, effect and description. Changing any of them
//! creates a new request that needs new votes.

mod request;

use serde_json::{Value, json};

pub use self::request::approval_request_content;
use self::request::description;
pub(crate) use self::request::{ResolvedApprovalRequest, check_at_claim, renew, request};
use self::request::{next_request, request_changes};
use super::audience::{is_approver, matches_actor};
use super::standing;
use crate::canonical::approval_digest;
use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::plan::{ApprovalRequestPlan, OnExpiry, Uses};
use crate::rules::approvals::audience;
use crate::rules::attempts::{end_attempt, take};
use crate::rules::decision::{Decision, DecisionContext, digest};
use crate::rules::effects::repeats;
use crate::rules::permissions::Groups;
use crate::rules::steps::binding::{self, DIGEST_CHARS_MIN};
use crate::rules::steps::transitions;
use crate::rules::steps::transitions::ReadyReason;
use crate::rules::steps::transitions::{current_input, require_open, succeeded};
use crate::rules::stop;
use crate::state::event::{AddedApprover, Change, InputChange};
use crate::state::hold::{Answer, Hold, HoldReason};
use crate::state::outcome::{FailureClass, Payload, truncate};
use crate::state::record::{
    ApprovalRequestState, Definition, Key, Record, SkipReason, StepState, StepStatus,
};
use crate::state::view::View;

/// An approver's decision, or the response to an input request.
#[derive(Clone, Debug, PartialEq)]
pub struct ApprovalDecision {
    pub step: StepId,
    pub verdict: Verdict,
    /// A prefix of the digest of the request that the approver reviewed.
    pub digest: Option<String>,
    pub note: Option<String>,
    /// The approver's groups.
    pub groups: Groups,
    /// True if the caller is the task's owner, an operator or an admin.
    pub may_answer: bool,
    /// True if the caller holds an approval link for this request.
    pub has_link: bool,
}

/// The possible responses to an approval or input request.
#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    /// Run the step as shown.
    Approve,
    /// Run the step, and all later calls of its tool in the task.
    ApproveAlways,
    /// Run the step with this input.
    Modify(Value),
    /// Do not run the step.
    Reject,
    /// Use this value as the step's output.
    Respond(Value),
}

impl Verdict {
    /// Returns the corresponding hold answer.
    pub fn answer(&self) -> Answer {
        match self {
            Self::Approve | Self::ApproveAlways => Answer::Approve,
            Self::Modify(_) => Answer::Modify,
            Self::Reject => Answer::Reject,
            Self::Respond(_) => Answer::Respond,
        }
    }
}

/// Validates and applies an approver's decision.
pub(crate) fn decide(
    view: &View,
    decision: &ApprovalDecision,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let (step, answer) = (&decision.step, decision.verdict.answer());
    view.require([Key::Header, Key::Gate, Key::Definition(step.clone()), Key::Step(step.clone())])?;
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    let refuse = |why: String| Err(CommandRejection::AnswerNotApplicable { answer, why }.into());
    require_open(view, definition)?;
    let hold = match &state.status {
        StepStatus::Held { hold } if hold.reason.answers().contains(&answer) => hold,
        StepStatus::Held { hold } => {
            return Err(CommandRejection::answer_not_applicable(answer, hold.reason).into());
        }
        _ => return refuse(format!("step `{step}` is not held")),
    };
    if matches!(answer, Answer::Reject | Answer::Respond) {
        binding::require_named(view, Some(step), Some(hold), answer, decision.digest.as_deref())?;
    }
    if let (Verdict::Respond(output), true) =
        (&decision.verdict, hold.reason.accepts_manual_output())
    {
        require_approver(hold, &decision.groups, decision.may_answer, given)?;
        return take::settle(view, definition, &state, hold, output, &decision.note);
    }
    let Some(request) = &state.ask else {
        return Err(CommandRejection::answer_not_applicable(answer, hold.reason).into());
    };
    require_approver(hold, &decision.groups, decision.may_answer, given)?;
    if !decision.has_link {
        audience::require_named_user(view, definition, request, hold, given)?;
    }
    require_other_than_owner(view, request, &decision.groups, given)?;
    // The timer may not have fired yet, for example because no scheduler is running.
    if let Some(due) = view.gate()?.hold_ends_at(hold, given.now).filter(|due| *due <= given.now) {
        return refuse(format!("the request expired at {}", due.rfc3339()));
    }
    if matches!(answer, Answer::Approve | Answer::Modify) {
        require_digest(request, decision, answer)?;
    }
    vote(view, definition, &state, request, hold.reason, decision, given)
}

/// Applies a validated decision to a request.
fn vote(
    view: &View,
    definition: &Definition,
    state: &StepState,
    request: &ApprovalRequestState,
    reason: HoldReason,
    decision: &ApprovalDecision,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let (mut result, answer) = (Decision::default(), decision.verdict.answer());
    if decision.verdict == Verdict::ApproveAlways {
        let (groups, may_answer) = (&decision.groups, decision.may_answer);
        let granted = standing::grant(view, definition, state, request, groups, may_answer, given)?;
        result.changes.extend(granted);
    }
    if answer == Answer::Approve && request.has_vote_of(&given.actor) {
        return Ok(result);
    }
    let note = decision.note.as_deref().map(|note| truncate(note, stop::NOTE_BYTES_MAX));
    let step = Some(decision.step.clone());
    result.changes.insert(0, Change::HoldAnswered { step, reason, answer, note });
    let then = match &decision.verdict {
        Verdict::Approve | Verdict::ApproveAlways => {
            if request.votes.len() + 1 < request.quorum as usize {
                return Ok(result);
            }
            let input = current_input(view, definition, state)?;
            approved(view, definition, state, request, &input, given)?
        }
        Verdict::Modify(input) => modify(view, definition, state, request, input, given)?,
        Verdict::Reject => {
            let why = decision.note.as_ref().map_or_else(String::new, |note| format!(": {note}"));
            let message = format!("rejected by {}{why}", given.actor);
            let class = FailureClass::Rejected;
            end_attempt::fail_permanently(view, definition, state, class, &message, given)?
        }
        Verdict::Respond(output) => succeeded(definition, state, Payload::Inline(output.clone())),
    };
    result.changes.extend(then.changes);
    result.payloads.extend(then.payloads);
    Ok(result)
}

/// Replaces the input. This counts as the approver's vote, and discards earlier votes.
fn modify(
    view: &View,
    definition: &Definition,
    state: &StepState,
    request: &ApprovalRequestState,
    input: &Value,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let refuse = |why: &str| {
        let (answer, why) = (Answer::Modify, format!("{why}; approve or reject it"));
        Err(CommandRejection::AnswerNotApplicable { answer, why }.into())
    };
    if request.renewal.as_ref().is_some_and(|renewal| renewal.current > 0) {
        return refuse("other approvers have already approved this input");
    }
    let input = match definition.plan.uses {
        Uses::Task(_) => return refuse("the input of child tasks cannot be modified"),
        Uses::Approval(_) => &json!({ "input": input }),
        _ => input,
    };
    let described = description(view, definition, state)?;
    let (step, number) = (definition.plan.id.clone(), request.modified_inputs + 1);
    let request = ApprovalRequestState {
        digest: approval_digest(&approval_request_content(
            definition,
            request,
            input,
            &described,
            Some(&given.actor),
        )),
        modified_inputs: number,
        modified_by: Some(given.actor.clone()),
        ..request.clone()
    };
    let mut decision = match request.quorum {
        1 => approved(view, definition, state, &request, input, given)?,
        _ => Decision::default(),
    };
    decision
        .payloads
        .push((Key::ModifiedInput(step.clone(), number), Record::Value(input.clone())));
    let (input_sha256, digest) = (digest(input), request.digest);
    decision
        .changes
        .insert(0, Change::InputModified(InputChange { step, number, input_sha256, digest }));
    Ok(decision)
}

/// Rejects an actor who is not an approver.
fn require_approver(
    hold: &Hold,
    groups: &Groups,
    may_answer: bool,
    given: &DecisionContext,
) -> Result<(), DecideError> {
    if is_approver(hold, groups, may_answer, given) {
        return Ok(());
    }
    let names: Vec<String> = hold.asked.iter().map(ToString::to_string).collect();
    let why = match &hold.asked[..] {
        [] => "only the task's owner and operators can answer".to_owned(),
        [only] if only.is_end_user() => format!("the step {}", hold.message),
        _ => format!("only {} can answer", names.join(" or ")),
    };
    Err(CommandRejection::NotApprover(why).into())
}

/// Rejects the task's current and former owners if the request excludes them.
pub(super) fn require_other_than_owner(
    view: &View,
    request: &ApprovalRequestState,
    groups: &Groups,
    given: &DecisionContext,
) -> Result<(), DecideError> {
    if !request.without_owner {
        return Ok(());
    }
    view.require([Key::Owner, Key::Meta])?;
    match view.owner()?.all_owners(view.meta()?).any(|owner| matches_actor(owner, groups, given)) {
        true => {
            let why = "current and former owners of the task cannot answer".to_owned();
            Err(CommandRejection::NotApprover(why).into())
        }
        false => Ok(()),
    }
}

/// Rejects an approval whose digest is missing or does not match the current request.
fn require_digest(
    request: &ApprovalRequestState,
    decision: &ApprovalDecision,
    answer: Answer,
) -> Result<(), DecideError> {
    let why = match &decision.digest {
        Some(seen)
            if seen.len() >= DIGEST_CHARS_MIN && request.digest.starts_with(seen.as_str()) =>
        {
            return Ok(());
        }
        Some(seen) => format!(
            "the request differs from the one you reviewed: its digest is {}, not {seen}",
            request.digest
        ),
        None => format!("review the request and pass its digest, {}", request.digest),
    };
    Err(CommandRejection::AnswerNotApplicable { answer, why }.into())
}

/// Continues a request that has reached its quorum. The step runs, or succeeds if it is an approval
/// step.
fn approved(
    view: &View,
    definition: &Definition,
    state: &StepState,
    request: &ApprovalRequestState,
    input: &Value,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    if let Some((next, hold)) = next_request(view, definition, state, request, input, given)? {
        return Ok(request_changes(definition, state, next, hold, None).into());
    }
    if let Uses::Task(_) = definition.plan.uses {
        return Ok(Change::StepReopened { step: definition.plan.id.clone() }.into());
    }
    if let Uses::Approval(_) = definition.plan.uses {
        let output = input.get("input").cloned().unwrap_or_else(|| json!({}));
        return Ok(succeeded(definition, state, Payload::Inline(output)));
    }
    let mut changes =
        vec![transitions::ready(view, definition, state, given.now, ReadyReason::Restarted)?];
    if let Some(hold) = repeats::hold_before_run(view, definition, state, input, given.now)? {
        changes.push(Change::StepHeld { step: definition.plan.id.clone(), hold });
    }
    Ok(changes.into())
}

/// Applies `on_expiry` to a request that has expired.
pub(crate) fn expired(
    view: &View,
    definition: &Definition,
    state: &StepState,
    hold: &Hold,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let step = definition.plan.id.clone();
    let plan = definition.plan.approval_request().cloned().unwrap_or_default();
    match &hold.then {
        Some(OnExpiry::Skip) => {
            Ok(Change::StepSkipped { step, reason: SkipReason::Expired }.into())
        }
        Some(OnExpiry::Escalate(to)) => {
            let next = ApprovalRequestPlan { on_expiry: OnExpiry::Fail, ..plan };
            view.require([Key::Owner, Key::Meta])?;
            let to = audience::resolve(to, view.meta()?);
            let hold = audience::hold(view, &next, hold.reason, vec![to.clone()], given)?;
            let added = AddedApprover { step: step.clone(), to, quorum: 1, reason: None };
            Ok(vec![Change::Escalated(added), Change::StepHeld { step, hold }].into())
        }
        Some(OnExpiry::Fail) | None => {
            let span = plan.expires.map_or_else(String::new, |span| format!(" within {span}"));
            let message = format!("no answer was received{span}");
            let class = FailureClass::Rejected;
            end_attempt::fail_permanently(view, definition, state, class, &message, given)
        }
    }
}

/// Reminds the approvers by recording the hold again. Reminders continue while the task is paused,
/// because approvers can still decide then.
pub(crate) fn reminded(definition: &Definition, hold: &Hold, given: &DecisionContext) -> Change {
    let every = definition.plan.approval_request().and_then(|request| request.remind);
    let remind_at = every.map(|span| given.now.after(span));
    let hold = Hold { remind_at, reminders: hold.reminders + 1, ..hold.clone() };
    Change::StepHeld { step: definition.plan.id.clone(), hold }
}
