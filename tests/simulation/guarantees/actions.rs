//! The commands that users send at random times, whether or not they are allowed.

use serde_json::{Value, json};
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::rules::Command;
use standfast_domain::state::record::ResultQueue;

use super::answers;
use super::client::{Client, REQUEST_TIMEOUT};
use super::coverage::COMMANDS;
use super::journal::{Call, Task, items, text};
use super::plans::{self, ADMIN, APPROVERS, MANAGER, OWNER, RESTRICTED, role};
use crate::trace::pause;

/// Draws after which a user gives up finding an action that has a target.
const DRAWS_MAX: u32 = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Rewind,
    RewindToCheckpoint,
    RewindFailed,
    CorrectInput,
    CorrectOutput,
    Fork,
    ForkWithInput,
    ForkWithPlan,
    AmendStep,
    AmendTask,
    /// Any answer to any hold, by any user.
    Answer,
    Escalate,
    Signal,
    Stop,
    /// Cancels a child task or detached task on its own.
    StopChild,
    StopAsPreviewed,
    StopAttempt,
    Take,
    Pause,
    /// A pause that outlasts a timer.
    PauseTimer,
    Resume,
    /// A rewind that leaves running child tasks on their own.
    DetachChildren,
    HandOver,
    NarrowLease,
    RenewLease,
    RevokeLease,
    RequestResult,
}

/// Draws an action and performs it on one of a job's tasks.
pub async fn perform_any(client: &Client, job: usize) {
    let all = Vec::from_iter(COMMANDS.iter().flat_map(|command| command.drawn).copied());
    perform_one_of(client, job, &all).await;
}

pub async fn perform_one_of(client: &Client, job: usize, actions: &[Action]) {
    for _ in 0..DRAWS_MAX {
        let action = client.pick(actions);
        let target = {
            let journal = client.journal();
            let tasks = journal.tasks.iter().filter(|task| task.job == job);
            client.pick_any(tasks.flat_map(|task| {
                targets(action, task).into_iter().map(|step| (task.index, step.to_owned()))
            }))
        };
        if let Some((task, step)) = target {
            if perform(client, action, task, &step).await.is_some() {
                client.world.trace.count(&format!("action {action:?}"));
            }
            return;
        }
    }
}

/// Returns the steps to which an action may apply. An empty name stands for the task.
fn targets(action: Action, task: &Task) -> Vec<&str> {
    let steps = |states: &[&str], roles: &[&str]| {
        let matching = task.records("step/").filter(|(step, record)| {
            states.contains(&text(&record["status"]))
                && record["reason"] != "withdrawn"
                && (roles.is_empty() || roles.contains(&role(step)))
        });
        matching.map(|(step, _)| step).collect()
    };
    let task_if = |condition: bool| if condition { vec![""] } else { Vec::new() };
    match action {
        _ if task.erased.is_some() || (task.parent.is_some() && !task.is_open()) => Vec::new(),
        Action::Fork | Action::ForkWithInput | Action::ForkWithPlan => {
            task_if(task.parent.is_none())
        }
        _ if task.state() == "cancelled" => Vec::new(),
        Action::Rewind => steps(&["succeeded", "failed", "skipped", "held", "ready"], &[]),
        Action::RewindToCheckpoint | Action::CorrectInput => task_if(true),
        Action::RewindFailed => steps(&["failed", "held"], &["ask", "pay", "work", "review"]),
        Action::CorrectOutput => steps(&["succeeded"], &["ask", "add", "work", "input", "signal"]),
        _ if !task.is_open() => Vec::new(),
        Action::StopChild => task_if(task.parent.is_some()),
        Action::AmendStep => steps(&["pending"], &["pay", "work"]),
        Action::Answer => steps(&["held"], &[]),
        Action::Escalate => steps(&["held"], &["ask", "pay"]),
        Action::Signal => steps(&["pending", "held"], &["signal"]),
        Action::PauseTimer => steps(&["held"], &["timer", "signal"]),
        Action::DetachChildren => steps(&["held"], &["tasks"]),
        Action::StopAttempt => task.records("claim/").map(|(step, _)| step).collect(),
        Action::Take => steps(&["ready", "held", "retrying"], &["ask", "pay", "work", "add"]),
        _ => task_if(true),
    }
}

