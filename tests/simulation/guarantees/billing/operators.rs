//! Operators, who rewind, fork and cancel jobs at random, but answer holds truthfully. They never
//! ask for a second payment of one request, so the oracle allows none.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde_json::{Value, json};

use super::Run;
use super::books::{Correction, Decision, shown_request};
use super::program::order_of;
use super::worker::SEND_WINDOW;
use crate::guarantees::client::UNAVAILABLE;
use crate::guarantees::journal::{items, text};
use crate::guarantees::plans::ADMIN;
use crate::trace::pause;

const SCAN_INTERVAL: Duration = Duration::from_millis(500);

/// Sends one command to a task of a job. `key` identifies a fork.
pub async fn interfere(run: &Run, job: usize, key: &str) -> Option<()> {
    let (client, world) = (&run.client, &run.client.world);
    let choice = world.random_between(0, 9);
    let (task, step, is_open) = {
        let board = run.board();
        let own = board.tasks.iter().filter(|it| it.1.job == job && it.1.state != "cancelled");
        let (id, task) = client.pick_any(own.filter(|(_, task)| task.parent.is_none()))?;
        let steps = task.steps_in(&["succeeded", "failed", "held", "ready"]);
        (id.clone(), client.pick_any(steps)?.0.clone(), task.is_open())
    };
    let tasks = client.pick(&["keep", "keep", "stop", "adopt"]);
    let (route, mut body) = match choice {
        0..=2 => ("forks", json!({})),
        3 => ("forks", json!({ "from": "0" })),
        4..=6 => ("rewind", json!({ "to": step, "all_tasks": tasks })),
        7 | 8 => ("rewind", json!({ "to": "main", "all_tasks": tasks })),
        _ => ("stop", json!({ "mode": "halt" })),
    };
    if route != "stop" {
        let mut books = run.books();
        books.rerun.insert(job);
        if [3, 7, 8].contains(&choice) && !books.corrections.contains_key(&job) && world.chance(700)
        {
            let correction =
                Correction { cents: json!(client.new_amount()), paid: books.paid_by(&task) };
            body.as_object_mut()?.remove("to");
            body["input"] = json!({ "cents": correction.cents });
            books.corrections.insert(job, correction);
        }
    }
    let (path, mut outcome) = (format!("/v1/tasks/{task}/{route}"), route.to_owned());
    if route == "rewind" {
        let (200, preview) = run.send(&format!("{path}/plan"), &body).await else { return None };
        body["digest"] = preview["digest"].clone();
        if items(&preview["tasks"]).any(|it| it["choice"] == "keep") {
            outcome += " that keeps tasks";
        }
    } else if is_open {
        outcome += " of an open task";
    }
    let key = if route == "forks" { key } else { "" };
    let mut status = client.request(ADMIN, &path, key, &body).await.0;
    if status == UNAVAILABLE {
        status = client.request(ADMIN, &path, key, &body).await.0;
    }
    (status < 300).then(|| world.trace.count(&format!("billing {outcome}")))
}

/// Resolves the holds of all tasks for ever.
pub async fn answer_holds(run: &Run) {
    let (mut running, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
    loop {
        tokio::select! {
            biased;
            Some(task) = running.next() => drop(busy.remove(&task)),
            () = pause(SCAN_INTERVAL) => {}
        }
        for (id, _) in run.board().open().filter(|(_, task)| needs_operator(task)) {
            if busy.insert(id.clone()) {
                let task = id.clone();
                running.push(async move {
                    resolve(run, &task).await;
                    pause(SCAN_INTERVAL).await;
                    task
                });
            }
        }
    }
}

fn is_automatic(hold: &Value) -> bool {
    ["timer", "task", "cancelled_call", "once_wait", "store"].contains(&text(&hold["reason"]))
}

fn needs_operator(task: &super::board::Task) -> bool {
    task.state == "blocked" || task.steps_in(&["held"]).any(|(_, it)| !is_automatic(&it["hold"]))
}

async fn resolve(run: &Run, task: &str) -> Option<()> {
    let path = format!("/v1/tasks/{task}");
    let explained = run.send(&format!("{path}/explain"), &Value::Null).await.1;
    let holds = items(&explained["why"]["holds"]).filter(|it| !is_automatic(it));
    let is_own = |hold: &&Value| hold["task"].as_str().is_none_or(|it| it == task);
    let mut hold = run.client.pick_any(holds.filter(is_own))?.clone();
    if hold["reason"] == "verification" {
        // An uncertain effect of a step that has ended keeps its task from completing.
        let page = run.send(&format!("{path}/effects"), &Value::Null).await.1;
        if let Some(effect) = items(&page["effects"]).find(|it| it["standing"] == "uncertain") {
            hold =
                json!({ "reason": "uncertain_effect", "step": effect["step"], "effect": effect });
        }
    }
    // A request that is on its way reaches the provider before the operator looks it up.
    pause(SEND_WINDOW).await;
    let mut body = choose_answer(run, task, &hold);
    body["digest"] = hold["digest"].clone();
    let route = hold["step"].as_str().map_or(String::new(), |step| format!("/steps/{step}"));
    let path = format!("{path}{route}/answers");
    let refusal = run.client.request(ADMIN, &path, "", &body).await.1;
    if text(&refusal["detail"]).contains("has since taken effect") {
        body["answer"] = json!("send_also");
        run.client.request(ADMIN, &path, "", &body).await;
    }
    Some(())
}

fn choose_answer(run: &Run, task: &str, hold: &Value) -> Value {
    let (reason, mut books) = (text(&hold["reason"]), run.books());
    if ["failures", "worker_died", "verification"].contains(&reason) {
        return json!({ "answer": "retry" });
    }
    // After a restore, a hold asks whether the lost effect that it names was this one.
    let message = text(&hold["message"]);
    let lost = message.split_once("before the store went back").and_then(|(_, rest)| {
        let key = rest.split_once("with key ")?.1.split(' ').next()?;
        Some(key.trim_end_matches(['.', ':']))
    });
    let key = lost.unwrap_or(text(&hold["effect"]["key"]));
    let claimed = books.requests.get(&(task.to_owned(), text(&hold["step"]).to_owned()));
    let request = shown_request(&hold["effect"]["request"]).or(claimed.cloned());
    let request = request.unwrap_or_default();
    let receipt = books.payments.iter().rposition(|it| it.key == key);
    let same_order = receipt.filter(|it| books.payments[*it].request["order"] == request["order"]);
    let is_changed = receipt.is_some_and(|it| books.payments[it].request != request);
    let shown = books.intents.get(key).map(|it| order_of(&it.request));
    books.decisions.push(Decision { request, shown });
    match (reason, if lost.is_some() { same_order } else { receipt }, same_order) {
        ("uncertain_effect", Some(receipt), _) => {
            json!({ "answer": "happened", "receipt": receipt })
        }
        ("uncertain_effect", None, _) => json!({ "answer": "not_happened" }),
        ("once_conflict", _, Some(receipt)) => {
            let order = order_of(&books.payments[receipt].request);
            books.manual.insert(order);
            json!({ "answer": "respond", "input": receipt })
        }
        ("effect_changed", _, Some(_)) if !is_changed || run.client.world.chance(500) => {
            json!({ "answer": "keep" })
        }
        ("effect_changed" | "once_conflict", ..) => json!({ "answer": "send_also" }),
        _ => {
            books.violations.push(format!("HoldIsCalledFor: {task}: {hold}"));
            json!({ "answer": "stop" })
        }
    }
}
