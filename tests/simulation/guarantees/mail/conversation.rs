//! Sends messages to one conversation while it is stopped, rewound and closed, and checks its
//! state.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::worker::{DETACHED_ORDER, Payments, SAME_CHILD, SAME_ORDER, serve};
use crate::guarantees::client::Client;
use crate::guarantees::journal::{Task, items, text};
use crate::guarantees::plans::OWNER;
use crate::guarantees::sessions::POLL_INTERVAL;
use crate::trace::pause;

const SHARED_ORDERS: [&str; 2] = [SAME_ORDER, DETACHED_ORDER];

fn url(route: &str) -> String {
    format!("/v1/conversations/chat{route}?key=k")
}

fn is_turn(task: &&Task) -> bool {
    task.input["message"]["pays"].is_boolean()
}

/// Returns true if the worker has failed a turn's cleanup, which it does only before saving.
fn is_unsaved(turn: &Task) -> bool {
    turn.records("step/main~cleanup-").any(|(_, record)| record["status"] == "failed")
}

pub async fn run(client: &Client) {
    let (world, payments) = (&client.world, Payments::default());
    let busy = client.pick(&["queue", "queue", "steer", "steer", "interrupt", "reject"]);
    let budget = if world.chance(300) { world.random_between(2, 6) } else { 1_000 };
    let has_one_order = world.chance(300);
    // An order is repeated only after a turn was stopped.
    let busy = if has_one_order && busy != "steer" { "interrupt" } else { busy };
    let conversation = json!({ "busy": busy, "budget": { "usd": budget } });
    let options =
        json!({ "queue": "chat", "wait_for_handlers": true, "conversation": conversation });
    let message = |id: &str| {
        let delegates = world
            .chance(500)
            .then(|| client.pick(&["credit-1", "credit-2", "credit-1 credit-2", SAME_CHILD]));
        let message = json!({ "id": id, "pays": world.chance(500), "delegates": delegates,
            "times_out": world.chance(500), "order": if has_one_order { SAME_ORDER } else { id } });
        json!({ "id": id, "message": message, "options": options })
    };
    let users = async {
        let (path, commands) =
            (url("/messages"), futures::future::join(interfere(client), interfere(client)));
        let (sent, _) = tokio::join!(biased; client.send_messages(&path, message), commands);
        // Twice in a row, because a command whose response was lost may still take effect.
        while !(is_idle(client).await && is_idle(client).await) {}
        check(client, &sent, budget, &payments).await;
    };
    tokio::select! {
        biased;
        () = users => {}
        () = serve(client, &payments) => {}
        () = unblock(client) => {}
    }
    let is_shared = |order: &str| SHARED_ORDERS.contains(&order);
    for paid in payments.take().into_iter().filter(|(order, _)| !is_shared(order)) {
        client.require("MessageIsPaidOnce", paid.1.len() == 1, &paid);
    }
}

/// Returns the shared order that a turn pays for, if it has got so far.
fn shared_order(turn: &Task) -> Option<&'static str> {
    let message = &turn.input["message"];
    let has_called =
        ["step/credit-1", "step/start-1"].iter().any(|it| turn.records.contains_key(*it));
    let is_direct = message["pays"] == true && message["times_out"] != true;
    let order = if is_direct { SAME_ORDER } else { DETACHED_ORDER };
    (has_called && message["order"] == SAME_ORDER).then_some(order)
}

/// Every turn that returns pays for a shared order. One that does not leaves its payment to the
/// next, so at most one payment is spare.
fn check_shared_order(client: &Client, messages: &[&Value], payments: &Payments, order: &str) {
    let (paid, mail) = (payments.borrow().get(order).map_or(0, BTreeSet::len), client.mail());
    let turns = mail.tasks.iter().filter(is_turn).filter(|it| shared_order(it) == Some(order));
    let is_rewound = mail.tasks.iter().any(|it| it.all("task_rewound").next().is_some());
    let (mut returned, mut spare) = (BTreeSet::new(), false);
    for turn in turns.clone() {
        let has_returned = turn.events.iter().any(|it| it.step == "save-1" && it.is_success());
        returned.extend(has_returned.then(|| text(&turn.input["message"]["id"])));
        spare = !has_returned || (spare && is_rewound);
    }
    let has_paid = |turn: &&Task| {
        let detached = mail.tasks.iter().rfind(|it| it.parent == Some(turn.index));
        messages.iter().any(|it| it["status"] == "delivered" && it["task"] == turn.id)
            && [Some(*turn), detached].into_iter().flatten().all(|it| it.state() == "completed")
    };
    let (least, most) = (turns.filter(has_paid).count(), returned.len() + usize::from(spare));
    drop(mail);
    if most > 0 {
        client.require("SharedOrderIsNotRepeated", paid <= most, (order, paid, most));
        client.require("SharedOrderIsNotOmitted", paid >= least, (order, paid, least));
    }
}

