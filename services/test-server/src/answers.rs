//! Submits a test's scripted answer as a permitted approver or sender.

use serde::Deserialize;
use serde_json::Value;
use standfast_domain::ids::{Principal, StepId, TaskId};
use standfast_domain::rules::permissions::Identity;
use standfast_domain::state::hold::{Answer, Hold, HoldReason};
use standfast_domain::state::record::{ApprovalRequestState, StepStatus};
use standfast_engine::commands::answers::{HoldAnswer, answer_hold};
use standfast_engine::commands::signals::NewSignal;
use standfast_engine::commands::submission::RETENTION_DEFAULT;
use standfast_engine::commands::submitter::Submitter;
use standfast_engine::queries::records::find_task;

use crate::installation::Installation;
use crate::messages::Failure;
use crate::state::step_state;

const DEFAULT_PERSON: &str = "user:test";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ScriptedAnswer {
    task: TaskId,
    step: StepId,
    answer: String,
    #[serde(default)]
    input: Value,
    note: Option<String>,
    by: Option<String>,
}

pub(crate) async fn give(to: &Installation, scripted: ScriptedAnswer) -> Result<(), Failure> {
    let ScriptedAnswer { task, step, answer, input, note, by } = scripted;
    let not_waiting = || Failure::invalid(format!("step `{step}` does not wait for that answer"));
    let (hold, request) = open_wait(to, &task, &step).await?.ok_or_else(not_waiting)?;
    let by = Principal::from_input(by.as_deref().unwrap_or(DEFAULT_PERSON));
    let mut people = people(&hold, by.map_err(Failure::invalid)?);
    let first = people.next().ok_or_else(not_waiting)?;
    if answer == "signal" {
        let signal = hold.signal.clone().ok_or_else(not_waiting)?;
        let signal = NewSignal { signal, id: None, payload: input };
        if let Some(fault) = signal.fault() {
            return Err(Failure::invalid(format!("{}: {}", fault.pointer, fault.message)));
        }
        to.engine.send_signal(&first, &task, &signal, false).await?;
        return Ok(());
    }
    let answer = Answer::parse(&answer).ok_or_else(not_waiting)?;
    let input = matches!(answer, Answer::Modify | Answer::Respond).then_some(input);
    decide(to, &first, &task, &step, vote(answer, input, note, &request)).await?;
    for next in people.take(request.quorum.saturating_sub(1) as usize) {
        let Some((hold, request)) = open_wait(to, &task, &step).await? else { break };
        if hold.reason == HoldReason::Approval {
            decide(to, &next, &task, &step, vote(Answer::Approve, None, None, &request)).await?;
        }
    }
    Ok(())
}

/// Returns distinct people who may answer a wait. Each is an admin, and a member of every group.
fn people(hold: &Hold, preferred: Principal) -> impl Iterator<Item = Identity> + use<> {
    let (groups, mut named): (Vec<_>, Vec<_>) =
        hold.asked.iter().cloned().partition(Principal::is_group);
    let is_open = named.is_empty() || !groups.is_empty();
    let is_permitted = is_open || named.contains(&preferred);
    named.retain(|it| *it != preferred);
    let others = (2..).map_while(move |number| {
        Principal::new(format!("{DEFAULT_PERSON}-{number}")).ok().filter(|_| is_open)
    });
    let all = is_permitted.then_some(preferred).into_iter().chain(named).chain(others);
    all.map(|principal| Identity { principal, ..Identity::local() })
}

async fn open_wait(
    installation: &Installation,
    task: &TaskId,
    step: &StepId,
) -> Result<Option<(Hold, ApprovalRequestState)>, Failure> {
    let state = step_state(&installation.engine, task, step).await?;
    Ok(state.and_then(|state| match state.status {
        StepStatus::Held { hold } => Some((*hold, *state.ask.unwrap_or_default())),
        _ => None,
    }))
}

fn vote(
    answer: Answer,
    input: Option<Value>,
    note: Option<String>,
    request: &ApprovalRequestState,
) -> HoldAnswer {
    let digest = Some(request.digest.clone()).filter(|it| !it.is_empty());
    HoldAnswer { answer, note, effect: None, receipt: None, input, digest, always: false }
}

async fn decide(
    installation: &Installation,
    caller: &Identity,
    task: &TaskId,
    step: &StepId,
    answer: HoldAnswer,
) -> Result<(), Failure> {
    let Installation { engine, registry, handlers, .. } = installation;
    let submitter = Submitter {
        engine,
        registry,
        handlers: &**handlers,
        retention: RETENTION_DEFAULT,
        allows_plan_dir: false,
        caller,
    };
    let records = find_task(engine, task).await?;
    let records = records.ok_or_else(|| Failure::invalid(format!("unknown task {task}")))?;
    answer_hold(&submitter, Some(registry), records, Some(step.clone()), answer).await?;
    Ok(())
}