async fn perform(client: &Client, action: Action, task: usize, step: &str) -> Option<()> {
    let call = |route: &str, body| client.begin(task, route, body);
    let step_call = |route: &str, body| call(&format!("steps/{step}/{route}"), body);
    let by_anyone = |call| Call { user: client.pick(&[ADMIN, ADMIN, OWNER, RESTRICTED]), ..call };
    let go_back = |body| rewind(client, by_anyone(call("rewind", body)));
    let fork_with = |body| fork(client, by_anyone(call("forks", body)));
    let new_input = || json!({ "input": { "cents": client.new_amount() } });
    let mode = client.pick(&["drain", "halt", "undo", "undo"]);
    let call = match action {
        Action::Rewind => return go_back(json!({ "to": step })).await,
        Action::RewindToCheckpoint => {
            return go_back(json!({ "to": checkpoint(client, task).await? })).await;
        }
        Action::RewindFailed => return go_back(json!({})).await,
        Action::DetachChildren => return go_back(json!({ "to": step, "all_tasks": "keep" })).await,
        Action::CorrectInput => return go_back(new_input()).await,
        Action::CorrectOutput => {
            let output = json!({ "step": step, "value": client.new_values() });
            return go_back(json!({ "output": output })).await;
        }
        Action::Fork => return fork_with(json!({})).await,
        Action::ForkWithInput => return fork_with(new_input()).await,
        Action::ForkWithPlan => return fork_with(json!({ "plan": new_plan(client, task) })).await,
        Action::Answer => return answers::answer_at_random(client, task, step).await,
        Action::RequestResult => return request_result(client, task).await,
        Action::AmendStep => {
            by_anyone(call("amend", json!({ "inputs": { step: client.new_values() } })))
        }
        Action::AmendTask => call("amend", json!({ "goal": "Pay on time", "deadline": "4s" })),
        Action::Escalate => step_call("escalate", json!({ "to": MANAGER })),
        Action::Signal => call("signals", json!({ "name": "go", "payload": client.new_values() })),
        Action::Stop | Action::StopChild => call("stop", json!({ "mode": mode })),
        Action::StopAsPreviewed => {
            let mut call = call("stop", json!({ "mode": mode }));
            call.shown = client.read(task, &format!("stop-plan?mode={mode}"), &Value::Null).await?;
            call.body["digest"] = json!(call.shown["digest"].as_str()?);
            call
        }
        Action::StopAttempt => {
            let claim = client.journal().tasks[task].records[&format!("claim/{step}")].clone();
            step_call(&format!("attempts/{}/stop", claim["attempt"]), json!({}))
        }
        Action::Take => step_call("take", json!({})),
        Action::Pause => call("pause", json!({})),
        Action::PauseTimer => {
            client.send(call("pause", json!({}))).await?;
            pause(client.world.random_duration(3_000, 4_000)).await;
            call("resume", json!({}))
        }
        Action::Resume => call("resume", json!({})),
        Action::HandOver => call("hand-over", json!({ "to": client.pick(&[ADMIN, APPROVERS[1]]) })),
        Action::NarrowLease => {
            let lease = plans::narrow_lease(&mut client.world.random.lock().unwrap());
            call("lease", json!({ "action": "narrow", "lease": lease }))
        }
        Action::RenewLease => call("lease", json!({ "action": "renew", "lease": { "for": "9s" } })),
        Action::RevokeLease => call("lease", json!({ "action": "revoke" })),
    };
    client.send(call).await
}

/// Previews a rewind or correction, and confirms the preview a little later.
pub async fn rewind(client: &Client, mut call: Call) -> Option<()> {
    call.body["undo_all"] = json!(!call.is_suggested && client.world.chance(300));
    if call.body["all_tasks"].is_null() {
        call.body["all_tasks"] = json!(client.pick(&["stop", "stop", "adopt"]));
    }
    let url = client.url(call.task, "rewind/plan");
    let (status, preview) = client.request(ADMIN, &url, "", &call.body).await;
    call.shown = preview;
    if status != 200 {
        if call.is_suggested {
            let refused = Call { ended: client.moment(), status, ..call.clone() };
            client.journal().calls.push(refused);
        }
        return if status < 500 { compare_with_adder(client, call).await } else { None };
    }
    call.body["digest"] = call.shown["digest"].clone();
    pause(client.world.random_duration(0, 100)).await;
    client.send(call).await
}

/// An added step must be a valid target whenever the step that added it is one.
async fn compare_with_adder(client: &Client, call: Call) -> Option<()> {
    let mut body = call.body.clone();
    // Cleanup steps, like `finally` steps, are never targets.
    let step = call.body["to"].as_str().filter(|step| !step.contains('~'))?;
    body["to"] = json!(client.journal().tasks[call.task].adder(step)?);
    client.read(call.task, "rewind/plan", &body).await?;
    let mut journal = client.journal();
    let task = &journal.tasks[call.task];
    if task.between(call.began, u64::MAX).len() == 0 {
        let violation = format!("added steps: {} rejects {}: {}", task.id, call.body, call.shown);
        journal.violations.push(violation);
    }
    None
}

async fn fork(client: &Client, mut call: Call) -> Option<()> {
    match client.world.random_between(0, 4) {
        0 => call.body["from"] = json!("0"),
        1 | 2 => call.body["from"] = json!(checkpoint(client, call.task).await?),
        _ => {}
    }
    call.shown = client.read(call.task, "forks/plan", &call.body).await?;
    client.send(call).await
}

async fn checkpoint(client: &Client, task: usize) -> Option<String> {
    let page = client.read(task, "checkpoints", &Value::Null).await?;
    Some(client.pick_any(items(&page["checkpoints"]))?["sequence"].to_string())
}

/// Returns a task's plan with another amount.
fn new_plan(client: &Client, task: usize) -> Value {
    let journal = client.journal();
    let mut plan = journal.jobs[journal.tasks[task].job].plan.clone();
    plan["input"]["cents"] = json!(client.new_amount());
    plan
}

/// Only AMQP publishers send this command, so it has no route.
async fn request_result(client: &Client, task: usize) -> Option<()> {
    let task = TaskId::parse(&client.journal().tasks[task].id).unwrap();
    let queue = ResultQueue { queue: "results".to_owned(), correlation_id: None };
    let (engine, user) = (client.endpoint().await.engine, Principal::new(OWNER).unwrap());
    let request = engine.execute(&task, Command::RequestResult(queue), user, Vec::new());
    tokio::time::timeout(REQUEST_TIMEOUT, request).await.ok()?.ok().map(drop)
}
