//! Finds the hold that an answer refers to, validates the answer and applies it.

use async_recursion::async_recursion as boxed;
use serde_json::Value;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{HandlerName, StepId, TaskId};
use standfast_domain::json::{DEPTH_MAX, check_value};
use standfast_domain::plan::Uses;
use standfast_domain::rules::permissions::{Identity, Permission, TaskPrincipals};
use standfast_domain::rules::{ApprovalDecision, Command, Verdict};
use standfast_domain::state::hold::{Answer, Hold};
use standfast_domain::state::record::{
    Key, Payload, Record, StandingApproval, StepStatus, TaskState,
};
use standfast_expressions::json_schema::answer_faults;

use crate::commands::overrides::{current_input, output_size_fault, reject_faults};
use crate::commands::step_control::change_step;
use crate::commands::submitter::Submitter;
use crate::commands::task_control::change_task;
use crate::dispatch::claims::view_error;
use crate::dispatch::registry::{WorkerInfo, WorkerRegistry};
use crate::queries::access::may_see;
use crate::queries::children::find_blocked_children;
use crate::queries::records::{TaskRecords, read_definition, read_task_records};
use crate::queries::step_status::{StepSnapshot, online_workers, open_hold};
use crate::queries::summary::{ChildApprovalRequest, summarize_task};
use crate::{Engine, RequestError};

/// The maximum number of candidates listed in the error for an ambiguous answer.
const CANDIDATES_LISTED_MAX: usize = 8;

/// An answer to a hold.
pub struct HoldAnswer {
    pub answer: Answer,
    /// A note for the task's history.
    pub note: Option<String>,
    /// The side effect that `happened` or `not_happened` refers to.
    pub effect: Option<String>,
    /// The receipt for `happened`.
    pub receipt: Option<Value>,
    /// The new input for `modify`, or the output for `respond`.
    pub input: Option<Value>,
    /// The digest of the request that the approver saw, or a prefix of it.
    pub digest: Option<String>,
    /// For `approve`: also approves later calls of the step's tool.
    pub always: bool,
}

/// The result of an answer.
pub struct AnsweredHold {
    /// The task that had the hold, which may be a descendant.
    pub task: TaskId,
    /// That task's state afterwards.
    pub state: TaskState,
    /// The step that had the hold, if any.
    pub step: Option<(StepId, StepSnapshot)>,
}

/// Answers a step's hold or, without a step, the task's own or only hold. `registry` is `None` if
/// no workers can be online.
#[boxed]
pub async fn answer_hold(
    with: &Submitter<'_>,
    registry: Option<&WorkerRegistry>,
    base: TaskRecords,
    step: Option<StepId>,
    request: HoldAnswer,
) -> Result<AnsweredHold, RequestError> {
    let Submitter { engine, handlers, caller, .. } = *with;
    check_fields(&request)?;
    let (step, base) =
        match find_descendant_request(engine, caller, &base, step.as_ref(), &request).await? {
            Some(child) => (Some(child.step), child.records),
            None if step.is_none() && base.gate.holds.is_empty() => {
                (find_only_hold(engine, &base).await?, base)
            }
            None => (step, base),
        };
    if let (Some(receipt), Some(step)) = (&request.receipt, &step)
        && let Uses::Handler(handler) = read_definition(engine, &base.task, step).await?.plan.uses
    {
        let checked = handlers.check_receipt(handler.as_str(), receipt);
        checked.map_err(|expected| RequestError::invalid("/receipt", expected))?;
    }
    if let (Answer::NotHappened, Some(step)) = (request.answer, &step) {
        require_stopped_sender(engine, registry, &base.task, step, request.effect.as_deref())
            .await?;
    }
    let answer = request.answer;
    let command = match &step {
        Some(step) if is_approver_answer(request.answer) => {
            let answer = approval_decision(with, &base, step, request).await?;
            Command::DecideApproval(Box::new(answer))
        }
        _ => Command::Answer {
            step: step.clone(),
            answer: request.answer,
            note: request.note,
            effect: request.effect,
            receipt: request.receipt.map(Payload::Inline),
            digest: request.digest,
        },
    };
    let Some(step) = step else {
        let done = change_task(engine, caller, &base.task, command).await?;
        return Ok(AnsweredHold { task: base.task, state: done.header.state, step: None });
    };
    let command = command.within(&caller.ceiling);
    match (answer, registry) {
        (Answer::Respond, _) => {
            engine
                .record_manual_effects_below(&base.task, &step, &command, &caller.principal)
                .await?
        }
        // Another application may run the call, so a new build must see its function first.
        (Answer::Approve | Answer::Modify, Some(registry)) => {
            registry.offer_caller(&base.task, &step).await?
        }
        _ => {}
    }
    let done = change_step(engine, caller, &base, &step, command).await?;
    Ok(AnsweredHold {
        task: base.task,
        state: done.step.header.state,
        step: Some((step, done.step)),
    })
}

