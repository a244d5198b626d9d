//! Takes over a step, adds an approver to it, or stops its attempt.

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::{Principal, StepId};
use standfast_domain::rules::permissions::{Identity, Permission, TaskPrincipals};
use standfast_domain::rules::{Command, Escalation};
use standfast_domain::state::record::{Key, Record, StepState};

use crate::queries::records::TaskRecords;
use crate::queries::step_status::StepSnapshot;
use crate::{Engine, RequestError};

/// The result of a command on a step.
pub struct StepChange {
    /// False if the command had already been applied.
    pub changed: bool,
    /// The step afterwards.
    pub step: StepSnapshot,
}

/// Assigns a step to the caller, who performs it manually.
#[boxed]
pub async fn take_step(
    engine: &Engine,
    caller: &Identity,
    base: &TaskRecords,
    step: &StepId,
    reason: Option<String>,
) -> Result<StepChange, RequestError> {
    change_step(engine, caller, base, step, Command::TakeStep { step: step.clone(), reason }).await
}

/// Stops a running attempt without counting it against the step's retries.
#[boxed]
pub async fn stop_attempt(
    engine: &Engine,
    caller: &Identity,
    base: &TaskRecords,
    step: &StepId,
    attempt: u32,
    reason: Option<String>,
) -> Result<StepChange, RequestError> {
    let command = Command::StopAttempt { step: step.clone(), attempt, reason };
    change_step(engine, caller, base, step, command).await
}

/// Adds an approver to a step's pending approval or input request.
#[boxed]
pub async fn add_approver(
    engine: &Engine,
    caller: &Identity,
    base: &TaskRecords,
    step: &StepId,
    to: Principal,
    reason: Option<String>,
) -> Result<StepChange, RequestError> {
    let allowed = caller.ceiling.approvers.as_ref();
    if to == Principal::system() || !allowed.is_none_or(|all| all.iter().any(|it| it.matches(&to)))
    {
        return Err(RequestError::invalid(
            "/to",
            format!("your token does not allow `{to}` as approver"),
        ));
    }
    let principals = TaskPrincipals::of(&base.meta.owner, &base.meta);
    let wanted = Escalation {
        step: step.clone(),
        to,
        reason,
        groups: caller.acting_groups(),
        may_answer: caller.has_task_permission(Permission::Answer, &principals),
        is_admin: caller.is_admin() && caller.principal.user().is_none(),
    };
    change_step(engine, caller, base, step, Command::Escalate(Box::new(wanted))).await
}

pub(crate) async fn change_step(
    engine: &Engine,
    caller: &Identity,
    base: &TaskRecords,
    step: &StepId,
    command: Command,
) -> Result<StepChange, RequestError> {
    let keys = vec![Key::Header, Key::Step(step.clone()), Key::Claim(step.clone())];
    let done = engine.execute(&base.task, command, caller.principal.clone(), keys).await?;
    let state = match done.records.get(&Key::Step(step.clone()))? {
        Some(Record::Step(state)) => state.clone(),
        _ => StepState::pending(0),
    };
    let step = StepSnapshot {
        header: done.records.header()?.clone(),
        group: base.meta.step_group(step),
        state,
        is_claimed: done.records.claim(step)?.is_some(),
    };
    Ok(StepChange { changed: done.changed, step })
}
