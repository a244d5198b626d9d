//! Approvers and operators who read `explain`, and then follow its suggestion or give another of
//! its answers. They never stop a task, which would hide a stuck one.

use serde_json::{Value, json};

use super::actions;
use super::app::{Release, awaits_rollback};
use super::client::Client;
use super::journal::{Call, Task, items, text};
use super::plans::{ADMIN, APPROVERS, USERS, role};
use crate::trace::pause;

/// Answers one open hold at a time, for ever.
pub async fn run(client: &Client) {
    loop {
        pause(client.world.random_duration(100, 1_500)).await;
        let picked = {
            let journal = client.journal();
            let open = journal.tasks.iter().filter(|task| task.is_open());
            let picked = client.pick_any(open.flat_map(holds));
            picked
                .map(|(task, step, hold)| (task, step.to_owned(), text(&hold["reason"]).to_owned()))
        };
        if let Some((task, step, reason)) = picked {
            resolve(client, task, &step, &reason).await;
        }
    }
}

/// Returns the holds that do not end automatically, each with its task and step.
fn holds(task: &Task) -> impl Iterator<Item = (usize, &str, &Value)> {
    let of_task = task.records("gate").flat_map(|(_, gate)| items(&gate["holds"]).take(1));
    let of_steps = task.records("step/").map(|(step, record)| (step, &record["hold"]));
    let all = of_task.map(|hold| ("", hold)).chain(of_steps);
    all.filter(|(_, hold)| {
        !["", "timer", "task", "cancelled_call"].contains(&text(&hold["reason"]))
    })
    .map(|(step, hold)| (task.index, step, hold))
}

