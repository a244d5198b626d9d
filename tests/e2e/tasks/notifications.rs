//! Notifications through RabbitMQ and webhooks.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use futures::StreamExt;
use lapin::options::{BasicConsumeOptions, QueueBindOptions, QueueDeclareOptions};
use lapin::types::FieldTable;
use serde_json::{Value, json};
use standfast_tests::binary::{self, ChildProcess};
use standfast_tests::ports::free_port;
use standfast_tests::processes::{ServiceInstallation, examples_directory};
use standfast_tests::wait;

/// A step that asks, and reminds every second.
fn asking() -> Value {
    json!({ "kind": "release", "goal": "a question", "steps": [
        { "id": "ask", "uses": "approval", "with": { "says": "Ship it?", "remind": "1s" } },
    ]})
}

/// Reads what the receiver has printed: how often each type of event has come.
fn received(file: &Path) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for line in std::fs::read_to_string(file).unwrap_or_default().lines() {
        let Ok(event) = serde_json::from_str::<Value>(line) else { continue };
        let word = event["type"].as_str().unwrap().trim_start_matches("dev.standfast.").to_owned();
        *counts.entry(word).or_insert(0) += 1;
    }
    counts
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_receives_each_event_once_after_an_outage() {
    let place = tempfile::tempdir().unwrap();
    let directory = place.path();
    let mut command = binary::command(directory);
    let listen = format!("127.0.0.1:{}", free_port());
    command.args(["dev", "--allow-private-addresses", "--listen", &listen]);
    let _dev = ChildProcess::start(command, &directory.join("log"));
    wait::until("standfast dev to answer", async || {
        directory.join(".standfast/endpoint").exists().then_some(())
    })
    .await;
    let port = free_port().to_string();
    let url = format!("http://127.0.0.1:{port}/");
    let added = binary::run_json(directory, &["webhook", "add", "me", &url], &[0]);

    std::fs::write(directory.join("plan.json"), asking().to_string()).unwrap();
    let task = binary::run_json(directory, &["submit", "plan.json"], &[0]);
    let task = task["id"].as_str().unwrap();
    wait::until("a delivery to fail", async || {
        let list = binary::run_json(directory, &["webhook", "list"], &[0]);
        list["webhooks"][0]["failing_since"].is_string().then_some(())
    })
    .await;

    let (_receiver, events) = start_receiver(directory, &port, &added["secret"]);
    wait::until("a question and a reminder", async || {
        let counts = received(&events);
        (counts.contains_key("hold.opened") && counts.contains_key("hold.reminded")).then_some(())
    })
    .await;
    let question = binary::run_json(directory, &["inbox"], &[0]);
    let digest = question["items"][0]["question"]["digest"].as_str().unwrap();
    let answer = ["answer", &format!("{task}/ask"), "approve", "--digest", digest];
    binary::run_json(directory, &answer, &[0]);
    wait::until("the end", async || received(&events).contains_key("task.completed").then_some(()))
        .await;
    let counts = received(&events);
    assert_eq!((counts["hold.opened"], counts["task.completed"]), (1, 1), "{counts:?}");
    let list = binary::run_json(directory, &["webhook", "list"], &[0]);
    assert_eq!(list["webhooks"][0]["failing_since"], Value::Null, "it works again");
}

/// Starts the example receiver with a secret. Returns its process and its output file.
fn start_receiver(directory: &Path, port: &str, secret: &Value) -> (ChildProcess, PathBuf) {
    let (secret, mut receiver) = (secret.as_str().unwrap(), Command::new("python3"));
    let events = directory.join(format!("events-{}", uuid::Uuid::new_v4()));
    receiver.arg(examples_directory().join("python/webhook.py")).args(["--port", port]);
    receiver.env("STANDFAST_WEBHOOK_SECRET", secret).stdin(Stdio::null());
    (ChildProcess::start(receiver, &events), events)
}

