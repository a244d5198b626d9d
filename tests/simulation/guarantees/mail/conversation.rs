//! Sends messages to one conversation while it is stopped, rewound and closed, and checks its
//! state.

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

fn has_returned(turn: &Task) -> bool {
    turn.records.get("step/save-1").is_some_and(|it| it["status"] == "succeeded")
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

/// No user of this simulation answers a hold. So once a turn has ended without saving the result of
/// its payment, the later turns of its conversation send none.
fn check_abandoned_payments(client: &Client, messages: &[&Value], payments: &Payments) {
    let payments = payments.borrow();
    let has_paid = |task: &&str| payments.values().flatten().any(|key| key.starts_with(task));
    let turns = messages.iter().filter(|it| it["status"] == "delivered");
    let paying = Vec::from_iter(turns.map(|it| text(&it["task"])).filter(has_paid));
    let is_abandoned = |task: &&str| {
        let mail = client.mail();
        let task = &mail.tasks[mail.find(task).expect("it has paid")];
        let calls = ["step/credit-1", "step/credit-2"].map(|it| task.records.get(it));
        calls[0].is_some() && calls.into_iter().flatten().all(|it| it["status"] != "succeeded")
    };
    let is_forgotten = |task: &&str| {
        let mail = client.mail();
        is_unsaved(&mail.tasks[mail.find(task).expect("it has paid")])
    };
    if paying.iter().any(is_forgotten) {
        client.world.trace.count("mail unsaved turn had paid");
    }
    if let Some(first) = paying.iter().position(|it| is_abandoned(it) || is_forgotten(it)) {
        client.require("AbandonedPaymentIsNotRepeated", first + 1 == paying.len(), &paying);
    }
}

/// Once a turn has paid for the order and then been stopped, no later turn pays for it again.
fn check_identical_payments(
    client: &Client,
    messages: &[&Value],
    payments: &Payments,
    order: &str,
) {
    let payments = payments.borrow();
    let Some(keys) = payments.get(order) else { return };
    let has_paid = |task: &&str| keys.iter().any(|key| key.starts_with(task));
    let turns = messages.iter().filter(|it| it["status"] == "delivered");
    let paying = Vec::from_iter(turns.map(|it| text(&it["task"])).filter(has_paid));
    let was_stopped_after_paying = |task: &&str| {
        let mail = client.mail();
        let task = &mail.tasks[mail.find(task).expect("it has paid")];
        let is_paid = task.records("step/credit-").any(|(_, it)| it["status"] == "succeeded");
        is_paid && !has_returned(task)
    };
    if let Some(first) = paying.iter().position(was_stopped_after_paying) {
        client.require("PaymentOfStoppedTurnIsNotRepeated", first + 1 == paying.len(), &paying);
    }
}

/// The detached task of a stopped turn and the next one that is started do not both pay.
fn check_detached_payments(client: &Client, messages: &[&Value], payments: &Payments) {
    let (payments, mail) = (payments.borrow(), client.mail());
    let Some(keys) = payments.get(DETACHED_ORDER) else { return };
    let turns = messages.iter().filter(|it| it["status"] == "delivered");
    let starts = Vec::from_iter(turns.filter_map(|message| {
        let turn = mail.find(text(&message["task"]))?;
        let task =
            mail.tasks.iter().rfind(|it| it.parent == Some(turn) && it.detached.is_some())?;
        let has_paid = keys.iter().any(|key| key.starts_with(&task.id));
        Some((task.id.clone(), has_returned(&mail.tasks[turn]), has_paid))
    }));
    drop(mail);
    for pair in starts.windows(2) {
        if let [(_, false, true), (_, _, has_paid)] = pair {
            client.require("DetachedPaymentIsNotRepeated", !has_paid, pair);
        }
    }
}

/// A turn does not repeat the payment that the detached task of a stopped turn has completed.
fn check_direct_payments(client: &Client, messages: &[&Value], payments: &Payments) {
    let (payments, mail) = (payments.borrow(), client.mail());
    let Some(keys) = payments.get(DETACHED_ORDER) else { return };
    let has_paid = |task: &Task| keys.iter().any(|key| key.starts_with(&task.id));
    let moment = |task: &Task, kind: &str| {
        task.events.iter().find(|it| it.kind == kind && it.step == "credit-1").map(|it| it.moment)
    };
    let turns = messages.iter().filter(|it| it["status"] == "delivered");
    let (mut paid_at, mut repeats) = (None::<u64>, Vec::new());
    for turn in turns.filter_map(|it| mail.find(text(&it["task"]))).map(|it| &mail.tasks[it]) {
        let message = &turn.input["message"];
        let is_direct = message["pays"] == true && message["times_out"] == true;
        if is_direct && paid_at.zip(moment(turn, "step_ready")).is_some_and(|it| it.0 < it.1) {
            repeats.push((turn.id.clone(), has_paid(turn)));
        }
        let is_started = |it: &&Task| it.parent == Some(turn.index) && it.detached.is_some();
        let started = mail.tasks.iter().rfind(is_started);
        let forgotten = started.filter(|it| !has_returned(turn) && has_paid(it));
        // A task that is started again is held instead, and its turn may return.
        if started.is_some() {
            paid_at = forgotten.and_then(|it| moment(it, "step_succeeded"));
        }
    }
    drop(mail);
    for repeat in repeats {
        client.require("DetachedPaymentIsNotRepeatedDirectly", !repeat.1, &repeat);
    }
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
    check_detached_payments(client, &current, payments);
    check_direct_payments(client, &current, payments);
    // An identical call may resend an abandoned payment under its key, which releases later ones.
    if SHARED_ORDERS.iter().any(|it| payments.borrow().contains_key(*it)) {
        for order in SHARED_ORDERS {
            check_identical_payments(client, &current, payments, order);
        }
    } else {
        check_abandoned_payments(client, &current, payments);
    }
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
