//! Side effects with an unknown outcome: the hold for the operator, and late responses.

use std::sync::Arc;

use serde_json::{Value, json};
use standfast_protocol::task_effects::{EffectQuery, EffectState};
use standfast_protocol::tasks::TaskState;
use standfast_tests::cluster::ManagedProcess;
use standfast_tests::mock_http::{MockHttpResponse, MockHttpServer};
use standfast_tests::namespace::amqp_url;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::wait;
use tokio::sync::Notify;

const WORKER: [&str; 2] = ["worker", "--allow-private-addresses"];

/// A refund: an amount is reserved, paid back and told, and only paying gets no answer at once.
fn refund(outside: &MockHttpServer) -> Value {
    let http = |id: &str, needs: &[&str], method: &str| {
        json!({ "id": id, "uses": "http", "needs": needs, "timeout": { "attempt": "60s" },
                "with": { "url": format!("{}/{id}", outside.url), "method": method } })
    };
    let exec = |id: &str, needs: &[&str]| json!({ "id": id, "uses": "exec", "needs": needs, "with": { "command": ["echo", id] } });
    json!({ "kind": "refund", "steps": [
        exec("open", &[]),
        http("reserve", &["open"], "PUT"),
        http("pay", &["reserve"], "POST"),
        http("mail", &["pay"], "POST"),
        exec("close", &["mail"]),
    ]})
}

/// Waits until the request is under way, and gives the worker that sent it.
async fn under_way(own: &ServiceInstallation, outside: &MockHttpServer, task: &str) -> String {
    wait::until("the request to come", async || {
        (outside.count_requests("POST /pay ") > 0).then_some(())
    })
    .await;
    let effects = own.client().effects(task, &EffectQuery::default()).await.unwrap().effects;
    let pay = effects.iter().find(|effect| effect.step == "pay").unwrap();
    assert_eq!(pay.standing, EffectState::InFlight);
    pay.worker.clone()
}

/// Waits until a person is needed.
async fn blocked(own: &ServiceInstallation, task: &str) {
    let client = own.client();
    let view = wait::until("the task to be blocked", async || {
        client.get(task).await.ok().filter(|view| view.state == TaskState::Blocked)
    })
    .await;
    assert_eq!(view.holds[0].reason, "uncertain_effect");
}

/// Asserts that a text has these parts in this order.
fn says(text: &str, parts: &[&str]) {
    let mut rest = text;
    for part in parts {
        let at = rest.find(part).unwrap_or_else(|| panic!("no `{part}` in its place in\n{text}"));
        rest = &rest[at + part.len()..];
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_killed_after_sending_leaves_a_hold_with_the_request_details() {
    let own = ServiceInstallation::start_synced(&amqp_url(), "5s").await;
    let outside =
        MockHttpServer::start(|head, _| (!head.starts_with("POST /pay ")).then_some(201)).await;
    let _api = own.start_api().await;
    let _scheduler = own.start_process(&["scheduler"]);
    let mut worker = own.start_process(&WORKER);
    let task = own.client().submit(refund(&outside)).await.unwrap().id;
    let silent = under_way(&own, &outside, &task).await;
    worker.kill();
    let _heir = own.start_process(&WORKER);
    blocked(&own, &task).await;

    let text = own.run(&["explain", "--url", &own.url(), &task], 0);
    let url = &outside.url;
    says(
        &text,
        &[
            &format!("refund {task} · blocked: uncertain_effect since "),
            "· owner user:operator\n",
            "step 3 of 5 `pay`; 2 succeeded, 1 held, 2 pending",
            &format!("Waiting on  POST {url}/pay may have been sent"),
            &format!("(attempt 1, worker {silent})"),
            "The worker stopped responding",
            "no response was recorded",
            &format!("can resolve this. Look up key {task}/pay/main/1"),
            &format!("standfast answer {task}/pay happened --digest "),
            " --receipt '{…}'",
            &format!("standfast answer {task}/pay not_happened "),
            "{\"status\": 201, \"body\": …}\n",
            "Next        on happened: run mail, close · on not_happened: run pay, mail, close\n",
            &format!("Effects     reserve: PUT {url}/reserve at "),
            "· receipt {",
            "not started: mail\n",
            "uncertain: pay\n",
            "On cancel   halt: ",
            "will not run: pay, mail, close",
            &format!("standfast cancel {task} --mode halt --digest "),
        ],
    );

    let answer = format!("{task}/pay");
    let url = own.url();
    let happened = |receipt: &'static str| {
        ["answer", answer.as_str(), "happened", "--receipt", receipt, "--url", url.as_str()]
    };
    let text = own.run(&happened(r#"{"id":"re_9"}"#), 1);
    says(&text, &["/receipt", r#"{"status": 201, "body": {"#]);
    own.run(&happened(r#"{"status":201,"body":{"id":"re_9"}}"#), 0);
    own.wait_all_completed(std::slice::from_ref(&task)).await;
    let pay = own.client().step(&task, "pay").await.unwrap();
    assert_eq!(pay.output, Some(json!({ "status": 201, "body": { "id": "re_9" } })));
    assert_eq!(
        (outside.count_requests("POST /pay "), outside.count_requests("POST /mail ")),
        (1, 1)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_response_resolves_the_hold_without_an_operator() {
    let own = ServiceInstallation::start_synced(&amqp_url(), "5s").await;
    let answer = Arc::new(Notify::new());
    let told = answer.clone();
    let outside = MockHttpServer::start(move |head, _| match head.starts_with("POST /pay ") {
        true => {
            let told = told.clone();
            MockHttpResponse::Delayed(Box::pin(async move { told.notified().await }), 201)
        }
        false => MockHttpResponse::Status(201),
    })
    .await;
    let _api = own.start_api().await;
    let _scheduler = own.start_process(&["scheduler"]);
    let frozen = ManagedProcess::start(&own, "frozen", &WORKER, &[]);
    let task = own.client().submit(refund(&outside)).await.unwrap().id;
    under_way(&own, &outside, &task).await;
    frozen.signal("STOP");
    let _heir = own.start_process(&WORKER);
    blocked(&own, &task).await;
    frozen.signal("CONT");
    answer.notify_one();
    own.wait_all_completed(std::slice::from_ref(&task)).await;

    let effects = own.client().effects(&task, &EffectQuery::default()).await.unwrap().effects;
    assert!(effects.iter().all(|effect| effect.standing == EffectState::Landed), "{effects:?}");
    let of = |event: &standfast_protocol::events::EventView| event.actor == "user:operator";
    let by_person = own.events(&task).await.into_iter().filter(of).count();
    assert_eq!(by_person, 1, "the submission, and no answer");
    let pay = own.client().step(&task, "pay").await.unwrap();
    assert_eq!(pay.output.unwrap()["status"], 201);
    assert_eq!(
        (outside.count_requests("POST /pay "), outside.count_requests("POST /mail ")),
        (1, 1)
    );
}