#[tokio::test(flavor = "multi_thread")]
async fn both_secrets_verify_during_an_overlap_and_a_revoked_one_does_not() {
    let place = tempfile::tempdir().unwrap();
    let directory = place.path();
    let _dev = binary::start_dev(directory, &["--allow-private-addresses"]).await;
    let run = |arguments: &[&str]| binary::run_json(directory, arguments, &[0]);
    let mut receivers = Vec::new();
    for (name, overlap) in [("new", "1h"), ("old", "1h"), ("revoked", "0s")] {
        let port = free_port().to_string();
        let added = run(&["webhook", "add", name, &format!("http://127.0.0.1:{port}/")]);
        let rotated = run(&["webhook", "rotate", name, "--overlap", overlap]);
        assert_ne!(rotated["secret"], added["secret"]);
        assert_eq!(rotated["webhook"]["old_secret_expires_at"].is_string(), name != "revoked");
        let secret = if name == "new" { &rotated["secret"] } else { &added["secret"] };
        receivers.push(start_receiver(directory, &port, secret));
        let address = format!("127.0.0.1:{port}");
        wait::until("a receiver", async || std::net::TcpStream::connect(&address).ok()).await;
    }
    std::fs::write(directory.join("plan.json"), asking().to_string()).unwrap();
    run(&["submit", "plan.json"]);
    for (_, events) in &receivers[..2] {
        wait::until("an event", async || received(events).remove("hold.opened")).await;
    }
    wait::until("the revoked secret to fail", async || {
        (run(&["webhook", "list"])["webhooks"][2]["error"] == "returned 401 Unauthorized")
            .then_some(())
    })
    .await;

    for (arguments, error) in [
        (["missing", "1h"], "failed to find webhook `missing`"),
        (["new", "31d"], "expected at most 30d"),
    ] {
        let [name, overlap] = arguments;
        let output = binary::run(directory, &["webhook", "rotate", name, "--overlap", overlap]);
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && text.contains(error), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bound_queue_is_notified_when_a_task_ends() {
    let own = ServiceInstallation::start("5s").await;
    let _api = own.start_api().await;
    let _worker = own.start_process(&["worker"]);
    let _scheduler = own.start_process(&["scheduler"]);
    own.wait_for_intake().await; // then the exchange is there
    let properties = lapin::ConnectionProperties::default();
    let connection = lapin::Connection::connect(&own.amqp, properties).await.unwrap();
    let channel = connection.create_channel().await.unwrap();
    let exclusive = QueueDeclareOptions { exclusive: true, ..Default::default() };
    let queue = channel.queue_declare("".into(), exclusive, FieldTable::default()).await.unwrap();
    let (name, exchange) = (queue.name().clone(), format!("{}.events", own.namespace.prefix));
    let (bind, none) = (QueueBindOptions::default(), FieldTable::default());
    let key = "task.completed.#".into();
    channel.queue_bind(name.clone(), exchange.into(), key, bind, none).await.unwrap();
    let options = BasicConsumeOptions { no_ack: true, ..Default::default() };
    let mut messages =
        channel.basic_consume(name, "test".into(), options, FieldTable::default()).await.unwrap();

    let step = json!({ "id": "only", "uses": "exec", "with": { "command": ["true"] } });
    let plan = json!({ "kind": "small.one", "steps": [step] });
    let task = own.client().submit(plan).await.unwrap().id;
    let message = tokio::time::timeout(Duration::from_secs(30), messages.next()).await;
    let message = message.expect("it comes").unwrap().unwrap();
    let event: Value = serde_json::from_slice(&message.data).unwrap();
    assert_eq!(message.routing_key.as_str(), "task.completed.small.one");
    assert_eq!(event["type"], "dev.standfast.task.completed");
    assert_eq!(event["data"]["task"], task.as_str());
    assert_eq!(event["specversion"], "1.0");
}