/// Rejects `not_happened` while an online worker is running the handler that may send the effect.
async fn require_stopped_sender(
    engine: &Engine,
    registry: Option<&WorkerRegistry>,
    task: &TaskId,
    step: &StepId,
    name: Option<&str>,
) -> Result<(), RequestError> {
    let (claim, effects) = (Key::Claim(step.clone()), Key::Effects(step.clone()));
    let mut found = read_task_records(engine, task, vec![claim.clone(), effects.clone()]).await?;
    let refuse = |why| {
        let refusal = CommandRejection::AnswerNotApplicable { answer: Answer::NotHappened, why };
        Err(refusal.into())
    };
    if found.contains_key(&claim) {
        // It could end, and leave its handler running, before the answer is decided.
        return refuse(format!(
            "an attempt of step `{step}` is running and may still determine the outcome"
        ));
    }
    let Some(Record::Effects(mut effects)) = found.remove(&effects) else { return Ok(()) };
    effects.retain(|own, it| it.is_open() && name.is_none_or(|name| name == own));
    // After a jump back, this process's time is ahead of the store's and perhaps of the sender's.
    let (stored, now) = (engine.store().now().await?, engine.now().await?);
    for effect in effects.values().filter(|it| it.settled_by <= now) {
        let until = effect.settled_by.after(engine.core().time.skipped_since(effect.intended_at));
        if stored < until {
            return refuse(format!(
                "the store's clock has jumped, so the request may still be in flight; try again \
                 after {}",
                until.rfc3339()
            ));
        }
    }
    effects.retain(|_, it| it.is_running);
    let workers = online_workers(registry.filter(|_| !effects.is_empty())).await?;
    match workers.iter().find(|worker| effects.values().any(|it| it.worker == worker.worker)) {
        Some(WorkerInfo { worker, .. }) => refuse(format!(
            "worker {worker} is still running the handler, which may yet send the request; wait \
             for it to return, or stop that worker"
        )),
        None => Ok(()),
    }
}

/// Revokes the standing approvals of a tool, and returns the task's remaining ones.
#[boxed]
pub async fn revoke_standing(
    engine: &Engine,
    caller: &Identity,
    base: &TaskRecords,
    tool: &str,
) -> Result<Vec<StandingApproval>, RequestError> {
    let tool =
        HandlerName::new(tool).map_err(|it| RequestError::invalid("tool", it.to_string()))?;
    let principals = TaskPrincipals::of(&base.meta.owner, &base.meta);
    let may_revoke_all = caller.has_task_permission(Permission::Answer, &principals);
    let (command, by) =
        (Command::RevokeStanding { tool, may_revoke_all }, caller.principal.clone());
    let done = engine.execute(&base.task, command, by, vec![Key::Gate]).await?;
    Ok(done.records.gate().map_err(view_error)?.standing)
}

fn check_fields(request: &HoldAnswer) -> Result<(), RequestError> {
    let answer = request.answer;
    if request.receipt.is_some() && answer != Answer::Happened {
        return Err(RequestError::invalid("/receipt", "only valid with the answer `happened`"));
    }
    if request.always && answer != Answer::Approve {
        return Err(RequestError::invalid("/always", "only valid with the answer `approve`"));
    }
    if request.effect.is_some() && !matches!(answer, Answer::Happened | Answer::NotHappened) {
        let message = "only valid with the answers `happened` and `not_happened`";
        return Err(RequestError::invalid("/effect", message));
    }
    for (name, value) in [("/receipt", &request.receipt), ("/input", &request.input)] {
        let faults = value.as_ref().map(|value| check_value(value, DEPTH_MAX)).unwrap_or_default();
        if let Some(fault) = faults.first() {
            return Err(RequestError::invalid(name, &fault.message));
        }
    }
    Ok(())
}

/// Returns whether the domain authorises an answer by the step's approvers. Any other answer
/// requires [`Permission::Answer`] on the task.
pub fn is_approver_answer(answer: Answer) -> bool {
    matches!(answer, Answer::Approve | Answer::Modify | Answer::Reject | Answer::Respond)
}

