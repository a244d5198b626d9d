//! Published values and changed labels.

use serde_json::{Value, json};

use super::{Client, conversation_options};
use crate::tests::claim_path;
use crate::tests::functions::call;
use crate::tests::scenario::with;

pub(super) fn publish(seen: usize, args: Value) -> Value {
    let call = call(&format!("publish-{seen}"), seen, args);
    with(call, json!({ "kind": "publish", "fingerprint": "f" }))
}

#[tokio::test]
async fn a_rewind_restores_values_and_labels_and_a_fork_inherits_them() {
    let shop = Client::back_end().await;
    let (task, main) = shop.function(json!({ "labels": { "stage": "new" } })).await;
    for (seen, stage) in ["triage", "new", "done"].into_iter().enumerate() {
        let values = json!({ "stage": stage, "draft": (seen == 0).then_some(1) });
        task.make(&main, publish(seen, json!({ "values": values, "labels": { "stage": stage } })))
            .await;
        for other in ["triage", "new", "done"] {
            let found = task.get(&format!("/v1/tasks?label=stage%3D{other}")).await;
            assert_eq!(found["tasks"].as_array().unwrap().len(), usize::from(other == stage));
        }
    }
    task.complete(&main, json!({})).await;
    task.assert_state("completed").await;
    assert_eq!(task.get("published").await["values"], json!({ "stage": "done" }));
    let fork = task.fork(json!({ "from": "publish-0" })).await;
    task.rewind(json!({ "to": "publish-1" })).await;
    for task in [&task, &fork] {
        task.idle().await;
        assert_eq!(task.get("published").await["values"], json!({ "stage": "triage", "draft": 1 }));
        assert_eq!(task.get("").await["labels"], json!({ "stage": "triage" }));
    }
    task.assert_state("running").await;
}

#[tokio::test]
async fn a_reader_is_woken_by_a_change_and_too_much_is_refused() {
    let (task, main) = Client::back_end().await.function(json!({})).await;
    let version = task.get("published").await["version"].take();
    let path = format!("published?wait_ms=20000&after={}", version.as_str().unwrap());
    let text = "x".repeat(40_000);
    let change = task.make(&main, publish(0, json!({ "values": { "a": text } })));
    assert_eq!(tokio::join!(task.get(&path), change).0["values"]["a"], text);
    let calls = [publish(1, json!({ "values": { "b": text } }))];
    let body = json!({ "worker": "w", "attempt": 1, "epoch": 1, "from": 1, "calls": calls });
    let refused = task.send("worker", "POST", &claim_path(&main, "sync"), body).await;
    assert!(refused.json().to_string().contains("64 KiB"), "{}", refused.json());
}

#[tokio::test]
async fn a_conversation_keeps_its_values_between_turns() {
    let acme = Client::back_end().await.tenant("acme");
    for values in [json!({ "a": 1, "b": 1 }), json!({ "b": null, "c": 2 })] {
        let message = json!({ "message": 1, "options": conversation_options() });
        acme.ok("POST", "/v1/conversations/other/messages?key=k", message).await;
        let main = acme.staff.claim("main").await;
        let turn = acme.staff.of(&main["task"]);
        turn.make(&main, publish(0, json!({ "values": values }))).await;
        turn.complete(&main, json!({})).await;
        turn.assert_state("completed").await;
    }
    let published = acme.get("/v1/conversations/other/published?key=k").await;
    assert_eq!(published["values"], json!({ "a": 1, "c": 2 }));
}