/// All payments are idempotent, so only a rewind can hold one.
fn check_holds(client: &Client) {
    let mail = client.mail();
    let events = || mail.tasks.iter().flat_map(|task| &task.events);
    let rewound = events().filter(|it| it.kind == "task_rewound").map(|it| it.moment).min();
    let holds = events().filter(|it| it.data["hold"]["reason"] == "effect_changed");
    let holds = Vec::from_iter(holds.map(|it| it.moment));
    drop(mail);
    let is_called_for = holds.iter().all(|held| rewound.is_some_and(|at| at < *held));
    client.require("HoldIsCalledFor", is_called_for, holds);
}

async fn is_idle(client: &Client) -> bool {
    pause(4 * POLL_INTERVAL).await;
    ["idle", "closed"].contains(&text(&client.get(&url("")).await["status"]))
        && !client
            .mail()
            .tasks
            .iter()
            .any(|it| (is_turn(&it) || it.detached.is_some()) && it.is_open())
}

async fn interfere(client: &Client) {
    let world = &client.world;
    for _ in 0..world.random_between(1, 3) {
        pause(world.random_duration(500, 7_000)).await;
        let task = client.pick_any(
            client.mail().tasks.iter().filter(is_turn).map(|it| format!("/v1/tasks/{}", it.id)),
        );
        let (Some(task), number) = (task, world.random_between(1, 6)) else { continue };
        let (path, body) = match world.random_between(0, 19) {
            0 => (url("/close"), json!({ "through": number })),
            1..=2 => (format!("{task}/stop"), json!({ "reason": "stopped by hand" })),
            3..=8 => (url("/stop"), json!({ "turn": number })),
            _ => {
                let to = client.pick(&["main", "main", "credit-1", "messages-1", "reply-1"]);
                let mut body = json!({ "to": to });
                let (200, preview) =
                    client.insist(OWNER, &format!("{task}/rewind/plan"), &body).await
                else {
                    continue;
                };
                body["digest"] = preview["digest"].clone();
                (format!("{task}/rewind"), body)
            }
        };
        if client.insist(OWNER, &path, &body).await.0 == 200 && path.ends_with("rewind") {
            world.trace.count("mail rewound");
        }
    }
}

/// Stops every turn that needs an operator, such as one that has reached the budget.
async fn unblock(client: &Client) {
    loop {
        pause(4 * POLL_INTERVAL).await;
        let turn = &client.get(&url("")).await["turn"];
        let is_blocked = |it: &&Task| it.parent.is_some() && it.state() == "blocked";
        let blocked =
            client.mail().tasks.iter().find(is_blocked).map(|it| (it.id.clone(), it.detached));
        if let Some((task, Some(_))) = &blocked {
            client.insist(OWNER, &format!("/v1/tasks/{task}/stop"), &json!({})).await;
        }
        let has_blocked_child = matches!(blocked, Some((_, None)));
        if turn["state"] == "blocked" || has_blocked_child {
            client.insist(OWNER, &url("/stop"), &json!({ "turn": turn["number"] })).await;
        }
    }
}

async fn check(client: &Client, sent: &[String], budget: u64, payments: &Payments) {
    let closed = client.get(&url("")).await["closed_through"].as_u64();
    let (page, mut expected) = (client.get(&url("/messages")).await, Vec::new());
    client.require("MessageIsStored", items(&page["messages"]).map(|it| &it["id"]).eq(sent), &page);
    for message in items(&page["messages"]) {
        client.world.trace.count(&format!("mail {}", text(&message["status"])));
        if message["number"].as_u64() > closed && is_consumed(client, message) {
            expected.push(&message["id"]);
        }
    }
    let current = items(&page["messages"]).filter(|it| it["number"].as_u64() > closed);
    let current = Vec::from_iter(current);
    for order in SHARED_ORDERS {
        check_shared_order(client, &current, payments, order);
    }
    check_holds(client);
    let state = &client.get(&url("/state")).await["state"];
    client.require(
        "MessageIsConsumedOnce",
        items(state).eq(expected.iter().copied()),
        (state, &expected),
    );
    let replies = client
        .mail()
        .tasks
        .iter()
        .flat_map(|it| it.all("step_succeeded"))
        .filter(|it| it.step == "reply-1")
        .count();
    if closed == Some(0) {
        client.require("BudgetIsShared", replies as u64 <= budget, replies);
    }
}

/// Returns false if a message's turn was cancelled before its code had received it, or has not
/// saved its state.
fn is_consumed(client: &Client, message: &Value) -> bool {
    let mail = client.mail();
    let task =
        &mail.tasks[mail.find(text(&message["task"])).expect("every message has had a turn")];
    let has_read = task.records.get("step/state-1").is_some_and(|it| it["status"] == "succeeded");
    let (is_cancelled, is_saved) = (task.state() == "cancelled", !is_unsaved(task));
    let was_stopped =
        mail.tasks.iter().filter(|it| it.input["message"]["id"] == message["id"]).any(|it| {
            it.state() == "cancelled"
                && it.records.get("gate").is_some_and(|gate| gate["stop"]["by"] == OWNER)
        });
    drop(mail);
    if was_stopped {
        client.require("StoppedTurnStaysStopped", is_cancelled, message);
    }
    is_saved && (has_read || !is_cancelled)
}
