//! Signals for one key, which tasks receive two at a time, while another tenant waits for that key.

use serde_json::{Value, json};

use crate::guarantees::client::Client;
use crate::guarantees::journal::{Task, items, text};
use crate::guarantees::plans::{MANAGER, OWNER};
use crate::guarantees::sessions::POLL_INTERVAL;
use crate::trace::pause;

fn plan(idempotency_key: Option<u8>) -> Value {
    let with = json!({ "name": "item", "key": "k", "by": [OWNER] });
    let wait = |id| json!({ "id": id, "uses": "signal", "with": with });
    let output = ["${{ steps.first.output }}", "${{ steps.second.output }}"];
    let mut plan =
        json!({ "kind": "pair", "steps": [wait("first"), wait("second")], "output": output });
    if let Some(key) = idempotency_key {
        plan["idempotency_key"] = json!(format!("pair-{key}"));
    }
    plan
}

/// Returns the receivers that have completed, oldest first.
async fn completed(client: &Client, count: usize) -> Vec<String> {
    let is_done =
        |task: &&Task| task.records.contains_key("step/second") && task.state() == "completed";
    loop {
        let tasks =
            Vec::from_iter(client.mail().tasks.iter().filter(is_done).map(|it| it.id.clone()));
        if tasks.len() >= count {
            return tasks;
        }
        pause(POLL_INTERVAL).await;
    }
}

pub async fn run(client: &Client) {
    let (_, stranger) = client.insist(MANAGER, "/v1/tasks", &plan(Some(0))).await;
    let unwanted = json!({ "name": "other", "key": "unused", "id": "x", "keep": "1s" });
    client.insist(OWNER, "/v1/signals", &unwanted).await;
    let start = client.world.chance(600).then(|| plan(None));
    let signal = |id: &str| {
        json!({
            "name": "item", "key": "k", "id": id, "payload": id, "keep": "30d", "start": start,
        })
    };
    let receivers = async {
        for number in (0..3).filter(|_| start.is_none()) {
            completed(client, number.into()).await;
            pause(client.world.random_duration(0, 3_000)).await;
            client.insist(OWNER, "/v1/tasks", &plan(Some(number))).await;
        }
    };
    let (sent, ()) = tokio::join!(biased; client.send_messages("/v1/signals", signal), receivers);
    let mut received = Vec::new();
    for task in completed(client, 3).await {
        received.extend(
            items(&client.get(&format!("/v1/tasks/{task}/result")).await["output"]).cloned(),
        );
    }
    client.require("SignalArrivesOnce", received == sent, (&sent, &received));
    client.insist(MANAGER, &format!("/v1/tasks/{}/stop", text(&stranger["id"])), &json!({})).await;
    while client.get("/v1/signals").await["messages"] != json!([]) {
        pause(POLL_INTERVAL).await;
    }
    let expired = client.get("/v1/signals?status=expired").await;
    client.require(
        "ExpiryIsVisible",
        items(&expired["messages"]).map(|it| text(&it["id"])).eq(["x"]),
        &expired,
    );
}
