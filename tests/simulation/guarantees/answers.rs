//! Approvers and operators who answer holds. They never stop a task, which would hide a stuck one.

use serde_json::{Value, json};

use super::client::Client;
use super::journal::{Call, Task, items, text};
use super::plans::{ADMIN, APPROVERS, MANAGER, USERS, role};
use crate::trace::pause;

/// Answers one open hold at a time, for ever.
pub async fn run(client: &Client) {
    loop {
        pause(client.world.random_duration(100, 1_500)).await;
        let picked = {
            let journal = client.journal();
            let open = journal.tasks.iter().filter(|task| task.is_open());
            let picked = client.pick_any(open.flat_map(holds));
            picked.map(|(task, step, hold)| (task, step.to_owned(), hold.clone()))
        };
        if let Some((task, step, hold)) = picked {
            resolve(client, task, &step, &hold).await;
        }
    }
}

/// Returns the holds that do not end automatically, each with its task and step.
fn holds(task: &Task) -> impl Iterator<Item = (usize, &str, &Value)> {
    let of_task = task.records("gate").flat_map(|(_, gate)| items(&gate["holds"]).take(1));
    let of_steps = task.records("step/").map(|(step, record)| (step, &record["hold"]));
    let all = of_task.map(|hold| ("", hold)).chain(of_steps);
    all.filter(|(_, hold)| !["", "timer", "task"].contains(&text(&hold["reason"])))
        .map(|(step, hold)| (task.index, step, hold))
}

async fn resolve(client: &Client, task: usize, step: &str, hold: &Value) -> Option<()> {
    let mut user = ADMIN;
    let reason = text(&hold["reason"]);
    if ["approval", "input"].contains(&reason) {
        let is_escalated = items(&hold["asked"]).any(|user| user == MANAGER);
        user = if is_escalated { MANAGER } else { client.pick(&APPROVERS) };
    }
    let choices: &[&str] = match reason {
        "signal" | "paused" | "uncertain_effect" if client.world.chance(750) => return None,
        "approval" => &["approve", "approve", "approve", "approve", "modify", "reject"],
        "input" => &["respond"],
        "signal" => {
            let body = json!({ "name": "go", "payload": client.new_values() });
            return client.send(client.begin(task, "signals", body)).await;
        }
        "failures" | "worker_died" | "taken" => &["retry", "retry", "skip", "respond"],
        "paused" => &["retry"],
        "verification" if client.world.chance(500) => return resolve_effect(client, task).await,
        "verification" | "undo_failed" => &["retry", "skip"],
        "replay_mismatch" => &["keep", "keep", "retry"],
        "effect_changed" => &["keep", "send_also"],
        "uncertain_effect" if was_executed(client, task, &hold["effect"]) => &["happened"],
        "uncertain_effect" => &["not_happened"],
        "lease" if client.world.chance(500) => return widen_leases(client, task).await,
        "lease" => &["grant", "grant", "grant", "skip"],
        "limit" => &["grant"],
        "stale_data" => &["keep", "retry", "retry"],
        "lease_data" if client.world.chance(500) => return widen_leases(client, task).await,
        "lease_data" => &["grant"],
        "lease_expired" if client.world.chance(500) => &["grant"],
        "lease_expired" => {
            let body = json!({ "action": "renew", "lease": { "for": "600s" } });
            return client.send(client.begin(task, "lease", body)).await;
        }
        other => panic!("add the answers to a `{other}` hold here"),
    };
    answer(client, user, task, step, client.pick(choices)).await
}

/// Allows payments in every ancestor, since a child task cannot be granted more than they have.
async fn widen_leases(client: &Client, task: usize) -> Option<()> {
    let ancestors: Vec<usize> =
        client.journal().ancestry(task).skip(1).map(|it| it.index).collect();
    for ancestor in ancestors.into_iter().rev() {
        let effects = ["idempotent", "checkable", "irreversible"];
        let tools = ["work", "pay", "check", "refund", "flow", "inline"];
        let mut lease = json!({ "tools": tools, "effects": effects });
        if client.journal().has_agents {
            lease["data"] = json!(["*"]);
        }
        let body = json!({ "action": "renew", "lease": lease });
        client.send(client.begin(ancestor, "lease", body)).await?;
    }
    Some(())
}

/// Answers an uncertain effect whose step is no longer held, which keeps its task from completing.
async fn resolve_effect(client: &Client, task: usize) -> Option<()> {
    let page = client.read(task, "effects", &Value::Null).await?;
    let effect = items(&page["effects"]).find(|effect| effect["standing"] == "uncertain")?;
    let truth = if was_executed(client, task, effect) { "happened" } else { "not_happened" };
    answer(client, ADMIN, task, text(&effect["step"]), truth).await
}

fn was_executed(client: &Client, task: usize, effect: &Value) -> bool {
    let journal = client.journal();
    client.world.external.sent().iter().any(|sent| {
        sent.acted.is_some()
            && effect["key"] == sent.request.key
            && journal.tasks[journal.sender(sent).task].job == journal.tasks[task].job
    })
}

/// Sends an answer that may not fit the hold, as a user who may not be entitled to it.
pub async fn answer_at_random(client: &Client, task: usize, step: &str) -> Option<()> {
    let user = if client.world.chance(500) { ADMIN } else { client.pick(&USERS) };
    let choices = ["approve", "modify", "skip", "skip", "respond", "retry", "grant", "stop"];
    answer(client, user, task, step, client.pick(&choices)).await
}

async fn answer(
    client: &Client,
    user: &'static str,
    task: usize,
    step: &str,
    answer: &str,
) -> Option<()> {
    let route = if step.is_empty() { "answers".into() } else { format!("steps/{step}/answers") };
    let mut call = Call { user, ..client.begin(task, route, json!({ "answer": answer })) };
    if client.world.chance(if ["reject", "skip"].contains(&answer) { 600 } else { 100 }) {
        let root = client.journal().root(task).index;
        call.explained = client.read(root, "explain", &Value::Null).await.unwrap_or_default();
    }
    if ["approve", "modify"].contains(&answer) {
        call.shown = client.read(task, &format!("steps/{step}/question"), &Value::Null).await?;
        call.body["digest"] = call.shown["digest"].clone();
        if client.world.chance(200) {
            // The digest selects the question, which may be in a child task.
            (call.task, call.route) = (client.journal().root(task).index, "answers".to_owned());
        }
        pause(client.world.random_duration(0, 300)).await;
    }
    let has_agents = client.journal().has_agents;
    if has_agents && answer == "approve" && role(step) == "pay" && client.world.chance(700) {
        call.body["always"] = json!(true);
    }
    if answer == "modify" {
        let mut input = call.shown["asked"]["input"].clone();
        let path = if role(step) == "tasks" { "/input/cents" } else { "/cents" };
        *input.pointer_mut(path)? = json!(client.new_amount());
        call.body["input"] = input;
    } else if answer == "respond" {
        call.body["input"] = client.new_values();
    }
    client.send(call).await
}
