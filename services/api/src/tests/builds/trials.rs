//! A trial replay predicts what a worker would find, and changes nothing.

use serde_json::{Value, json};

use super::{Scenario, Worker, call, paying, payment, suspended, timer, with};

async fn trial(task: &Scenario, build: &str, requests: &[Value], more: Value) -> Value {
    let fence = json!({ "worker": "w", "attempt": 2, "epoch": 1 });
    let requests = Vec::from_iter(requests.iter().map(|it| with(fence.clone(), it.clone())));
    task.ok("own", "steps/main/replay", with(json!({ "build": build, "requests": requests }), more))
        .await
}

#[tokio::test]
async fn the_verdict_is_that_of_a_real_attempt() {
    let (calls, suspend) =
        (|calls: &[Value]| json!({ "calls": calls }), json!({ "suspend": true }));
    let now = with(call("now", 0, json!(1)), json!({ "kind": "value" }));
    let check = || call("check", 0, json!(1));
    let cases = [
        (vec![calls(&[payment(), timer("nap")]), suspend.clone()], None),
        (vec![calls(&[payment()]), json!({ "cancel": ["nap"] }), calls(&[check()])], None),
        (vec![calls(&[now]), calls(&[payment(), timer("nap"), check()])], None),
        (vec![calls(&[payment()]), suspend], Some("nap")),
        (vec![calls(&[check()])], Some("pay")),
        (vec![calls(&[call("pay", 0, json!(6))])], Some("pay")),
        (vec![json!({ "missing": "pay" })], Some("pay")),
    ];
    for (requests, mismatch) in cases {
        let task = suspended("v1", calls(&[payment(), timer("nap")])).await;
        let events = task.get("events").await;
        let found = trial(&task, "v2", &requests, json!({})).await;
        assert_eq!(
            found["verdict"],
            if mismatch.is_some() { "incompatible" } else { "compatible" }
        );
        assert_eq!(found["mismatch"]["call"], json!(mismatch), "{requests:?}");
        assert_eq!(task.get("events").await, events);

        let new = Worker(&task, "v2");
        new.announce().await;
        let main = new.claim("main").await;
        for request in requests {
            new.send(&main, "sync", request).await;
        }
        let open = task.send("own", "GET", "/v1/functions", Value::Null).await.json();
        assert_eq!(open["functions"][0]["mismatch"], found["mismatch"]);
    }
}

#[tokio::test]
async fn code_that_ends_early_is_incompatible_even_under_the_same_build() {
    let task = paying("v1").await;
    assert_eq!(trial(&task, "v1", &[], json!({})).await["claim"]["handler"], "other");
    for ending in [json!({ "returned": true }), json!({ "error": "KeyError" })] {
        assert_eq!(trial(&task, "v1", &[], ending).await["verdict"], "incompatible");
    }
    task.ok("own", "stop", json!({})).await;
    assert_eq!(trial(&task, "v2", &[], json!({})).await["verdict"], "ended");
}
