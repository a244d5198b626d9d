//! Orders of one tenant, which share its budget across midnight. Each publishes its state, is
//! approved from a browser, and waits for a callback that two senders race for.

use std::collections::BTreeSet;

use futures::future::join_all;
use serde_json::{Value, json};

use super::worker::{Payments, serve};
use crate::guarantees::client::{Client, UNAVAILABLE};
use crate::guarantees::journal::{Task, items, text};
use crate::guarantees::plans::ADMIN;
use crate::guarantees::sessions::POLL_INTERVAL;
use crate::trace::pause;

const ORDERS: u64 = 4;

fn back_end(tenant: &str) -> String {
    format!("{ADMIN}/{tenant}")
}

pub async fn run(client: &Client) {
    let (limit, payments) = (client.world.random_between(1, 2), Payments::default());
    set_budget(client, json!({ "usd": limit })).await;
    let budget = async {
        pause(client.world.random_duration(5_000, 45_000)).await;
        let replies =
            |task: &Task| task.all("step_succeeded").filter(|it| it.step == "reply-1").count();
        let spent = client.mail().tasks.iter().map(replies).sum::<usize>() as u64;
        let periods = client.mail().budget_periods.len() as u64;
        client.require("TenantBudgetHolds", spent <= limit * periods.min(2), (spent, periods));
        if spent > limit {
            client.world.trace.count("mail budget renewed");
        }
        set_budget(client, client.pick(&[json!({}), json!({ "usd": 1_000 })])).await;
    };
    let orders = join_all((0..ORDERS).map(|number| order(client, number)));
    tokio::select! {
        biased;
        _ = futures::future::join(orders, budget) => {}
        () = serve(client, &payments) => {}
    }
    for paid in payments.take() {
        client.require("MessageIsPaidOnce", paid.1.len() == 1, &paid);
    }
}

async fn set_budget(client: &Client, limits: Value) {
    let body = json!({ "limits": limits, "per": "day" });
    loop {
        match client.request_by("PUT", ADMIN, "/v1/tenants/acme/budget", "", &body).await {
            (UNAVAILABLE, _) => pause(POLL_INTERVAL).await,
            (status, found) => return client.require("BudgetIsSet", status == 200, found),
        }
    }
}

async fn order(client: &Client, number: u64) {
    let acme = back_end("acme");
    let plan = json!({ "function": "order", "queue": "chat", "wait_for_handlers": true,
        "idempotency_key": number.to_string(), "input": { "message": {} } });
    let id = client.insist(&acme, "/v1/tasks", &plan).await.1["id"].take();
    let url = format!("/v1/tasks/{}", text(&id));
    let foreign = client.insist(&back_end("globex"), &format!("{url}/stop"), &json!({})).await;
    client.require("TenantsAreSeparate", foreign.0 == 404, &foreign);
    let request = json!({ "task": id, "can": ["read", "answer", "stop"], "expires": "1d" });
    let token = client.insist(&acme, "/v1/scoped-tokens", &request).await.1["token"].take();
    let mut bodies = BTreeSet::new();
    let stop = async {
        if client.world.chance(250) {
            pause(client.world.random_duration(0, 8_000)).await;
            client.insist(text(&token), "/v1/scope/stop", &json!({})).await;
        }
    };
    let (mut last, ()) =
        tokio::join!(biased; follow(client, text(&token), Some(&mut bodies)), stop);
    let mut rewind = json!({ "to": client.pick(&["main", "callback-1", "credit-1", "publish-2"]) });
    if let (200, preview) = client.insist(&acme, &format!("{url}/rewind/plan"), &rewind).await {
        rewind["digest"] = preview["digest"].clone();
        client.insist(&acme, &format!("{url}/rewind"), &rewind).await;
        // The URL is not sent again, so nothing is posted to it again.
        let is_complete = last["status"]["state"] == "completed";
        last = follow(client, text(&token), (!is_complete).then_some(&mut bodies)).await;
    }
    client.require("CallbackHasOneBody", bodies.len() <= 1, &bodies);
    if last["status"]["state"] == "completed" {
        let expected = json!({ "body": bodies.first() });
        client.require("ValuesFollowTheJournal", last["values"] == expected, &last);
    }
}

/// Approves the task's requests and posts to its callback, and returns its last snapshot.
async fn follow(client: &Client, token: &str, mut accepted: Option<&mut BTreeSet<u8>>) -> Value {
    loop {
        pause(2 * POLL_INTERVAL).await;
        let (_, seen) = client.insist(token, "/v1/scope", &Value::Null).await;
        match text(&seen["status"]["state"]) {
            "completed" | "cancelled" | "failed" => return seen,
            // A worker has crashed too often.
            "blocked" if items(&seen["status"]["waiting_for"]).all(|it| it != "limit") => {
                client.insist(token, "/v1/scope/stop", &json!({})).await;
            }
            _ => {}
        }
        for request in items(&seen["requests"]) {
            let answer = json!({ "request": request["id"], "answer": "approve" });
            client.insist(token, "/v1/scope/answers", &answer).await;
        }
        if let (Some(path), Some(accepted)) = (seen["values"]["path"].as_str(), &mut accepted) {
            let post = async |body: u8| (client.insist("", path, &json!(body)).await.0, body);
            let posts = join_all([1, 2].map(&post)).await.into_iter();
            accepted.extend(posts.filter(|(status, _)| *status == 200).map(|(_, body)| body));
        }
    }
}