/// Finds the descendant's approval or input request that an answer refers to, if the answer is sent
/// to a task or to a step with child tasks. An ambiguous answer is rejected, so that repeating it
/// cannot approve a second task.
async fn find_descendant_request(
    engine: &Engine,
    caller: &Identity,
    base: &TaskRecords,
    step: Option<&StepId>,
    request: &HoldAnswer,
) -> Result<Option<ChildApprovalRequest>, RequestError> {
    let answer = request.answer;
    if !is_approver_answer(answer) || base.header.children_open == 0 {
        return Ok(None);
    }
    let takes = |hold: &Hold| hold.reason.answers().contains(&answer);
    let mut summary = summarize_task(engine, base.clone()).await?;
    summary.active_steps.retain(|live| step.is_none_or(|step| live.step == *step));
    let mut own = summary.active_steps.iter().map(|live| &live.state.status);
    if own.any(|status| matches!(status, StepStatus::Held { hold } if takes(hold))) {
        return Ok(None);
    }
    find_blocked_children(engine, &mut summary).await?;
    let below = summary.blocked_children.into_values().flat_map(|found| found.approval_requests);
    let mut found: Vec<_> =
        below.filter(|it| takes(&it.hold) && may_see(caller, &it.records.meta)).collect();
    let digest = request.digest.as_deref().unwrap_or_default();
    let matches = |it: &ChildApprovalRequest| {
        it.state
            .ask
            .as_ref()
            .is_some_and(|approval_request| approval_request.digest.starts_with(digest))
    };
    if found.iter().any(matches) {
        found.retain(matches);
    }
    if found.len() > 1 {
        let list: Vec<_> =
            found.iter().map(|it| format!("{}/{}", it.records.task, it.step)).collect();
        let detail =
            format!("several child tasks are waiting; answer one of {}", candidates(&list));
        return Err(RequestError::NotApplicable(detail));
    }
    Ok(found.pop())
}

/// Finds the only step that is on hold. Fails if there are several.
async fn find_only_hold(
    engine: &Engine,
    base: &TaskRecords,
) -> Result<Option<StepId>, RequestError> {
    let summary = summarize_task(engine, base.clone()).await?;
    let phase = summary.records.header.phase;
    let held: Vec<&StepId> = summary
        .active_steps
        .iter()
        .filter(|live| open_hold(&phase, live.step_group, &live.state).is_some())
        .map(|live| &live.step)
        .collect();
    match held[..] {
        [] => Ok(None),
        [step] => Ok(Some(step.clone())),
        _ => {
            let list: Vec<_> = held.iter().map(|step| step.to_string()).collect();
            let detail = format!(
                "several steps are on hold; specify one as TASK/STEP: {}",
                candidates(&list)
            );
            Err(RequestError::NotApplicable(detail))
        }
    }
}

/// Validates the answer to an approval or input request.
async fn approval_decision(
    with: &Submitter<'_>,
    base: &TaskRecords,
    step: &StepId,
    request: HoldAnswer,
) -> Result<ApprovalDecision, RequestError> {
    let (engine, caller, answer) = (with.engine, with.caller, request.answer);
    let needs_input = matches!(answer, Answer::Modify | Answer::Respond);
    if request.input.is_some() != needs_input {
        let message = "required for `modify` (the new input) and `respond` (the output), and not \
            allowed with other answers";
        return Err(RequestError::invalid("/input", message));
    }
    let definition = read_definition(engine, &base.task, step).await?;
    let mut input = request.input.unwrap_or_default();
    match answer {
        Answer::Modify => {
            input = with.replace_step_input(&base.task, &definition, &input, "/input").await?;
        }
        Answer::Respond => {
            let schema = match definition.plan.uses {
                Uses::Input(_) => {
                    let asked = engine.query(&base.task, |it| current_input(it, &definition));
                    asked.await?.get("schema").cloned().unwrap_or(Value::Bool(true))
                }
                _ => Value::Bool(true), // handlers declare no output schema
            };
            let faults = answer_faults(&schema, &input).into_iter();
            let faults = faults.map(|fault| (fault.pointer, fault.message));
            reject_faults("/input", faults.chain(output_size_fault(&input)).collect())?;
        }
        _ => {}
    }
    let principals = TaskPrincipals::of(&base.meta.owner, &base.meta);
    Ok(ApprovalDecision {
        step: step.clone(),
        verdict: match answer {
            Answer::Modify => Verdict::Modify(input),
            Answer::Reject => Verdict::Reject,
            Answer::Respond => Verdict::Respond(input),
            _ if request.always => Verdict::ApproveAlways,
            _ => Verdict::Approve,
        },
        digest: request.digest,
        note: request.note,
        groups: caller.acting_groups(),
        may_answer: caller.has_task_permission(Permission::Answer, &principals),
        has_link: caller.has_link,
    })
}

fn candidates(all: &[String]) -> String {
    match all.len().saturating_sub(CANDIDATES_LISTED_MAX) {
        0 => all.join(", "),
        more => format!("{} and {more} more", all[..CANDIDATES_LISTED_MAX].join(", ")),
    }
}
