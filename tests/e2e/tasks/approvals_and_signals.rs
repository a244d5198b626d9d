//! Approvals and signals survive restarts, apply once, and occupy no worker while pending.

use std::time::Duration;

use futures::stream::{self, StreamExt};
use serde_json::{Value, json};
use standfast_protocol::questions::{AnswerBody, Question};
use standfast_protocol::signals::SignalRequest;
use standfast_protocol::steps::StepState;
use standfast_tests::binary::ChildProcess;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::{length, wait};

/// How long a step waits for its signal.
const SIGNAL_WAIT_MS: u64 = 1_000;

/// A step that writes its name to the ledger.
fn logged(own: &ServiceInstallation, id: &str, needs: &[&str], more: Value) -> Value {
    let mut step = json!({ "id": id, "uses": "exec", "needs": needs,
        "with": { "command": ["sh", "-c", "echo $STANDFAST_STEP >> $LEDGER"],
                  "env": { "LEDGER": own.start_log_path() } } });
    step.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    step
}

async fn question(own: &ServiceInstallation, task: &str, step: &str) -> Question {
    let client = own.client();
    wait::until(&format!("the question of {step}"), async || client.question(task, step).await.ok())
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_approved_step_runs_once_although_all_processes_crash() {
    let own = ServiceInstallation::start("5s").await;
    let asks = json!({ "approval": {} });
    let plan = json!({ "kind": "three-effects", "steps": [
        logged(&own, "one", &[], json!({})),
        logged(&own, "two", &["one"], asks.clone()),
        logged(&own, "three", &["two"], asks),
    ]});
    let start_others = || -> Vec<ChildProcess> {
        ["scheduler", "worker"].map(|it| own.start_process(&[it])).into()
    };
    let mut api = own.start_api().await;
    let mut others = start_others();
    let task = own.client().submit(plan).await.unwrap().id;
    for step in ["two", "three"] {
        let asked = question(&own, &task, step).await;
        others.iter_mut().for_each(ChildProcess::kill);
        api.kill();
        api = own.start_api().await;
        let approve = AnswerBody {
            answer: "approve".to_owned(),
            digest: Some(asked.digest),
            ..AnswerBody::default()
        };
        let said = own.client().respond(&task, Some(step), &approve).await.unwrap();
        assert_eq!(said.step_state, Some(StepState::Ready));
        api.kill(); // the decision is stored, and nobody has started the step
        api = own.start_api().await;
        others = start_others();
    }
    own.wait_all_completed(std::slice::from_ref(&task)).await;
    let ledger = std::fs::read_to_string(own.start_log_path()).unwrap();
    assert_eq!(ledger, "one\ntwo\nthree\n");
    let events = own.events(&task).await;
    let asked = events.iter().filter(|event| event.kind == "people_asked");
    assert_eq!(asked.count(), 2, "each was asked once");
    drop(others);
}

/// Sends a signal so long after the task was submitted; it is taken once or refused.
async fn signal_after(own: &ServiceInstallation, delay: Duration) -> bool {
    let client = own.client();
    let wait =
        json!({ "name": "go", "expires": format!("{SIGNAL_WAIT_MS}ms"), "on_expiry": "skip" });
    let plan = json!({ "kind": "signalled", "steps": [
        { "id": "before", "uses": "timer", "with": { "for": "300ms" } },
        { "id": "wait", "uses": "signal", "needs": ["before"], "with": wait },
    ]});
    let task = client.submit(plan).await.unwrap().id;
    tokio::time::sleep(delay).await; // the moment is what is tested
    let payload = Some(json!({ "after": delay.as_millis() }));
    let signal = SignalRequest { name: "go".to_owned(), key: None, id: None, payload };
    let taken = client.signal(&task, &signal).await.is_ok();
    own.wait_for_end(&task).await;
    let step = client.step(&task, "wait").await.unwrap();
    let expected = if taken { StepState::Succeeded } else { StepState::Skipped };
    assert_eq!(step.state, expected, "after {delay:?}");
    assert_eq!(step.output, taken.then(|| json!({ "after": delay.as_millis() })));
    taken
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signal_at_any_moment_is_taken_once_or_refused() {
    let own = ServiceInstallation::start("5s").await;
    let _api = own.start_api().await;
    let _others = ["scheduler", "worker"].map(|it| own.start_process(&[it]));
    let signal = SignalRequest { name: "go".to_owned(), key: None, id: None, payload: None };
    assert!(own.client().signal("t07-4k9v2mq8r5x1c", &signal).await.is_err(), "no such task");
    let runs = length::default_or_long(40, 500);
    let moment = |run: u64| Duration::from_millis(run * 2 * SIGNAL_WAIT_MS / runs);
    let sent = stream::iter((0..runs).map(|run| signal_after(&own, moment(run))));
    let mut taken: Vec<bool> = sent.buffer_unordered(20).collect().await;
    // On a slow machine every signal is in time. Extend the delay until one comes too late.
    for factor in [2, 4, 8, 16] {
        if !taken.contains(&false) {
            taken.push(signal_after(&own, moment(factor * runs)).await);
        }
    }
    let count = taken.iter().filter(|taken| **taken).count();
    assert!((1..taken.len()).contains(&count), "{count} of {} were taken", taken.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_waiting_for_approval_hold_no_worker_or_message() {
    let own = ServiceInstallation::start("5s").await;
    let _api = own.start_api().await;
    let _scheduler = own.start_process(&["scheduler"]);
    let mut worker = own.start_process(&["worker", "--concurrency", "1"]);
    let client = own.client();
    let waiting = json!({ "kind": "waiting", "steps": [
        { "id": "ask", "uses": "exec", "approval": {}, "with": { "command": ["true"] } },
    ]});
    let submit = async |_: u64| client.submit(waiting.clone()).await.unwrap();
    let tasks = length::default_or_long(200, 10_000);
    let made: Vec<_> = stream::iter(0..tasks).map(submit).buffer_unordered(16).collect().await;
    assert_eq!(made.len() as u64, tasks);
    let quick = json!({ "kind": "quick", "steps": [
        { "id": "only", "uses": "exec", "with": { "command": ["true"] } },
    ]});
    let quick = client.submit(quick).await.unwrap().id;
    own.wait_all_completed(&[quick]).await;
    worker.terminate(); // what it had not acknowledged goes back to its queue

    let properties = lapin::ConnectionProperties::default();
    let connection = lapin::Connection::connect(&own.amqp, properties).await.unwrap();
    let channel = connection.create_channel().await.unwrap();
    let passive = lapin::options::QueueDeclareOptions { passive: true, ..Default::default() };
    let name = format!("{}.steps.default", own.namespace.prefix);
    let queue = channel.queue_declare(name.into(), passive, Default::default()).await.unwrap();
    assert_eq!(queue.message_count(), 0);
}