async fn resolve(client: &Client, task: usize, step: &str, reason: &str) -> Option<()> {
    let world = &client.world;
    if ["signal", "paused", "uncertain_effect"].contains(&reason) && world.chance(750) {
        return None;
    }
    if reason == "replay_mismatch" && awaits_rollback(client, task) {
        return None;
    }
    let mut call = begin_answer(client, task, step);
    if world.chance(500) {
        resend_earlier_answer(client, &call).await;
    }
    let why = client.read(task, "explain", &Value::Null).await?["why"].take();
    let mut holds = items(&why["holds"]);
    call.hold = holds.find(|it| it["reason"] == reason && text(&it["step"]) == step)?.clone();
    call.read = client.moment();
    if let Some(to) = suggested_rewind(client, task, &why)
        && world.chance(if reason == "replay_mismatch" { 500 } else { 150 })
    {
        world.trace.count("rewind suggested");
        let (route, body) = ("rewind".to_owned(), json!({ "to": to, "all_tasks": "stop" }));
        return actions::rewind(client, Call { route, body, is_suggested: true, ..call }).await;
    }
    let choices: &[&str] = match reason {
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
        "uncertain_effect" if was_executed(client, task, &call.hold["effect"]) => &["happened"],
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
    if ["approval", "input"].contains(&reason) {
        let asked = || items(&call.hold["ends_by"]).map(text);
        let listed =
            client.pick_any(USERS.into_iter().filter(|user| asked().any(|it| it == *user)));
        call.user = listed.filter(|_| world.chance(700)).unwrap_or_else(|| client.pick(&APPROVERS));
    }
    let is_offered = |choice: &&str| items(&call.hold["answers"]).any(|it| it["answer"] == *choice);
    let suggested = call.hold["suggested"].as_str().filter(|_| world.chance(300));
    let choice = suggested.or(client.pick_any(choices.iter().copied().filter(is_offered)))?;
    call.is_suggested = call.hold["suggested"] == choice;
    call.body = json!({ "answer": choice, "digest": call.hold["digest"] });
    answer(client, call, step).await
}

/// Returns the step in a `standfast rewind` command of an explanation.
fn suggested_rewind(client: &Client, task: usize, why: &Value) -> Option<String> {
    let journal = client.journal();
    let task = &journal.tasks[task];
    let command = format!("standfast rewind {}/", task.id);
    let (_, rest) = items(&why["text"]).find_map(|line| text(line).split_once(&command))?;
    match rest.split(['`', ' ']).next()? {
        "CALL" => {
            let finished = task.records("step/").filter(|(step, record)| {
                ["succeeded", "failed"].contains(&text(&record["status"]))
                    && task.caller(step).is_some()
                    && !step.contains("~cleanup") // not in the journal that a retry replays
            });
            client.pick_any(finished.map(|(step, _)| step.to_owned()))
        }
        step => Some(step.to_owned()),
    }
}

/// Repeats an answer that was accepted before the task was rewound, with its old digest.
async fn resend_earlier_answer(client: &Client, next: &Call) -> Option<()> {
    let earlier = {
        let journal = client.journal();
        let rewound = journal.tasks[next.task].all("task_rewound").next_back()?.moment;
        let earlier = journal.calls.iter().rfind(|call| {
            (call.task, &call.route) == (next.task, &next.route)
                && call.body["digest"].is_string()
                && call.status < 300
                && call.ended < rewound
        });
        Call { is_suggested: false, explained: Value::Null, ..earlier?.clone() }
    };
    let (number, is_approval) = (client.journal().calls.len(), earlier.body["answer"] == "approve");
    client.send(earlier).await;
    if is_approval && client.journal().calls[number].status == 409 {
        client.world.trace.count("stale approval refused");
    }
    Some(())
}

/// Allows payments in every ancestor, since a child task cannot be granted more than they have.
async fn widen_leases(client: &Client, task: usize) -> Option<()> {
    let ancestors: Vec<usize> = {
        let journal = client.journal();
        let attached = journal.ancestry(task).take_while(|it| it.detached.is_none());
        attached.filter_map(|it| it.parent).collect()
    };
    for ancestor in ancestors.into_iter().rev() {
        let effects = ["idempotent", "checkable", "irreversible"];
        let tools = ["work", "pay", "check", "refund", "flow", "inline"].map(str::to_owned);
        let mut tools = std::collections::BTreeSet::from(tools);
        tools.extend(client.journal().app.releases.iter().flat_map(Release::handlers));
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
    let (step, body) = (text(&effect["step"]), json!({ "answer": truth }));
    answer(client, Call { body, ..begin_answer(client, task, step) }, step).await
}

fn was_executed(client: &Client, task: usize, effect: &Value) -> bool {
    let journal = client.journal();
    if journal.is_app(&journal.tasks[task]) {
        return journal.app.payments.iter().any(|payment| effect["key"] == payment.key);
    }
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
    let body = json!({ "answer": client.pick(&choices) });
    answer(client, Call { user, body, ..begin_answer(client, task, step) }, step).await
}

fn begin_answer(client: &Client, task: usize, step: &str) -> Call {
    let route = if step.is_empty() { "answers".into() } else { format!("steps/{step}/answers") };
    client.begin(task, route, Value::Null)
}

async fn answer(client: &Client, mut call: Call, step: &str) -> Option<()> {
    let (task, answer) = (call.task, call.body["answer"].clone());
    let answer = text(&answer);
    if client.world.chance(if ["reject", "skip"].contains(&answer) { 600 } else { 100 }) {
        let root = client.journal().root(task).index;
        call.explained = client.read(root, "explain", &Value::Null).await.unwrap_or_default();
    }
    if ["approve", "modify"].contains(&answer) {
        call.shown = client.read(task, &format!("steps/{step}/question"), &Value::Null).await?;
        (call.body["digest"], call.read) = (call.shown["digest"].clone(), client.moment());
        if client.world.chance(200) {
            // The digest selects the question, which may be in a child task.
            (call.task, call.route) = (client.journal().root(task).index, "answers".to_owned());
        }
        pause(client.world.random_duration(0, 300)).await;
    }
    let has_agents = client.journal().has_agents && !step.contains('-');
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
